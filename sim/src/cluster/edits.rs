//! Files that an operator edits every few seconds while members run, at times with a mistake. No client may notice.

use std::time::Duration;

use quorate_member::{DesiredSource, DesiredState, MemberConfig, Restore};
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_world::clock;

/// The time between two edits.
pub(super) const EVERY: Duration = Duration::from_secs(4);

/// The beginning of the error about a file with a mistake. No member starts with such a file.
pub(super) const MISTAKE: &str = "the operator's mistake";

/// A desired state that always allows each machine of a random run.
#[derive(Debug)]
pub struct EditedState;

impl DesiredSource for EditedState {
    fn read(&self) -> Result<DesiredState, String> {
        let edits = clock::now().as_nanos() / EVERY.as_nanos() as u64;
        let last = ["", r#", "unborn""#, ", mistake"][edits as usize % 3];
        DesiredState::parse(format!(r#"{{"members": ["m1", "m2", "m3", "m4", "m5", "m6", "m7"{last}]}}"#))
            .map_err(|error| format!("{MISTAKE}: {error}"))
    }

    fn archive(&self) -> String {
        String::new()
    }

    fn restore(&self, _: &Rt, _: MemberConfig, _: Restore) -> BoxFuture<'static, Result<String, String>> {
        unreachable!("this desired state restores nothing")
    }
}
