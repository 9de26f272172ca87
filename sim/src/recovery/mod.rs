//! Recovery runs: an operator gets back what was deleted, in the forms that the manual shows.
//!
//! A model records each state of some keys with its true time. `archive` asks the tools for these states. Then the keys are
//! deleted, and `keys` or `namespace` writes them back with `undelete`, under faults and beside another client. `parts`
//! plays a deletion that a compaction has cut.

mod archive;
mod keys;
mod namespace;
mod parts;
mod scene;
pub(crate) mod tools;

use std::sync::Arc;
use std::time::Duration;

use self::scene::Scene;
use crate::checkers::Violation;
use crate::world::World;
use crate::world::clock::{self, by};

/// The name under which a recovery run reports a violation.
pub const RECOVERY: &str = "recovery";

/// No right run comes near this.
const LIMIT: Duration = Duration::from_secs(1800);

/// Plays the recovery run of the world's seed.
pub async fn play(world: &Arc<World>) -> Vec<Violation> {
    let scene = Scene::new(world);
    let playing = Box::pin(async {
        scene.start().await;
        match world.dice("kind of recovery").below(8) {
            0 => parts::play(&scene).await,
            1 | 2 => namespace::play(&scene).await,
            _ => keys::play(&scene).await,
        }
    });
    let verdict = by(clock::now().plus(LIMIT), playing).await.unwrap_or_else(|| Err("it has no end".to_owned()));
    let failures = verdict.err().into_iter().chain(scene.cluster.complaints());
    failures.map(|what| Violation { checker: RECOVERY, what }).collect()
}
