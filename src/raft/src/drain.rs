//! Passes the log lines of raft-rs, which uses slog, on to `tracing`.
//!
//! The driver (`node`) gives this logger to raft-rs.

use std::fmt::{self, Write as _};

use slog::{Drain, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

/// Creates a slog logger whose lines become `tracing` events. The `info` lines of raft-rs are for developers, so they
/// become `debug`.
pub fn logger() -> Logger {
    Logger::root(ToTracing, slog::o!())
}

struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Warning) || tracing::enabled!(target: "raft", tracing::Level::DEBUG) {
            let mut fields = FieldText::default();
            // Formatting into a string cannot fail. If a value refuses to be formatted, it is left out.
            let _ = slog::KV::serialize(&record.kv(), record, &mut fields);
            let _ = slog::KV::serialize(values, record, &mut fields);
            let FieldText(details) = fields;
            match record.level() {
                Level::Critical | Level::Error => tracing::error!(target: "raft", details, "{}", record.msg()),
                Level::Warning => tracing::warn!(target: "raft", details, "{}", record.msg()),
                Level::Info | Level::Debug | Level::Trace => {
                    tracing::debug!(target: "raft", details, "{}", record.msg());
                }
            }
        }
        Ok(())
    }
}

#[derive(Default)]
struct FieldText(String);

impl Serializer for FieldText {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        let separator = if self.0.is_empty() { "" } else { " " };
        write!(self.0, "{separator}{key}={value}").map_err(slog::Error::from)
    }
}
