//! The graph of dependencies between operations, and the search for cycles in it.
//!
//! Its nodes are operations, and two kinds of helper nodes that keep the number of edges small:
//!
//! - A *gate* for each end of an operation, in order of time. An operation comes after all gates from before its start.
//! - A segment tree over the keys. An operation that finds a range of keys missing comes before the first append to
//!   each key in that range.

use std::collections::{BTreeMap, VecDeque};

use super::lists::{ListEvidence, ListHistory};
use crate::history::{KvRequest, Operation, Outcome};

/// Why one operation comes before another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DependencyKind {
    /// The second operation overwrote the version that the first wrote.
    WriteWrite,
    /// The first operation wrote the version that the second read.
    WriteRead,
    /// The second operation overwrote the version that the first read.
    ReadWrite,
    /// The first operation ended before the second began.
    Time,
}

/// An edge of the graph: the other node, the reason, and the key that shows it. Edges of helper nodes have no reason of
/// their own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dependency {
    to: usize,
    kind: Option<DependencyKind>,
    key: usize,
}

impl Dependency {
    /// Describes the dependency for a report.
    pub(super) fn tell(self, lists: &ListEvidence) -> String {
        let key = lists.keys.get(self.key);
        let key = key.map_or_else(String::new, |key| format!(" of {}", String::from_utf8_lossy(key)));
        match self.kind {
            Some(DependencyKind::WriteWrite) => format!("ww: wrote the version{key} before that of"),
            Some(DependencyKind::WriteRead) => format!("wr: wrote the version{key} that was read by"),
            Some(DependencyKind::ReadWrite) => format!("rw: read the version{key} before that of"),
            Some(DependencyKind::Time) | None => "time: ended before the begin of".to_owned(),
        }
    }
}

/// A cycle: each operation, and why it comes before the next one.
pub(super) struct Anomaly {
    pub(super) cycle: Vec<(usize, Dependency)>,
}

impl Anomaly {
    /// The name of the anomaly.
    pub(super) fn name(&self) -> &'static str {
        let count = |kind| self.cycle.iter().filter(|(_, edge)| edge.kind == Some(kind)).count();
        match (count(DependencyKind::Time), count(DependencyKind::ReadWrite), count(DependencyKind::WriteRead)) {
            (1.., ..) => "real time is violated",
            (0, 0, 0) => "G0, writes in no order",
            (0, 0, _) => "G1c, circular information",
            (0, 1, _) => "G-single, one read of the past",
            (0, ..) => "G2, anti-dependencies in a circle",
        }
    }
}

/// The dependencies between operations. Nodes below `operations` are operations; the others are helper nodes.
pub(super) struct DependencyGraph {
    edges: Vec<Vec<Dependency>>,
    operations: usize,
}

const NO_KEY: usize = usize::MAX;

impl DependencyGraph {
    /// Builds the graph from the order of each list's versions, the reads, and real time.
    pub(super) fn new(histories: &[ListHistory], lists: &ListEvidence, operations: &[Operation]) -> Self {
        let mut graph = Self { edges: vec![Vec::new(); operations.len()], operations: operations.len() };
        let mut involved = vec![false; operations.len()];
        let mut by_last = BTreeMap::new();
        for history in histories {
            for (at, element) in history.elements.iter().enumerate() {
                involved[history.writers[at]] = true;
                by_last.insert(element, (history, at));
                if let Some(&next) = history.writers.get(at + 1) {
                    graph.add(history.writers[at], next, DependencyKind::WriteWrite, history.key);
                }
            }
        }
        for read in &lists.reads {
            involved[read.operation] = true;
            let (history, at) = by_last[read.list.last().expect("a list has elements")];
            graph.add(history.writers[at], read.operation, DependencyKind::WriteRead, read.key);
            if let Some(&next) = history.writers.get(at + 1) {
                graph.add(read.operation, next, DependencyKind::ReadWrite, read.key);
            }
        }
        let tree = graph.add_key_tree(histories, lists);
        for absent in &lists.absents {
            involved[absent.operation] = true;
            graph.add_absence(absent.operation, absent.keys.clone(), tree, lists.keys.len());
        }
        graph.add_time(operations, &involved);
        graph
    }

    fn add(&mut self, from: usize, to: usize, kind: DependencyKind, key: usize) {
        if from != to {
            self.edges[from].push(Dependency { to, kind: Some(kind), key });
        }
    }

    fn new_node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    fn lead_on(&mut self, from: usize, to: usize) {
        self.edges[from].push(Dependency { to, kind: None, key: NO_KEY });
    }

    /// Adds a segment tree over the keys. The leaf of a key leads to the first append to its list. Leaf `i` is node
    /// `tree + keys + i`.
    fn add_key_tree(&mut self, histories: &[ListHistory], lists: &ListEvidence) -> usize {
        let keys = lists.keys.len();
        let tree = self.edges.len();
        for _ in 0..2 * keys {
            self.new_node();
        }
        for node in 1..keys {
            self.lead_on(tree + node, tree + 2 * node);
            self.lead_on(tree + node, tree + 2 * node + 1);
        }
        for history in histories.iter().filter(|history| !lists.may_be_deleted(history.key)) {
            self.lead_on(tree + keys + history.key, history.writers[0]);
        }
        tree
    }

    fn add_absence(&mut self, operation: usize, absent: std::ops::Range<usize>, tree: usize, keys: usize) {
        let (mut low, mut high) = (absent.start + keys, absent.end + keys);
        while low < high {
            if low % 2 == 1 {
                self.add(operation, tree + low, DependencyKind::ReadWrite, NO_KEY);
                low += 1;
            }
            if high % 2 == 1 {
                high -= 1;
                self.add(operation, tree + high, DependencyKind::ReadWrite, NO_KEY);
            }
            (low, high) = (low / 2, high / 2);
        }
    }

