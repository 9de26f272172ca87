//! The checker `v2`: the responses about v2 keys agree with the order in which members have applied the requests.
//!
//! Members report each request that they apply, with the index of the store before it. A slow model (`model::v2`)
//! replays these requests. Then:
//!
//! - *Each response is true.* It matches the model's state at the index in the response. That also holds for errors,
//!   and for reads of a member's own state.
//! - *Writes and quorum reads are linearizable.* Their index is at least that of every response that arrived before
//!   they began. A write's index is strictly higher.
//! - *A member's own state never goes back*, as long as its process lives.
//! - *Watches* (`watches`) get every event of their keys once and in order, or end. A watch is refused only if it
//!   starts before the oldest index of the history.
//! - *Times to live* (`times`) count by the leader's clock, and setting a wall clock does not affect them.
//!
//! A run with a declared loss (of a majority of the members) is not judged, because the members' earlier reports are
//! gone.

#[cfg(test)]
mod tests;
mod times;
mod watches;

use std::collections::BTreeMap;

use prost::Message;
use quorate_proto::etcdserverpb::Request;
use quorate_sim_world::clock::SimTime;
use quorate_store::v2::{Action, ErrorCode, Event, Node, READERS_PATH};

use crate::checkers::{Case, Evidence};
use crate::history::v2::{V2Call, V2Request, V2Response, V2Told};
use crate::model::v2::{Change, ModelNode, V2Model};

/// Checks the responses about v2 keys.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.v2.is_empty() {
        return Ok(());
    }
    let changes = replay(evidence)?;
    let sightings = Sightings::of(evidence);
    check_order(evidence, &sightings)?;
    watches::check(evidence, &changes)?;
    times::check(evidence, &changes, &sightings)
}

/// The calls with a response, and the index that it names. Watches are left out, because `watches` judges them.
fn told(evidence: &Evidence) -> impl Iterator<Item = (&V2Call, &V2Response, u64)> {
    evidence.v2.iter().filter_map(|call| {
        let response = call.response().filter(|_| !matches!(call.request, V2Request::Watch { .. }))?;
        let index = match &response.told {
            V2Told::Event(event) => event.index,
            // The request has not reached the store.
            V2Told::Refused(error) if error.code == ErrorCode::RaftInternal => return None,
            V2Told::Refused(error) => error.index,
            V2Told::Watched { .. } => return None,
        };
        Some((call, response, index))
    })
}

/// All changes by their indexes.
type Changes = BTreeMap<u64, Change>;

/// Replays all requests, and compares each response with the state at its index.
fn replay(evidence: &Evidence) -> Result<Changes, String> {
    let mut responses: BTreeMap<u64, Vec<(&V2Call, &V2Response)>> = BTreeMap::new();
    for (call, response, index) in told(evidence) {
        responses.entry(index).or_default().push((call, response));
    }
    let (mut model, mut changes) = (V2Model::default(), Changes::new());
    let mut judge = |model: &V2Model, changes: &Changes, until: u64| {
        let later = responses.split_off(&(until.saturating_add(1)));
        for (call, response) in std::mem::replace(&mut responses, later).into_values().flatten() {
            judge(model, changes, call, response).map_err(|what| format!("{what}: {}", call.describe()))?;
        }
        Ok::<(), String>(())
    };
    for (entry, applied) in &evidence.v2_applied {
        if applied.index < model.index {
            let (before, after) = (model.index, applied.index);
            return Err(format!("the index goes back from {before} to {after} at entry {entry}"));
        }
        judge(&model, &changes, applied.index)?;
        // Membership changes also use up an index of the v2 store.
        model.index = applied.index;
        let request = Request::decode(&applied.request[..]).map_err(|error| error.to_string())?;
        if request.path != READERS_PATH
            && let Ok(made) = model.apply(&request)
        {
            changes.extend(made.into_iter().map(|change| (change.index, change)));
        }
    }
    judge(&model, &changes, u64::MAX)?;
    Ok(changes)
}

fn judge(model: &V2Model, changes: &Changes, call: &V2Call, response: &V2Response) -> Result<(), String> {
    match (&call.request, &response.told) {
        (V2Request::Do { request, .. }, V2Told::Event(event)) if request.method != "QGET" => {
            let change = changes.get(&event.index).ok_or("no request has made this change")?;
            let wants_key = match request.method.as_str() {
                "POST" => change.key.strip_prefix(&request.path).is_some_and(|name| name.starts_with('/')),
                _ => change.key == request.path,
            };
            let writes = change
                .node
                .as_ref()
                .is_none_or(|node| change.is_refresh || node.value.as_ref().is_none_or(|value| *value == request.val));
            if !wants_key || !writes {
                return Err(format!("another request has made this change: {change:?}"));
            }
            check_event(change, event)
        }
        (V2Request::Do { request, .. }, V2Told::Refused(error)) if request.method != "QGET" => {
            let refused = model.clone().apply(request).err();
            (refused == Some(error.code)).then_some(()).ok_or(format!("refused, but the model says {refused:?}"))
        }
        (V2Request::Do { request: Request { path, recursive, .. }, .. }, told) => {
            check_read(model, path, *recursive, told)
        }
        (V2Request::Get { path, is_recursive }, told) => check_read(model, path, *is_recursive, told),
        (V2Request::Watch { .. }, _) => Ok(()),
    }
}

