//! Recovery runs: an operator gets back what was deleted, in the forms that the manual shows.
//!
//! A model records each state of some keys with its true time. `archive` asks the tools for these states. Then the keys are
//! deleted, and `keys` or `namespace` writes them back with `undelete`, under faults and beside other clients. `parts`
//! plays a deletion that a compaction has cut. `tenant` exports a prefix and imports it.

mod archive;
mod keys;
mod namespace;
mod parts;
mod scene;
mod tenant;
pub(crate) mod tools;

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_oracle::checkers::Violation;
use quorate_sim_world::World;
use quorate_sim_world::clock::{self, by};

use self::scene::Scene;
use crate::faults::Stage;
use crate::preset::{Script, Setup};

/// The name under which a recovery run reports a violation.
pub(crate) const RECOVERY: &str = "recovery";

/// No right run comes near this.
const LIMIT: Duration = Duration::from_secs(1800);

pub(crate) fn preset(world: &Arc<World>) -> (Setup, Script) {
    (scene::setup(world), Box::new(|stage, _| Box::pin(script(stage))))
}

async fn script(stage: Arc<Stage>) -> Vec<Violation> {
    let (world, scene) = (&stage.world, Scene::new(&stage));
    let playing = Box::pin(async {
        scene.start().await;
        match world.rng("kind of recovery").below(13) {
            0 => parts::play(&scene).await,
            1 | 2 => namespace::play(&scene).await,
            3..=6 => Box::pin(tenant::play(&scene)).await,
            12 => Box::pin(tenant::play_move(&scene)).await,
            _ => keys::play(&scene).await,
        }
    });
    let verdict = by(clock::now().plus(LIMIT), playing).await.unwrap_or_else(|| Err("it has no end".to_owned()));
    Vec::from_iter(verdict.err().map(|what| Violation { checker: RECOVERY, what }))
}