    fn add_time(&mut self, operations: &[Operation], involved: &[bool]) {
        let mut ended: Vec<usize> = (0..operations.len())
            .filter(|&index| involved[index] && matches!(operations[index].outcome, Outcome::Served(_)))
            .collect();
        ended.sort_by_key(|&index| operations[index].end);
        let first_gate = self.edges.len();
        for (at, &index) in ended.iter().enumerate() {
            let gate = self.new_node();
            self.add(index, gate, DependencyKind::Time, NO_KEY);
            if at > 0 {
                self.lead_on(gate - 1, gate);
            }
        }
        for (index, operation) in operations.iter().enumerate().filter(|(index, _)| involved[*index]) {
            let before = ended.partition_point(|&other| operations[other].end < operation.start);
            if before > 0 && !may_be_old(&operation.request) {
                self.lead_on(first_gate + before - 1, index);
            }
        }
    }

    /// The worst anomaly in the graph, if there is one.
    pub(super) fn anomaly(&self) -> Option<Anomaly> {
        let levels =
            [DependencyKind::WriteWrite, DependencyKind::WriteRead, DependencyKind::ReadWrite, DependencyKind::Time];
        levels.into_iter().find_map(|level| {
            let component = self.component(level)?;
            Some(Anomaly { cycle: self.shortest_cycle(&component, level) })
        })
    }

    /// The edges of `node` whose kind is at most `level`. Edges of helper nodes have no kind and are always included.
    fn edges_up_to(&self, node: usize, level: DependencyKind) -> impl DoubleEndedIterator<Item = &Dependency> {
        self.edges[node].iter().filter(move |edge| edge.kind.is_none_or(|kind| kind <= level))
    }

    /// A strongly connected component with more than one node. This is Tarjan's algorithm with an explicit stack
    /// instead of recursion.
    fn component(&self, level: DependencyKind) -> Option<Vec<usize>> {
        const NEW: usize = usize::MAX;
        let nodes = self.edges.len();
        let (mut found, mut low, mut open) = (vec![NEW; nodes], vec![0; nodes], vec![false; nodes]);
        let (mut count, mut path) = (0, Vec::new());
        for root in 0..nodes {
            if found[root] != NEW {
                continue;
            }
            // Each entry is a node and the index of its next edge.
            let mut calls = vec![(root, 0)];
            while let Some((node, next)) = calls.last_mut() {
                let node = *node;
                if *next == 0 {
                    (found[node], low[node], open[node]) = (count, count, true);
                    count += 1;
                    path.push(node);
                }
                let edge = self.edges[node].get(*next).copied();
                *next += 1;
                match edge {
                    Some(edge) if edge.kind.is_some_and(|kind| kind > level) => {}
                    Some(edge) if found[edge.to] == NEW => calls.push((edge.to, 0)),
                    Some(edge) if open[edge.to] => low[node] = low[node].min(found[edge.to]),
                    Some(_) => {}
                    None => {
                        calls.pop();
                        if let Some(&(caller, _)) = calls.last() {
                            low[caller] = low[caller].min(low[node]);
                        }
                        if low[node] == found[node] {
                            let from = path.iter().rposition(|&other| other == node).expect("it is on the path");
                            let component = path.split_off(from);
                            component.iter().for_each(|&node| open[node] = false);
                            if component.len() > 1 {
                                return Some(component);
                            }
                        }
                    }
                }
            }
        }
        None
    }

    /// The cycle with the fewest operations. The search begins at a limited number of nodes of the component.
    fn shortest_cycle(&self, component: &[usize], level: DependencyKind) -> Vec<(usize, Dependency)> {
        const TRIED_MAX: usize = 500;
        let inside: std::collections::BTreeSet<usize> = component.iter().copied().collect();
        let starts = inside.iter().copied().filter(|&node| node < self.operations).take(TRIED_MAX);
        let cycles = starts.filter_map(|start| self.cycle_from(start, &inside, level));
        cycles.min_by_key(Vec::len).expect("a strongly connected component of more than one node has a cycle")
    }

    /// The cycle through `start` with the fewest operations, found breadth first. Helper nodes are not counted.
    fn cycle_from(
        &self,
        start: usize,
        inside: &std::collections::BTreeSet<usize>,
        level: DependencyKind,
    ) -> Option<Vec<(usize, Dependency)>> {
        let mut reached: BTreeMap<usize, (usize, Dependency)> = BTreeMap::new();
        let mut waiting = VecDeque::from([start]);
        let mut last = None;
        while let Some(node) = waiting.pop_front() {
            if let Some(back) = self.edges_up_to(node, level).find(|edge| edge.to == start) {
                last = Some((node, *back));
                break;
            }
            for edge in self.edges_up_to(node, level).filter(|edge| inside.contains(&edge.to)) {
                if let std::collections::btree_map::Entry::Vacant(vacant) = reached.entry(edge.to) {
                    vacant.insert((node, *edge));
                    if edge.to < self.operations { waiting.push_back(edge.to) } else { waiting.push_front(edge.to) }
                }
            }
        }
        // Follows the path back to the start. A way through helper nodes is one step, with the reason of its first
        // edge.
        let mut cycle = Vec::new();
        let mut step = last?;
        loop {
            let (node, edge) = step;
            if node < self.operations {
                cycle.push((node, edge));
            }
            if node == start {
                break;
            }
            step = reached[&node];
        }
        cycle.reverse();
        Some(cycle)
    }
}

/// True if the request may read an old state. Real time then does not order it after any other operation.
fn may_be_old(request: &KvRequest) -> bool {
    request.is_serializable() || matches!(request, KvRequest::Range(range) if range.revision > 0)
}