/// True if `node`, as a client sees it, equals the model's node `model` at `key`.
fn is_same(node: &Node, key: &str, model: &ModelNode) -> bool {
    (node.key.as_str(), &node.value, node.is_dir) == (key, &model.value, model.value.is_none())
        && (node.modified_index, node.created_index) == (model.modified, model.created)
        && node.expiration.is_some() == model.expires_at.is_some()
        && node.ttl_secs >= 0
}

/// Compares an event with the change that it tells of.
fn check_event(change: &Change, event: &Event) -> Result<(), String> {
    let node = match &change.node {
        // The event of a directory has the new index, and the directory keeps its old one.
        Some(node) => is_same(&event.node, &change.key, &ModelNode { modified: change.index, ..node.clone() }),
        None => event.node.key == change.key && event.node.modified_index == change.index && event.node.value.is_none(),
    };
    let before = match (&event.prev_node, &change.before) {
        (Some(told), Some(before)) => is_same(told, &change.key, before),
        (told, before) => told.is_none() && before.is_none(),
    };
    let is_true = node && before && event.action == change.action && event.is_refresh == change.is_refresh;
    if is_true { Ok(()) } else { Err(format!("the event {event:?} differs from the change {change:?}")) }
}

fn check_read(model: &V2Model, path: &str, is_recursive: bool, told: &V2Told) -> Result<(), String> {
    let found = model.nodes.get(path);
    let is_root = path == "/1";
    let event = match told {
        V2Told::Event(event) => event,
        V2Told::Refused(_) if found.is_none() && !is_root => return Ok(()),
        _ => return Err(format!("not found, but there is {found:?}")),
    };
    if !is_root && !found.is_some_and(|found| is_same(&event.node, path, found)) {
        return Err(format!("told {:?}, but there is {found:?}", event.node));
    }
    check_list(model, &event.node, is_recursive)
}

/// Compares the list in a directory with the keys that are there.
fn check_list(model: &V2Model, dir: &Node, is_recursive: bool) -> Result<(), String> {
    let Some(nodes) = &dir.nodes else {
        return if dir.is_dir { Err(format!("{} has no list", dir.key)) } else { Ok(()) };
    };
    let expected = model.below(&dir.key).filter(|(key, _)| {
        let name = &key[dir.key.len() + 1..];
        !name.contains('/') && !name.starts_with('_')
    });
    let expected: Vec<_> = expected.collect();
    let is_same = nodes.len() == expected.len()
        && nodes.iter().zip(&expected).all(|(node, (key, model))| is_same(node, key, model));
    if !is_same {
        return Err(format!("{} lists {nodes:?}, but there is {expected:?}", dir.key));
    }
    let mut dirs = nodes.iter().filter(|node| is_recursive && node.is_dir);
    dirs.try_for_each(|dir| check_list(model, dir, true))
}

/// Which indexes clients had seen at which time.
struct Sightings {
    /// Ends of calls in order, each with the highest index that was seen until then.
    seen: Vec<(SimTime, u64)>,
}

impl Sightings {
    fn of(evidence: &Evidence) -> Self {
        let mut seen: Vec<_> = evidence
            .v2
            .iter()
            .filter_map(|call| call.response()?.seen(call.end))
            .map(|(index, at)| (at, index))
            .collect();
        seen.sort_unstable();
        let mut highest = 0;
        for (_, index) in &mut seen {
            highest = highest.max(*index);
            *index = highest;
        }
        Self { seen }
    }

    /// The highest index that was seen before `at`.
    fn before(&self, at: SimTime) -> u64 {
        let later = self.seen.partition_point(|(end, _)| *end < at);
        later.checked_sub(1).map_or(0, |last| self.seen[last].1)
    }

    /// When a client first knew that the index exists.
    fn first(&self, index: u64) -> Option<SimTime> {
        self.seen.get(self.seen.partition_point(|(_, seen)| *seen < index)).map(|(at, _)| *at)
    }
}

/// Compares the indexes of all responses with real time.
fn check_order(evidence: &Evidence, sightings: &Sightings) -> Result<(), String> {
    let mut of_process: BTreeMap<_, Vec<(SimTime, u64)>> = BTreeMap::new();
    for (call, response, index) in told(evidence) {
        if call.request.is_linearizable() {
            let known = sightings.before(call.start);
            let is_write = matches!(&call.request, V2Request::Do { request, .. } if request.method != "QGET")
                && matches!(response.told, V2Told::Event(_));
            if index < known + u64::from(is_write) {
                return Err(format!("an old response: index {known} was known before: {}", call.describe()));
            }
        }
        of_process.entry(response.process).or_default().push((call.end, index));
    }
    for (call, response, index) in told(evidence) {
        let before = of_process[&response.process].iter().filter(|(end, _)| *end < call.start).map(|(_, index)| *index);
        if let Some(before) = before.max().filter(|before| *before > index) {
            return Err(format!("a member goes back from index {before}: {}", call.describe()));
        }
    }
    Ok(())
}

/// True if the change removes a key without a request for it.
fn is_expiry(change: &Change) -> bool {
    change.action == Action::Expire
}
