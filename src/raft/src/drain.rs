//! Passes the log lines of raft-rs, which uses slog, on to `tracing`. Lines about elections get the texts of etcd's
//! Raft library, because operators' scripts search for them.

use std::fmt::{self, Write as _};

use quorate_types::MemberId;
use slog::{Drain, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

/// Creates a slog logger for the member `own`, whose lines become `tracing` events. Except for those about elections,
/// the `info` lines of raft-rs are for developers, so they become `debug`.
pub fn logger(own: MemberId) -> Logger {
    Logger::root(ToTracing { own }, slog::o!())
}

/// Logs that the leader which the member `own` knows has changed.
pub fn log_leader(own: MemberId, before: u64, now: u64, term: u64) {
    let change = match (before, now) {
        _ if before == now => return,
        (raft::INVALID_ID, _) => format!("elected leader {now:x}"),
        (_, raft::INVALID_ID) => format!("lost leader {before:x}"),
        _ => format!("changed leader from {before:x} to {now:x}"),
    };
    tracing::info!(target: "raft", "raft.node: {own} {change} at term {term}");
}

struct ToTracing {
    own: MemberId,
}

impl ToTracing {
    /// etcd's text, if the line is about an election.
    fn election_text(&self, record: &Record<'_>) -> Option<String> {
        let message = (record.level() == Level::Info).then(|| record.msg().to_string())?;
        if message == "starting a new election" {
            let mut fields = FieldText::default();
            slog::KV::serialize(&record.kv(), record, &mut fields).ok()?;
            return Some(format!("{} is {message} at term {}", self.own, fields.0.strip_prefix("term=")?));
        }
        message.starts_with("became ").then(|| format!("{} {message}", self.own))
    }
}

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if let Some(text) = self.election_text(record) {
            tracing::info!(target: "raft", "{text}");
        } else if record.level().is_at_least(Level::Warning) || tracing::enabled!(target: "raft", tracing::Level::DEBUG)
        {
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
