//! The checker `audit_log`: the audit log has what clients did, and no value or password.
//!
//! - Each line is one JSON object.
//! - An acknowledged write has a line for each key that it has put, or for its deletion, with its revision. So has an
//!   acknowledged read under the chosen prefix, and a login.
//! - A line that claims a successful put is true: the replayed history has that key at that revision.
//! - A member that has come, left or got a vote has a line, whether a client or the cluster itself has caused that.
//! - So has each database that a member has got from a peer.

use std::collections::BTreeSet;

use memchr::memmem;
use quorate_types::escaped_key;
use serde_json::Value;

use super::replay::{FIRST_WRITE, RevisionMaker};
use super::{Case, judges};
use crate::history::accounts::PASSWORD;
use crate::history::auth::AuthResponse;
use crate::history::operator::OperatorResponse;
use crate::history::{KvOp, KvRequest, Operation};

/// A shorter value could be in a line by chance.
const VALUE_BYTES_MIN: usize = 6;

/// The lines of all members, and the prefix whose reads they record.
#[derive(Clone, Debug, Default)]
pub struct AuditEvidence {
    /// The lines, each with its end.
    pub lines: Vec<String>,
    /// The prefix.
    pub read_prefix: String,
    /// The operations that send a database to a peer, each with the number of databases that have arrived.
    pub transfers: Vec<(&'static str, u64)>,
}

/// The operation or the action of a successful line, its key and its revision.
type Told = (String, String, i64);

fn told(line: &Value) -> Told {
    let what = line["action"].as_str().or(line["operation"].as_str()).unwrap_or_default().to_lowercase();
    let what = match what.as_str() {
        "deleterange" => "delete".to_owned(),
        "range" => "get".to_owned(),
        _ => what,
    };
    (what, line["key"].as_str().unwrap_or_default().to_owned(), line["revision"].as_i64().unwrap_or(0))
}

/// Checks the audit log against the clients' calls.
pub fn check(case: &Case) -> Result<(), String> {
    let Some(audit) = &case.evidence.audit else { return Ok(()) };
    let parse = |line: &String| match serde_json::from_str::<Value>(line) {
        Ok(json) if line.find('\n') == Some(line.len() - 1) && json["ts"].is_string() => Ok(json),
        _ => Err(format!("this is not one line of JSON: {line:?}")),
    };
    let lines = audit.lines.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let successes = BTreeSet::from_iter(lines.iter().filter(|line| line["result"] == "OK").map(told));
    let text = audit.lines.concat();
    // Each password is this word and a number.
    if text.split(PASSWORD).skip(1).any(|rest| rest.starts_with(|letter: char| letter.is_ascii_digit())) {
        return Err("the audit log has a password".to_owned());
    }
    for call in &case.evidence.operations {
        check_call(call, &text, &successes, &audit.read_prefix)
            .map_err(|what| format!("{what}: {}", call.describe()))?;
    }
    let logins = case.evidence.auth.iter().filter(|call| matches!(call.response(), Some(AuthResponse::Token(_))));
    let is_login = |line: &&Value| line["operation"] == "Authenticate" && line["result"] == "OK" && line["user"] != "";
    let (logins, recorded) = (logins.count(), lines.iter().filter(is_login).count());
    if recorded < logins {
        return Err(format!("clients have logged in {logins} times, and the audit log has {recorded} logins"));
    }
    for (operation, arrived) in audit.transfers.iter().filter(|(_, arrived)| *arrived > 0) {
        judges!("audit_log: transfers", true);
        let recorded = lines.iter().filter(|line| line["operation"] == *operation && line["result"] == "OK").count();
        if (recorded as u64) < *arrived {
            return Err(format!("members have got {arrived} databases, and the audit log has {recorded} {operation}"));
        }
    }
    check_members(case, &lines)?;
    check_puts(case, &successes)
}

/// Compares the lists of members that clients have got.
fn check_members(case: &Case, lines: &[Value]) -> Result<(), String> {
    // A restore gives all members new ids.
    if !case.evidence.losses.is_empty() {
        return Ok(());
    }
    let lists = case.evidence.operators.iter().filter_map(|call| match call.response()? {
        OperatorResponse::Members(members) => {
            Some(BTreeSet::from_iter(members.iter().map(|it| (it.id, it.is_learner))))
        }
        _ => None,
    });
    let lists = BTreeSet::from_iter(lists);
    let seen = BTreeSet::from_iter(lists.iter().flatten().copied());
    let changes =
        lines.iter().filter_map(|line| line["operation"].as_str().zip(line["request"].as_str()?.split(' ').next()));
    let changes = BTreeSet::from_iter(changes);
    for (id, is_learner) in seen.iter().copied() {
        let has = |operation| changes.contains(&(operation, &*format!("ID:{id:x}")));
        let is_in_all = lists.iter().all(|list| list.iter().any(|member| member.0 == id));
        if !(is_in_all || has("MemberAdded") || has("MemberRemoved")) {
            return Err(format!("the member {id:x} has come or left without a line in the audit log"));
        }
        if is_learner && seen.contains(&(id, false)) && !has("MemberPromoted") {
            return Err(format!("the learner {id:x} has got a vote without a line in the audit log"));
        }
    }
    Ok(())
}

fn check_call(call: &Operation, text: &str, successes: &BTreeSet<Told>, read_prefix: &str) -> Result<(), String> {
    for op in call.request.ops() {
        if let KvOp::Put(put) = op
            && put.value.len() >= VALUE_BYTES_MIN
            && memmem::find(text.as_bytes(), escaped_key(&put.value[..put.value.len().min(24)]).as_bytes()).is_some()
        {
            return Err("the audit log has a value of this call".to_owned());
        }
    }
    let Some(response) = call.response() else { return Ok(()) };
    let (what, key) = match &call.request {
        KvRequest::Put(put) => ("put", &put.key),
        KvRequest::Delete(delete) => ("delete", &delete.key),
        KvRequest::Range(range) if range.key.starts_with(read_prefix.as_bytes()) => ("get", &range.key),
        _ => return Ok(()),
    };
    judges!("audit_log: calls", true);
    // A streamed range is recorded before its revision is known.
    let is_told = |what: &str, revision| successes.contains(&(what.to_owned(), escaped_key(key), revision));
    if is_told(what, response.revision()) || what == "get" && is_told("rangestream", 0) {
        return Ok(());
    }
    Err("the audit log lacks this call".to_owned())
}

/// Compares the puts with the replayed history, which knows the branches that transactions have taken.
fn check_puts(case: &Case, successes: &BTreeSet<Told>) -> Result<(), String> {
    let Ok(truth) = case.truth() else { return Ok(()) };
    let mut puts = BTreeSet::new();
    for (revision, made) in truth.replay.from(FIRST_WRITE) {
        for (key, _) in made.changes.iter().filter(|(_, row)| row.is_some()) {
            let put = ("put".to_owned(), escaped_key(key), revision);
            if matches!(made.by, RevisionMaker::Served(_)) && !successes.contains(&put) {
                return Err(format!("the audit log lacks the acknowledged {put:?}"));
            }
            puts.insert(put);
        }
    }
    // A loss takes revisions back, and their numbers are used again.
    let is_known = |revision| case.evidence.losses.is_empty() && revision <= truth.replay.last();
    match successes.iter().find(|told| told.0 == "put" && is_known(told.2) && !puts.contains(*told)) {
        Some(put) => Err(format!("the audit log claims a {put:?} that was never made")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::super::doctored::*;
    use super::*;

    fn verdict(lines: &[&str], snapshots: u64) -> Result<(), String> {
        let mut history = DoctoredHistory::default();
        history.put("k", "a secret").read_all();
        let lines = lines.iter().map(|fields| format!("{{\"ts\":\"now\",\"result\":\"OK\",{fields}}}\n")).collect();
        let audit =
            Some(AuditEvidence { lines, read_prefix: "k".to_owned(), transfers: vec![("PeerSnapshot", snapshots)] });
        check(&Case::of(&Evidence { audit, ..history.evidence() }))
    }

    #[test]
    fn missing_invented_broken_and_telling_lines_are_reported() {
        let put = r#""operation":"Put","key":"k","revision":2"#;
        assert_eq!(verdict(&[put, r#""operation":"PeerSnapshot""#], 1), Ok(()));
        assert!(verdict(&[put], 1).unwrap_err().contains("has 0 PeerSnapshot"));
        for (lines, said) in [
            (vec![], "lacks this call"),
            (vec![put, r#""operation":"Txn","action":"put","key":"x","revision":2"#], "was never made"),
            (vec![put, r#""key":"a"b""#], "not one line of JSON"),
            (vec![put, r#""request":"a secret""#], "has a value"),
        ] {
            assert!(verdict(&lines, 0).unwrap_err().contains(said), "{lines:?}");
        }
    }
}
