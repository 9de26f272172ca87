//! Reads the lines of a timeline that call a member as a client or an operator would. `parse` uses it for such lines,
//! and `conditions` for calls after `expect`.

use super::phrases::{span, who};
use crate::scenario::read::{LineWords, ScenarioError};
use crate::scenario::{Deed, PermissionKind, PutExtra, Setting, TimelineCall, UserChange, WantedResult, options};

pub(super) const CALLS: [&str; 25] = [
    "put",
    "grant",
    "lock",
    "list",
    "disarm",
    "reclaim",
    "get",
    "local",
    "delete",
    "compact",
    "defragment",
    "add",
    "remove",
    "promote",
    "update",
    "back",
    "move",
    "start",
    "enable",
    "disable",
    "give",
    "take",
    "allow",
    "forbid",
    "change",
];

/// Reads a change of users, roles or permissions.
pub(super) fn user_change(words: &mut LineWords) -> Result<Option<UserChange>, ScenarioError> {
    const USER: &str = "a user";
    const ROLE: &str = "a role";
    const KEYS: &str = "a key, or a range as in b..d or b..";
    Ok(Some(if words.take("enable authentication") {
        UserChange::Enable
    } else if words.take("disable authentication") {
        UserChange::Disable
    } else if words.take("add user") {
        UserChange::AddUser(words.text(USER)?)
    } else if words.take("delete user") {
        UserChange::DeleteUser(words.text(USER)?)
    } else if words.take("change password of") {
        UserChange::ChangePassword(words.text(USER)?)
    } else if words.take("add role") {
        UserChange::AddRole(words.text(ROLE)?)
    } else if words.take("delete role") {
        UserChange::DeleteRole(words.text(ROLE)?)
    } else if words.take("give role") {
        let role = words.text(ROLE)?;
        words.need("to")?;
        UserChange::GrantRole { role, user: words.text(USER)? }
    } else if words.take("take role") {
        let role = words.text(ROLE)?;
        words.need("from")?;
        UserChange::RevokeRole { role, user: words.text(USER)? }
    } else if words.take("allow role") {
        let role = words.text(ROLE)?;
        words.need("to")?;
        let kind = match words.one_of("`read`, `write` or `change`", ["read", "write", "change"])? {
            "read" => PermissionKind::Read,
            "write" => PermissionKind::Write,
            _ => PermissionKind::ReadAndWrite,
        };
        UserChange::Allow { role, kind, keys: words.text(KEYS)? }
    } else if words.take("forbid role") {
        let role = words.text(ROLE)?;
        UserChange::Forbid { role, keys: words.text(KEYS)? }
    } else {
        return Ok(None);
    }))
}

