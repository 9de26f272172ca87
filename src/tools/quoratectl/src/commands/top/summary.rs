//! Adds up the counts of all members as rates, and groups them by prefix, client, user, resource or namespace.
//!
//! All texts that come from members are escaped here, so none can control the terminal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::AddAssign;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_types::escaped_key;
use quorate_types::usage::LimitedPrefix;
use serde::Serialize;

use super::members::{MemberCounts, PageRow, Question, Trouble};
use crate::failure::Failure;
use crate::layout::harmless;
use crate::text::quoted;

/// The name for counts that a member has merged, because it had no room for their rows.
const OTHERS: &str = "(others)";

/// Counts for a second, except for the watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Rates {
    pub calls_per_second: f64,
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
    pub events_per_second: f64,
    /// The durations of a second's calls together.
    pub seconds_per_second: f64,
    pub watchers: u64,
}

impl AddAssign for Rates {
    fn add_assign(&mut self, more: Self) {
        self.calls_per_second += more.calls_per_second;
        self.received_bytes_per_second += more.received_bytes_per_second;
        self.sent_bytes_per_second += more.sent_bytes_per_second;
        self.events_per_second += more.events_per_second;
        self.seconds_per_second += more.seconds_per_second;
        self.watchers = self.watchers.saturating_add(more.watchers);
    }
}

/// What comes first in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Calls, events and kilobytes together.
    Load,
    Calls,
    Bytes,
    Watchers,
    Time,
}

impl Order {
    const ALL: [Order; 5] = [Order::Load, Order::Calls, Order::Bytes, Order::Watchers, Order::Time];
    pub const NAMES: [&str; 5] = ["load", "calls", "bytes", "watchers", "time"];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|order| order.name() == name)
    }

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn next(self) -> Self {
        Self::ALL[(self as usize + 1) % Self::ALL.len()]
    }

    fn measure(self, rates: &Rates) -> f64 {
        let bytes = rates.received_bytes_per_second + rates.sent_bytes_per_second;
        match self {
            Order::Load => rates.calls_per_second + rates.events_per_second + bytes / 1000.0,
            Order::Calls => rates.calls_per_second,
            Order::Bytes => bytes,
            Order::Watchers => rates.watchers as f64,
            Order::Time => rates.seconds_per_second,
        }
    }

    fn compare(self, left: &Rates, right: &Rates) -> std::cmp::Ordering {
        let by = |order: Order| order.measure(right).total_cmp(&order.measure(left));
        by(self).then(by(Order::Load)).then(by(Order::Watchers))
    }
}

/// What the rows of a table are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    Prefix,
    Client,
    User,
    Resource,
    Namespace,
}

impl View {
    pub const ALL: [View; 5] = [View::Prefix, View::Client, View::User, View::Resource, View::Namespace];

    pub fn name(self) -> &'static str {
        ["prefix", "client", "user", "resource", "namespace"][self as usize]
    }

    /// The row of this view to which `usage` belongs, if there is one.
    fn row_of(self, usage: &Usage) -> Option<&str> {
        match self {
            View::Prefix => Some(&usage.prefix),
            View::Client => Some(&usage.client),
            View::User => Some(&usage.user),
            View::Resource => usage.resource.as_deref(),
            View::Namespace => usage.resource.as_ref().map(|_| usage.namespace.as_deref().unwrap_or("(all or none)")),
        }
    }
}

/// One operation of one client and user on one prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Usage {
    pub prefix: String,
    pub operation: String,
    pub client: String,
    pub user: String,
    pub resource: Option<String>,
    pub namespace: Option<String>,
    /// The bytes of the prefix, unless it is one of the names in parentheses.
    #[serde(skip)]
    pub keys: Option<Vec<u8>>,
}

impl Usage {
    fn of(row: &PageRow) -> Self {
        let keys = row.prefix.as_ref().and_then(|prefix| STANDARD.decode(prefix).ok());
        let is_rest = row.operation.is_empty();
        let or = |name: &str| if is_rest { OTHERS.to_owned() } else { name.to_owned() };
        Self {
            prefix: match keys.as_deref() {
                Some([]) => "(all keys)".to_owned(),
                Some(prefix) => shown(prefix),
                None if row.folded => OTHERS.to_owned(),
                None => "(no key)".to_owned(),
            },
            operation: or(&shown(&row.operation)),
            client: row.client.map_or_else(|| or("(unix socket)"), |client| client.ip().to_canonical().to_string()),
            user: if row.user.is_empty() { or("(no login)") } else { shown(&row.user) },
            resource: row.resource.as_ref().map(shown),
            namespace: row.namespace.as_ref().map(shown),
            keys: keys.filter(|keys| !keys.is_empty()),
        }
    }
}

/// A usage with its rates.
#[derive(Debug, Serialize)]
pub struct Entry {
    #[serde(flatten)]
    pub usage: Usage,
    /// The client's end of one of its connections.
    pub address: Option<SocketAddr>,
    #[serde(flatten)]
    pub rates: Rates,
}

/// A row of a table.
pub struct Group<'a> {
    pub name: &'a str,
    pub rates: Rates,
    /// The first of its entries in the order of the table.
    pub busiest: &'a Entry,
}

