//! Gives each member of the logs a machine of the simulator.

use quorate_explain::{Cause, ClusterLogs, Member, Micros, Standing};

/// Further members get no machine.
const INITIAL_MAX: usize = 9;
const SPARES_MAX: usize = 4;

/// The machines of a scenario.
pub struct Cast {
    /// The number of members at the beginning.
    pub initial: usize,
    /// The number of members that are added later.
    pub spares: usize,
    /// The number of each member's machine, by the member's index.
    numbers: Vec<Option<usize>>,
}

impl Cast {
    /// The initial members come first, in the order of their names.
    pub fn of(logs: &ClusterLogs) -> Self {
        let calls_again = |at: usize| {
            logs.troubles.iter().any(|trouble| trouble.cause == Cause::RemovedMember && trouble.members == [at])
        };
        let takes_part = |(at, member): &(usize, &Member)| {
            member.standing == Standing::Member && (member.left != Some(Micros::MIN) || calls_again(*at))
        };
        let (mut first, mut later): (Vec<_>, Vec<_>) =
            logs.members.iter().enumerate().filter(takes_part).partition(|(_, member)| member.joined.is_none());
        first.truncate(INITIAL_MAX);
        later.truncate(SPARES_MAX);
        let initial = first.len().max(logs.voters_and_quorum(logs.begin).0).min(INITIAL_MAX);
        let mut numbers = vec![None; logs.members.len()];
        for ((at, _), number) in first.iter().zip(1..).chain(later.iter().zip(initial + 1..)) {
            numbers[*at] = Some(number);
        }
        Self { initial, spares: later.len(), numbers }
    }

    /// The machine of a member, such as `m2`.
    pub fn machine(&self, member: usize) -> Option<String> {
        self.numbers[member].map(|number| format!("m{number}"))
    }

    /// What a member is called in comments.
    pub fn alias(&self, member: usize) -> String {
        self.machine(member).unwrap_or_else(|| "another".to_owned())
    }

    /// The aliases of several members.
    pub fn all(&self, members: &[usize]) -> String {
        members.iter().map(|&member| self.alias(member)).collect::<Vec<_>>().join(", ")
    }
}
