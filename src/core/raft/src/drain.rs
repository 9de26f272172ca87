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

/// The words before and after `vote` in the lines about a request for a vote.
const BALLOTS: [(&str, &str); 3] = [("cast", "for"), ("rejected", "from"), ("ignored", "from")];

struct ToTracing {
    own: MemberId,
}

impl ToTracing {
    /// etcd's text, if the line is about an election.
    fn election_text(&self, record: &Record<'_>) -> Option<String> {
        let message = matches!(record.level(), Level::Info | Level::Warning).then(|| record.msg().to_string())?;
        let mut fields = FieldText::default();
        slog::KV::serialize(&record.kv(), record, &mut fields).ok()?;
        let field = |name: &str| fields.0.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str());
        let id = |name: &str| field(name)?.parse().ok().map(MemberId);
        let text = if message == "starting a new election" {
            format!("is {message} at term {}", field("term")?)
        } else if message.starts_with("became ") || message.starts_with("stepped down ") {
            message
        } else if message == "received votes response" {
            let kind = if field("type")?.contains("Pre") { "MsgPreVoteResp" } else { "MsgVoteResp" };
            let rejection = if field("vote")? == "true" { "" } else { " rejection" };
            format!("received {kind}{rejection} from {} at term {}", id("from")?, field("term")?)
        } else if let Some((deed, to)) =
            BALLOTS.iter().find(|(deed, to)| message.contains(&format!("] {deed} vote {to} ")))
        {
            let kind = if field("msg type")?.contains("Pre") { "MsgPreVote" } else { "MsgVote" };
            let why = if *deed == "ignored" { ": lease is not expired" } else { "" };
            let own_log = format!("logterm: {}, index: {}", field("log_term")?, field("log_index")?);
            let other_log = format!("logterm: {}, index: {}", field("msg_term")?, field("msg_index")?);
            let (vote, from, term) = (id("vote")?, id("from")?, field("term")?);
            format!("[{own_log}, vote: {vote}] {deed} {kind} {to} {from} [{other_log}] at term {term}{why}")
        } else if message.contains("] received MsgTimeoutNow from ") {
            let (term, from) = (field("term")?, id("from")?);
            format!("[term {term}] received MsgTimeoutNow from {from} and starts an election to get leadership.")
        } else {
            return None;
        };
        Some(format!("{} {text}", self.own))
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
            let details: Vec<_> = fields.0.iter().map(|(key, value)| format!("{key}={value}")).collect();
            let details = details.join(" ");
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
struct FieldText(Vec<(Key, String)>);

impl Serializer for FieldText {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        let mut text = String::new();
        text.write_fmt(*value)?;
        self.0.push((key, text));
        Ok(())
    }
}