/// What the cluster has done in one interval.
pub struct Summary {
    pub question: Question,
    /// Each member's name, and why its counts are missing.
    pub members: Vec<(String, Option<Trouble>)>,
    /// The lowest lag of any member, because those that do not write the archive learn of its progress late.
    pub archive_lag_seconds: Option<f64>,
    /// The limited prefixes, the fullest first, each as the member sees it on which it is fullest.
    pub limits: Vec<LimitedPrefix>,
    entries: Vec<Entry>,
}

/// The used part of a quota.
pub fn fullness(limited: &LimitedPrefix) -> f64 {
    limited.bytes as f64 / limited.limit_bytes.max(1) as f64
}

impl Summary {
    pub fn of(question: Question, counts: Vec<MemberCounts>) -> Self {
        let mut entries: BTreeMap<Usage, (Option<SocketAddr>, Rates)> = BTreeMap::new();
        let pages = || counts.iter().filter_map(|member| member.page.as_ref().ok());
        for page in pages() {
            let rate = |count: u64| count as f64 * 1e9 / page.nanos.max(1) as f64;
            for row in &page.rows {
                entries.entry(Usage::of(row)).or_insert((row.client, Rates::default())).1 += Rates {
                    calls_per_second: rate(row.calls),
                    received_bytes_per_second: rate(row.received_bytes),
                    sent_bytes_per_second: rate(row.sent_bytes),
                    events_per_second: rate(row.events),
                    seconds_per_second: rate(row.nanos) / 1e9,
                    watchers: row.watchers,
                };
            }
        }
        let archive_lag_seconds = pages().filter_map(|page| page.archive_lag_seconds).min_by(f64::total_cmp);
        let limits = pages().flat_map(|page| &page.limits);
        let mut limits = Vec::from_iter(limits.map(|it| LimitedPrefix { prefix: harmless(&it.prefix), ..it.clone() }));
        limits.sort_by(|left, right| fullness(right).total_cmp(&fullness(left)));
        let (below, mut seen) = (escaped_key(&question.prefix), BTreeSet::new());
        limits.retain(|it| {
            (it.prefix.starts_with(&below) || below.starts_with(&it.prefix)) && seen.insert(it.prefix.clone())
        });
        let escaped = |trouble| match trouble {
            Trouble::Other(text) => Trouble::Other(shown(text)),
            trouble => trouble,
        };
        Self {
            question,
            archive_lag_seconds,
            limits,
            members: counts.into_iter().map(|member| (shown(member.name), member.page.err().map(escaped))).collect(),
            entries: entries.into_iter().map(|(usage, (address, rates))| Entry { usage, address, rates }).collect(),
        }
    }

    /// The number of members whose counts are included.
    pub fn responding(&self) -> usize {
        self.members.iter().filter(|(_, trouble)| trouble.is_none()).count()
    }

    /// Fails if no member has counted. A refusal explains that better than a member that is down.
    pub fn require_a_response(&self) -> Result<(), Failure> {
        let troubles = self.members.iter().filter_map(|(_, trouble)| trouble.as_ref());
        match troubles.min_by_key(|trouble| (**trouble != Trouble::NotRoot, **trouble != Trouble::CannotCount)) {
            _ if self.responding() > 0 => Ok(()),
            Some(trouble) => Err(trouble.failure()),
            None => Err(Failure::error("no member has a URL for clients yet: try again when the cluster has started")),
        }
    }

    /// The views that have something to show. The last two need keys of Kubernetes.
    pub fn views(&self) -> &'static [View] {
        let has_resources = self.entries.iter().any(|entry| entry.usage.resource.is_some());
        if has_resources { &View::ALL } else { &View::ALL[..3] }
    }

    pub fn total(&self) -> Rates {
        let mut total = Rates::default();
        self.entries.iter().for_each(|entry| total += entry.rates);
        total
    }

    pub fn entries(&self, order: Order) -> Vec<&Entry> {
        let mut entries: Vec<&Entry> = self.entries.iter().collect();
        entries.sort_by(|left, right| order.compare(&left.rates, &right.rates));
        entries
    }

    pub fn table(&self, view: View, order: Order) -> Vec<Group<'_>> {
        let mut groups = BTreeMap::new();
        for entry in self.entries(order) {
            if let Some(name) = view.row_of(&entry.usage) {
                groups.entry(name).or_insert(Group { name, rates: Rates::default(), busiest: entry }).rates +=
                    entry.rates;
            }
        }
        let mut groups: Vec<Group<'_>> = groups.into_values().collect();
        groups.sort_by(|left, right| order.compare(&left.rates, &right.rates));
        groups
    }
}

/// Escapes control characters, those that change the direction of text, and bytes that are not UTF-8.
pub fn shown(bytes: impl AsRef<[u8]>) -> String {
    let quoted = quoted(bytes.as_ref());
    let escaped = |letter: char| match letter {
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            format!("\\u{:04x}", u32::from(letter))
        }
        _ => letter.to_string(),
    };
    quoted[1..quoted.len() - 1].chars().map(escaped).collect()
}