/// Reads a call. `None` if the next words do not begin a call.
pub(super) fn call(words: &mut LineWords) -> Result<Option<TimelineCall>, ScenarioError> {
    if let Some(change) = user_change(words)? {
        return Ok(Some(TimelineCall::Users(change)));
    }
    Ok(Some(if words.take("put") {
        let key = words.text("a key, or a number of keys")?;
        if words.take("keys") {
            match key.parse() {
                Ok(count) => TimelineCall::PutMany(count),
                Err(_) => return Err(words.expected("a number before `keys`", [])),
            }
        } else {
            words.need("=")?;
            let value = words.text("a value")?;
            match put_extra(words)? {
                Some(extra) => TimelineCall::PutWith(key, value, extra),
                None => TimelineCall::Put(key, value),
            }
        }
    } else if words.take("lock") {
        let name = words.text("a lock")?;
        words.need("for")?;
        TimelineCall::Lock(name, span(words)?.as_secs())
    } else if words.take("list alarms") {
        TimelineCall::ListAlarms
    } else if words.take("disarm alarms") {
        TimelineCall::DisarmAlarms
    } else if words.take("reclaim") {
        TimelineCall::Reclaim(words.take("and be interrupted"))
    } else if words.take("grant") {
        let count = words.number("a number of leases")?;
        words.need("leases of")?;
        let time = span(words)?;
        words.need("with a key each")?;
        TimelineCall::Grant(count, time.as_secs())
    } else if words.take("local get") {
        TimelineCall::Get { key: words.text("a key")?, local: true, is: None }
    } else if words.take("get") {
        TimelineCall::Get { key: words.text("a key")?, local: false, is: None }
    } else if words.take("delete") {
        TimelineCall::Delete(words.text("a key")?)
    } else if words.take("compact") {
        TimelineCall::Compact
    } else if words.take("defragment") {
        let is_number = words.peek().is_some_and(|word| word.parse::<u64>().is_ok());
        let times = if is_number { words.number("a number of times")? } else { 1 };
        if is_number {
            words.need("times")?;
        }
        TimelineCall::Defragment(times)
    } else if words.take("add") {
        let machine = who(words)?;
        TimelineCall::Add(machine, words.take("as learner"))
    } else if words.take("remove") {
        TimelineCall::Remove(who(words)?)
    } else if words.take("promote") {
        TimelineCall::Promote(who(words)?)
    } else if words.take("update peer URL of") {
        TimelineCall::UpdatePeerUrl(who(words)?)
    } else if words.take("back up") {
        TimelineCall::BackUp(who(words)?)
    } else if words.take("move leader to") {
        TimelineCall::MoveLeader(who(words)?)
    } else if words.take("start") {
        let who = who(words)?;
        let mut flags = Vec::new();
        if words.take("with") {
            while words.peek().is_some_and(|word| word.starts_with("--")) {
                flags.push(flag(words)?);
            }
            if flags.is_empty() {
                return Err(words.expected("a flag, as in --force-new-cluster", []));
            }
        }
        TimelineCall::Start(who, flags)
    } else {
        return Ok(None);
    }))
}

fn put_extra(words: &mut LineWords) -> Result<Option<PutExtra>, ScenarioError> {
    Ok(Some(if words.take("padded to") {
        let bytes = words.value("a number of bytes, at most 100 million", |word| {
            word.parse().ok().filter(|bytes| *bytes <= 100_000_000)
        })?;
        words.need("bytes")?;
        PutExtra::Padding(bytes)
    } else if words.take("owning") {
        PutExtra::Owning(words.text("a lock")?)
    } else if words.take("reading revision") {
        PutExtra::Reading(words.number("a revision")?)
    } else {
        return Ok(None);
    }))
}

pub(super) fn flag(words: &mut LineWords) -> Result<Setting, ScenarioError> {
    if words.is_quoted() {
        return words.text("a flag").map(Setting::verbatim);
    }
    // As on a command line, the value may be the next word.
    let mut apart = words.clone();
    if let Ok(name) = apart.value("a flag", |word| word.strip_prefix("--").map(str::to_owned))
        && let Ok(setting) =
            apart.value("a value", |value| Setting::new(&name, value).filter(|_| !value.starts_with("--")))
    {
        *words = apart;
        return Ok(setting);
    }
    let read = |word: &str| {
        let flag = word.strip_prefix("--")?;
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        Setting::new(name, value)
    };
    let written =
        words.peek().unwrap_or_default().trim_start_matches('-').split('=').next().unwrap_or_default().to_owned();
    words.value("a flag of a member and a value that it takes", read).map_err(|error| {
        let close = options::names()
            .max_by(|one, other| strsim::jaro_winkler(&written, one).total_cmp(&strsim::jaro_winkler(&written, other)));
        let suggestion = close.filter(|close| *close != written).map(|close| format!("--{close}"));
        ScenarioError { suggestion, ..error }
    })
}

/// Reads what may follow a call: the member that is called, and the user who calls.
pub(super) fn called(words: &mut LineWords, call: TimelineCall, wanted: WantedResult) -> Result<Deed, ScenarioError> {
    let at = if words.take("at") { Some(who(words)?) } else { None };
    Ok(Deed::Call { call, at, user: user(words)?, wanted })
}

/// Reads `as` and the user who calls. `None` if the next word is not `as`.
pub(super) fn user(words: &mut LineWords) -> Result<Option<String>, ScenarioError> {
    if words.take("as") { words.text("a user").map(Some) } else { Ok(None) }
}
