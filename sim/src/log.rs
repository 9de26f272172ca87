//! Collects what members log during a run; `run` installs the collector on the thread of each run. Reports show the
//! last lines, soaks count the messages, and scenarios search the log.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::{Arc, LazyLock, Mutex};

use quorate_sim_oracle::history::alarm::MemberDisarm;
use quorate_sim_oracle::history::compaction::MemberCompaction;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::{MachineId, machine_name};
use quorate_sim_world::process::whose;
use quorate_sim_world::release::{Decision, Minor};
use quorate_sim_world::{clock, lock};
use tracing::field::{Field, Visit};
use tracing::subscriber::{DefaultGuard, Interest};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

use crate::cluster::Cluster;
use crate::log_files::{DAEMON, LogFiles, Logs};

/// The number of lines that are kept.
const KEPT_LINES: usize = 5000;

/// The target of Raft's own lines. They go only into the files.
const RAFT: &str = "raft";

/// Collects the log of our own crates on each thread for which it is the default subscriber.
#[derive(Clone, Default)]
pub struct LogCollector {
    state: Arc<Mutex<CollectorState>>,
}

#[derive(Default)]
struct CollectorState {
    lines: VecDeque<(Option<MachineId>, String)>,
    /// Older lines were dropped.
    has_dropped: bool,
    /// Every line, if [`LogCollector::keep_all`] was called.
    all: Option<Vec<LogLine>>,
    files: Option<LogFiles>,
    counts: BTreeMap<String, u64>,
    auto_compactions: Vec<MemberCompaction>,
    disarms: Vec<MemberDisarm>,
    decisions: Vec<Decision>,
    /// When the removal of each member was first applied, and its peer URLs.
    removals: BTreeMap<String, (SimTime, String)>,
    /// When the addition of each member was first applied, and its peer URLs.
    additions: BTreeMap<String, (SimTime, String)>,
}

/// A line of a member's log.
#[derive(Clone, Debug)]
pub(crate) struct LogLine {
    pub at: SimTime,
    pub machine: Option<MachineId>,
    pub is_warning: bool,
    pub text: String,
}

/// A member logs this before it compacts by itself.
const AUTO_COMPACTION: &str = "starting auto ";

/// Each member logs this when it applies a removal, with these fields.
const REMOVAL: &str = "removed member";
const REMOVED_ID: &str = "removed_remote_peer_id";
const REMOVED_URLS: &str = "removed_remote_peer_urls";

/// A leader logs one of these before it sets or changes the cluster version.
const DECISIONS: [&str; 2] =
    ["setting up initial cluster version using v3 API", "updating cluster version using v3 API"];

impl LogCollector {
    /// Collects the log of this thread until the guard is dropped.
    pub(crate) fn install(self) -> DefaultGuard {
        // While a process has only one subscriber, tracing asks the thread that reaches a line first whether to log it,
        // and keeps that result for all threads. A thread without a collector would silence the line in this one.
        static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(LogCollector::default()));
        LazyLock::force(&SECOND);
        tracing::subscriber::set_default(self)
    }

    /// From now on keeps every line for [`Self::take_all`].
    pub(crate) fn keep_all(&self) {
        lock(&self.state).all = Some(Vec::new());
    }

    pub(crate) fn take_all(&self) -> Vec<LogLine> {
        lock(&self.state).all.take().unwrap_or_default()
    }

    /// From now on writes the log output of each member for [`Self::take_files`].
    pub(crate) fn keep_files(&self, cluster: &Cluster) {
        lock(&self.state).files = Some(LogFiles::of(cluster));
    }

    pub(crate) fn take_files(&self) -> Logs {
        lock(&self.state).files.take().map(LogFiles::finish).unwrap_or_default()
    }

    /// The last lines, oldest first.
    pub fn lines(&self) -> Vec<String> {
        let name = |machine: Option<MachineId>| machine.map_or_else(String::new, machine_name);
        lock(&self.state).lines.iter().map(|(machine, line)| format!("{} {line}", name(*machine))).collect()
    }

    /// True if a line of `machine` contains `words`. `None` if no kept line does and older lines were dropped.
    pub fn has(&self, machine: MachineId, words: &str) -> Option<bool> {
        let state = lock(&self.state);
        let found = state.lines.iter().any(|(whose, line)| *whose == Some(machine) && line.contains(words));
        (found || !state.has_dropped).then_some(found)
    }

    /// Every compaction that a member began by itself, in order.
    pub(crate) fn auto_compactions(&self) -> Vec<MemberCompaction> {
        lock(&self.state).auto_compactions.clone()
    }

    /// Every time that a member began to take back the NOSPACE alarm of a member that was not removed.
    pub(crate) fn disarms(&self) -> Vec<MemberDisarm> {
        lock(&self.state).disarms.clone()
    }

    /// Every decision of a leader about the cluster's version, in order.
    pub(crate) fn decisions(&self) -> Vec<Decision> {
        lock(&self.state).decisions.clone()
    }

    /// For each removed member that had the URL `peer_url`, the time at which its removal was first applied.
    pub(crate) fn removals(&self, peer_url: &str) -> Vec<SimTime> {
        times_of(&lock(&self.state).removals, peer_url)
    }

    /// For each member that was added with the URL `peer_url`, the time at which that was first applied.
    pub(crate) fn additions(&self, peer_url: &str) -> Vec<SimTime> {
        times_of(&lock(&self.state).additions, peer_url)
    }

    /// How often each message was logged, by level and text.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        lock(&self.state).counts.clone()
    }
}

