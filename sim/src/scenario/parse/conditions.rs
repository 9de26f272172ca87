//! Reads the lines of a timeline that begin with `expect`: the condition, and how long it is checked. `parse` calls it.

use super::calls::{call, called, user};
use super::phrases::{name, percent, read_name, span, who};
use crate::scenario::read::{LineWords, ScenarioError};
use crate::scenario::{
    Comparison, Condition, Deed, NumberExpression, Patience, Quantity, TimelineCall, WantedResult, WatchedEvents,
};

/// Reads the rest of a line after `expect`: a call with the result that it must have, or a condition.
pub(super) fn expectation(words: &mut LineWords) -> Result<Deed, ScenarioError> {
    if let Some(call) = call(words)? {
        let Deed::Call { call, at, user, .. } = called(words, call, WantedResult::Success)? else {
            unreachable!("it is a call")
        };
        if let TimelineCall::Get { key, local, .. } = &call
            && words.take("=")
        {
            let value = words.text("a value, or `nothing`")?;
            let is = Some((value != "nothing").then_some(value));
            let call = TimelineCall::Get { key: key.clone(), local: *local, is };
            return Ok(Deed::Call { call, at, user, wanted: WantedResult::Success });
        }
        words.need("fails")?;
        let why = if words.take("with") { Some(words.text("what the error says")?) } else { None };
        return Ok(Deed::Call { call, at, user, wanted: WantedResult::Failure(why) });
    }
    let condition = condition(words)?;
    let patience = if words.take("within") {
        Patience::Within(span(words)?)
    } else if words.take("for") {
        if words.peek().is_some_and(|word| word.ends_with('%')) {
            let percent = percent(words)?;
            words.need("of")?;
            Patience::During(percent, span(words)?)
        } else {
            Patience::During(100, span(words)?)
        }
    } else {
        Patience::Now
    };
    Ok(Deed::Expect(condition, patience))
}

pub(super) fn condition(words: &mut LineWords) -> Result<Condition, ScenarioError> {
    if words.take("a leader") {
        return Ok(Condition::SomeLeader);
    }
    if words.take("no leader") {
        return Ok(Condition::NoLeader);
    }
    if words.take("log of") {
        let who = who(words)?;
        let is_there = words.one_of("`has` or `lacks`", ["has", "lacks"])? == "has";
        return Ok(Condition::Logged(who, words.text("words of a log line")?, is_there));
    }
    if words.take("same") {
        let Some(quantity) = quantity(words) else {
            return Err(words.expected("a number that members have", QUANTITIES));
        };
        words.need("of")?;
        return Ok(Condition::Same(quantity, who(words)?));
    }
    if let Some(quantity) = quantity(words) {
        words.need("of")?;
        let who = who(words)?;
        words.need("is")?;
        let comparison = match () {
            () if words.take("at least") => Comparison::AtLeast,
            () if words.take("at most") => Comparison::AtMost,
            () => Comparison::Is,
        };
        return Ok(Condition::Number(quantity, who, comparison, figure(words)?));
    }
    if words.take("watch") {
        if words.peek().and_then(read_name).is_some() {
            return Ok(Condition::OpenWatch(name(words)?, watched(words)?));
        }
        let key = if words.take("on") { Some(words.text("a key")?) } else { None };
        words.need("from")?;
        let from = figure(words)?;
        words.need("at")?;
        let at = who(words)?;
        let user = user(words)?;
        return Ok(Condition::Watch { key, from, at, user, sees: watched(words)? });
    }
    if words.take("token of") {
        let user = words.text("a user")?;
        words.need("is")?;
        let is_valid = words.one_of("`valid` or `invalid`", ["valid", "invalid"])? == "valid";
        words.need("at")?;
        return Ok(Condition::Token(user, who(words)?, is_valid));
    }
    let who = who(words)?;
    Ok(match words.one_of("`leads`, `serves` or `ended`", ["leads", "serves", "ended"])? {
        "leads" => Condition::Leads(who),
        "serves" => Condition::Serves(who),
        _ => Condition::Ended(who, if words.take("with") { Some(words.text("what it says")?) } else { None }),
    })
}

/// Reads what a watch must deliver.
fn watched(words: &mut LineWords) -> Result<WatchedEvents, ScenarioError> {
    if words.take("fails with") {
        return Ok(WatchedEvents::Failure(words.text("what the error says")?));
    }
    words.need("sees")?;
    let seen = words.text("a value, or a number of events")?;
    Ok(match words.take("events") {
        true => WatchedEvents::Events(seen.parse().map_err(|_| words.expected("a number before `events`", []))?),
        false => WatchedEvents::Value(seen),
    })
}

/// Reads the rest of a line after `open watch`.
pub(super) fn open_watch(words: &mut LineWords) -> Result<Deed, ScenarioError> {
    let name = name(words)?;
    let key = if words.take("on") { Some(words.text("a key")?) } else { None };
    words.need("from")?;
    let from = if words.take("-1") { None } else { Some(figure(words)?) };
    words.need("at")?;
    Ok(Deed::OpenWatch { name, key, from, at: who(words)?, requires_leader: words.take("requiring a leader") })
}

/// Reads a number such as `5`, a name that `let` gave to a number such as `R`, or a sum such as `R + 5`.
pub(super) fn figure(words: &mut LineWords) -> Result<NumberExpression, ScenarioError> {
    match words.peek().and_then(read_name) {
        Some(name) => {
            words.need(&name)?;
            let figure = if words.take("+") { words.number("a number")? } else { 0 };
            Ok(NumberExpression { name: Some(name), figure })
        }
        None => Ok(NumberExpression { name: None, figure: words.number("a number, or the name of one")? }),
    }
}

pub(super) const QUANTITIES: [&str; 13] = [
    "term",
    "revision",
    "applied-index",
    "members",
    "learners",
    "leases",
    "leased-keys",
    "auth-revision",
    "users",
    "roles",
    "v2-index",
    "alarms",
    "own-alarms",
];

/// Takes the name of a quantity, such as `term`. `None` if the next word names no quantity.
pub(super) fn quantity(words: &mut LineWords) -> Option<Quantity> {
    use Quantity::{
        Alarms, Applied, AuthRevision, Learners, LeasedKeys, Leases, Members, OwnAlarms, Revision, Roles, Term, Users,
        V2Index,
    };
    let all = [
        Term,
        Revision,
        Applied,
        Members,
        Learners,
        Leases,
        LeasedKeys,
        AuthRevision,
        Users,
        Roles,
        V2Index,
        Alarms,
        OwnAlarms,
        Quantity::Files,
    ];
    all.into_iter().find(|quantity| words.take(&quantity.to_string()))
}
