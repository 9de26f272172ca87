//! Requests that the members refuse for their credentials.

use super::trouble::LAG;
use super::warnings::{FLOOD, LONG_PAUSE, Lines, PAUSE, dense_time, fill_the_logs, times, total};
use super::{Cause, Gravity, Reason, Trouble, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Act, Kind, SECOND};
use crate::words::{count, span};

/// Refusals explain no election and no stall, but are harm of their own.
pub fn find(logs: &ClusterLogs) -> Vec<Trouble> {
    let is_change = |kind| matches!(kind, Kind::Act(Act::AuthEnabled | Act::AuthChanged));
    let mut lines = Vec::from_iter(logs.lines().filter(|(_, event)| event.fact.kind == Kind::AuthRefused));
    lines.sort_by_key(|(_, event)| event.at);
    let runs = lines.chunk_by(|(_, one), (_, next)| next.at - one.until <= LONG_PAUSE);
    let judge = |lines: &Lines<'_>| {
        let (from, until) = times(lines);
        let members = Vec::from_iter((0..logs.members.len()).filter(|at| lines.iter().any(|it| it.0.member == *at)));
        // A member that starts applies old entries again.
        let change = members.iter().find_map(|&member| {
            let mut before = logs.lines_between(member, from - 12 * LAG, from + SECOND);
            before.rfind(|(_, event)| is_change(event.fact.kind) && logs.members[member].runs_at(event.at))
        });
        // Tokens expire in healthy clusters too. Refusals are a fault only if a change has started them.
        let gravity = match (total(lines) >= FLOOD || fill_the_logs(logs, lines), change) {
            (true, Some(_)) => Gravity::Fault,
            (true, None) => Gravity::Warning,
            (false, _) => Gravity::Slight,
        };
        let harmed = [0, if gravity == Gravity::Fault { dense_time(lines) } else { 0 }, 0];
        let during = if until - from >= SECOND { format!(" in {}", span(until - from)) } else { String::new() };
        let refusals = count(total(lines), "warning");
        let what = format!("{} logged {refusals}{during} about refused credentials.", names(logs, &members));
        let is_disabled =
            |&member: &usize| logs.members[member].logged(Kind::Act(Act::AuthDisabled), until - SECOND, logs.end);
        let is_over = logs.end - until > PAUSE || members.iter().any(is_disabled);
        let trouble = Trouble::new(Cause::Unknown, members, (from, until), gravity, what)
            .shown_by(change.map(|(proof, _)| proof).into_iter().chain([lines[0].0, lines[lines.len() - 1].0]))
            .doubting("Which clients were refused, and whether they succeeded at the next try.");
        Trouble { reason: Some(Reason::Authentication), is_over, harmed, ..trouble }
    };
    runs.map(judge).collect()
}