fn times_of(changes: &BTreeMap<String, (SimTime, String)>, peer_url: &str) -> Vec<SimTime> {
    changes.values().filter(|(_, urls)| urls.contains(&format!("{peer_url:?}"))).map(|(at, _)| *at).collect()
}

/// The message without ids, numbers and times, so that equal messages are counted together.
fn without_figures(message: &str) -> String {
    let words = message.split(' ').map(|word| if word.contains(|c: char| c.is_ascii_digit()) { "…" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

fn is_ours(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    metadata.is_event() && (target.starts_with("quorate") || target == RAFT) && *metadata.level() <= Level::INFO
}

impl Subscriber for LogCollector {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_ours(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        is_ours(metadata)
    }

    fn new_span(&self, _span: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _span: &span::Id, _values: &span::Record<'_>) {}

    fn record_follows_from(&self, _span: &span::Id, _follows: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        lock(&self.state).files.iter_mut().for_each(|files| files.add(event));
        if [DAEMON, RAFT].contains(&event.metadata().target()) {
            return;
        }
        let mut line = LoggedEvent::default();
        event.record(&mut line);
        let level = event.metadata().level();
        let mut state = lock(&self.state);
        *state.counts.entry(format!("{level} {}", without_figures(&line.message))).or_default() += 1;
        if let Some(revision) = line.revision.filter(|_| line.message.starts_with(AUTO_COMPACTION)) {
            let is_for_a_quota = line.message.ends_with("fills a quota");
            let is_for_a_prefix = is_for_a_quota && !line.fields.ends_with(r#" prefix="""#);
            state.auto_compactions.push(MemberCompaction {
                at: clock::now(),
                revision,
                is_for_a_quota,
                is_for_a_prefix,
            });
        }
        if let Some((accused, in_use_bytes)) =
            line.accused.zip(line.in_use_bytes).filter(|_| line.message.contains("NOSPACE"))
        {
            state.disarms.push(MemberDisarm { at: clock::now(), accused, in_use_bytes });
        }
        if let Some(to) = line.to.filter(|_| DECISIONS.contains(&line.message.as_str())) {
            state.decisions.push(Decision { at: clock::now(), from: line.from, to });
        }
        // A decision on an old state can lower the version, although its leader did not know that it would.
        if let Some(to) = line.to.filter(|to| line.message == "updated cluster version" && Some(*to) < line.from)
            && !state.decisions.iter().any(|known| (known.from, known.to) == (line.from, to))
        {
            state.decisions.push(Decision { at: clock::now(), from: line.from, to });
        }
        if line.message == REMOVAL {
            state.removals.entry(line.peer_id).or_insert_with(|| (clock::now(), line.peer_urls));
        } else if line.message == "forcing restart member" {
            // No line tells of a member that is added and removed within the entries that this start replays.
            for (id, (_, urls)) in state.additions.clone().into_iter().filter(|(id, _)| *id != line.own_id) {
                state.removals.entry(id).or_insert((clock::now(), urls));
            }
        } else if ["added member", "recovered/added member from store"].contains(&line.message.as_str()) {
            state.additions.entry(line.peer_id).or_insert_with(|| (clock::now(), line.peer_urls));
        }
        if state.lines.len() == KEPT_LINES {
            state.lines.pop_front();
            state.has_dropped = true;
        }
        if let Some(all) = &mut state.all {
            let (is_warning, text) = (*level <= Level::WARN, format!("{}{}", line.message, line.fields));
            all.push(LogLine { at: clock::now(), machine: whose::machine(), is_warning, text });
        }
        let line = format!("{} {level} {}{}", clock::now(), line.message, line.fields);
        state.lines.push_back((whose::machine(), line));
    }

    fn enter(&self, _span: &span::Id) {}

    fn exit(&self, _span: &span::Id) {}
}

#[derive(Default)]
struct LoggedEvent {
    message: String,
    fields: String,
    revision: Option<i64>,
    /// The versions in a decision about the cluster's version.
    from: Option<Minor>,
    to: Option<Minor>,
    /// The member that is added or removed.
    peer_id: String,
    peer_urls: String,
    own_id: String,
    /// The member whose alarm is taken back, and the size of the database.
    accused: Option<u64>,
    in_use_bytes: Option<u64>,
}

impl Visit for LoggedEvent {
    fn record_i64(&mut self, field: &Field, value: i64) {
        if field.name() == "revision" {
            self.revision = Some(value);
        }
        self.record_debug(field, &value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        // Writing to a string cannot fail.
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            match field.name() {
                "from" => self.from = Minor::of(&format!("{value:?}")),
                REMOVED_ID | "added_peer_id" | "recovered_remote_peer_id" => self.peer_id = format!("{value:?}"),
                REMOVED_URLS | "added_peer_peer_urls" | "recovered_remote_peer_urls" => {
                    self.peer_urls = format!("{value:?}")
                }
                "member_id" => self.accused = u64::from_str_radix(&format!("{value:?}"), 16).ok(),
                "in_use_bytes" => self.in_use_bytes = format!("{value:?}").parse().ok(),
                "local_member_id" => self.own_id = format!("{value:?}"),
                "to" | "cluster_version" => self.to = Minor::of(&format!("{value:?}")),
                _ => {}
            }
            let _ = write!(self.fields, " {}={value:?}", field.name());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_differ_only_in_numbers_are_counted_together() {
        let warning = "the clock difference against peer 1a47c656d06a789e is too high [26.4s > 1s]";
        assert_eq!(without_figures(warning), "the clock difference against peer … is too high … > …");
        assert_eq!(without_figures("repaired WAL"), "repaired WAL");
    }
}
