//! Writes what members log as the daemon would write it, so that `explain` can read a simulated run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use quorate_sim_world::clock::{EPOCH_UNIX_NS, MachineClock};
use quorate_sim_world::net::{MachineId, machine_name};
use quorate_sim_world::process::whose;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

use crate::cluster::Cluster;

/// The target of the lines that only the daemon logs in production. They go only into the files.
pub(crate) const DAEMON: &str = "quorate_daemon";

/// The log output of a run until the end of its timeline.
#[derive(Clone, Debug, Default)]
pub struct Logs {
    /// The time of day at which the run began, in microseconds since 1970.
    pub began: i64,
    /// The name of each machine that has logged something, and its lines.
    pub files: Vec<(String, String)>,
}

/// The clock and the lines of each machine.
pub(crate) struct LogFiles(BTreeMap<MachineId, (Arc<MachineClock>, String)>);

impl LogFiles {
    pub fn of(cluster: &Cluster) -> Self {
        Self(cluster.machines.iter().map(|of| (of.machine, (Arc::clone(&of.clock), String::new()))).collect())
    }

    pub fn add(&mut self, event: &Event<'_>) {
        let Some((clock, text)) = whose::machine().and_then(|machine| self.0.get_mut(&machine)) else { return };
        let mut line = JsonLine::default();
        event.record(&mut line);
        let level = match *event.metadata().level() {
            Level::ERROR if event.metadata().target() == DAEMON => "fatal",
            Level::ERROR => "error",
            Level::WARN => "warn",
            _ => "info",
        };
        let time = jiff::Timestamp::from_nanosecond(clock.wall_now().unix_nanos().into()).unwrap_or_default();
        let (JsonLine { message, fields }, caller) = (line, event.metadata().target());
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            r#"{{"level":"{level}","ts":"{time:.6}","caller":"{caller}.rs:1","msg":{message}{fields}}}"#
        );
    }

    pub fn finish(self) -> Logs {
        let files = self.0.into_iter().map(|(machine, (_, text))| (machine_name(machine), text));
        Logs { began: EPOCH_UNIX_NS / 1000, files: files.filter(|(_, text)| !text.is_empty()).collect() }
    }
}

#[derive(Default)]
struct JsonLine {
    message: Value,
    fields: String,
}

impl Visit for JsonLine {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message = value.into(),
            name => _ = write!(self.fields, r#","{}":{}"#, name.replace('_', "-"), Value::from(value)),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
