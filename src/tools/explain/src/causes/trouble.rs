//! A trouble that the logs show, and the verdict on all of them.

use super::kinds::{Cause, Reason};
use crate::event::{Micros, SECOND};
use crate::member::Proof;

/// A failed probe is logged up to this much later.
pub const LAG: Micros = 10 * SECOND;

/// A shorter stall also happens in a healthy cluster on a busy machine.
pub const STALL: Micros = 2 * SECOND;

/// An interval of measured harm.
#[derive(Clone, Copy, Debug)]
pub struct Harm {
    /// Who has suffered.
    pub reach: Reach,
    /// The member, if it is only one.
    pub member: Option<usize>,
    /// When it began.
    pub from: Micros,
    /// When it ended, or else the logs.
    pub until: Micros,
    /// The number of unplanned elections in it.
    pub elections: usize,
    /// The index of its cause in [`ClusterLogs::troubles`](crate::ClusterLogs::troubles). If that [is
    /// open](Trouble::is_open), the harm is unexplained.
    pub trouble: usize,
    /// The part of it without a leader.
    pub(crate) leaderless: Micros,
    /// The line with the longest wait.
    pub(crate) wait: Option<Proof>,
}

/// Who suffers from harm, and how. The worst is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// There is no leader, an alarm refuses writes, or the leader or a majority stalls.
    Cluster,
    /// One member stalls.
    Member,
    /// One member logs many slow requests.
    Slowness,
}

/// A time in which one member always had a request or a heartbeat that was late by a second or more, or
/// has measured that it served no write.
#[derive(Clone, Copy, Debug)]
pub struct Stall {
    pub from: Micros,
    pub until: Micros,
    /// The line with the longest wait.
    pub proof: Proof,
}

/// Troubles that are close in time. Incidents that follow each other and have the same cause count as one.
#[derive(Clone, Debug)]
pub struct Incident {
    /// When its first trouble began.
    pub from: Micros,
    /// When its last one ended, or when the logs show it last.
    pub until: Micros,
    /// The trouble that did the most harm.
    pub cause: Finding,
    /// Its other faults, the worst first.
    pub also: Vec<Finding>,
    pub(super) damage: Damage,
    /// When its last trouble began.
    pub(super) last: Micros,
}

/// One thing that went wrong, once.
#[derive(Clone, Debug, Default)]
pub struct Trouble {
    /// Its kind.
    pub cause: Cause,
    /// The reason behind `cause`, if that is a symptom and the logs show its reason.
    pub(crate) reason: Option<Reason>,
    /// The members that it struck.
    pub members: Vec<usize>,
    /// When it began.
    pub from: Micros,
    /// When it ended, or when the logs show it last.
    pub until: Micros,
    /// True if the logs show its end.
    pub is_over: bool,
    /// The mean sync of a slow disk, the latency of a slow network, or how far a clock is ahead.
    pub amount: Micros,
    /// The links that failed: who sent, and who did not hear it.
    pub links: Vec<(usize, usize)>,
    /// The lines that show it, the best first.
    pub proofs: Vec<Proof>,
    /// The number of elections that it explains.
    pub elections: usize,
    /// What it was, in a sentence or two.
    pub(crate) what: String,
    /// What the logs leave open about it.
    pub(crate) doubt: Option<String>,
    /// What to do, if that is more exact than the advice for its kind.
    pub(super) advice: Option<String>,
    /// True if it has raised an alarm that refuses writes.
    pub(crate) is_alarm: bool,
    pub(crate) gravity: Gravity,
    /// The length of the harm that it explains, by [`Reach`].
    pub(super) harmed: [Micros; 3],
    /// The longest wait of a request in the stalls that it explains.
    pub(crate) waited: Micros,
}

/// What a trouble is by itself. One that explains an outage or a stall is at least a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gravity {
    /// It is a part of another trouble, or it happens in healthy clusters too.
    #[default]
    Normal,
    /// A warning that is no incident.
    Slight,
    /// A warning that is named if there is nothing else.
    Warning,
    /// The cluster had a member less, or a link.
    Fault,
    /// Data were lost or damaged.
    Grave,
    /// A rule of Raft was broken.
    Violation,
}

/// Troubles of one kind and of the same members.
#[derive(Clone, Copy, Debug)]
pub struct Finding {
    /// The index of the worst of them in [`ClusterLogs::troubles`](crate::ClusterLogs::troubles).
    pub worst: usize,
    /// How many there were.
    pub times: usize,
    /// The number of elections that they explain.
    pub elections: usize,
}

/// The troubles, by what they are to blame for.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The likely cause: that of the newest fault if it goes on, or else of the worst incident in the twelve hours before
    /// it. There is none if the logs show no incident.
    pub cause: Option<Finding>,
    /// Other faults, those of the newest incident first.
    pub also: Vec<Finding>,
    /// Warnings that cannot have done the harm: clock skew, if no certificate and no token was refused.
    pub harmless: Vec<Finding>,
    /// The other warnings that are no cause. They may have done harm.
    pub(crate) not_judged: Vec<Finding>,
}

/// What troubles have done. The first field in which two differ decides which is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Damage {
    pub is_violation: bool,
    pub stops_cluster_at_the_end: bool,
    pub lacks_data_at_the_end: bool,
    /// Whole seconds of harm. A single election is too short to count here.
    pub of_cluster: i64,
    pub has_lost_data: bool,
    pub of_members: i64,
    /// Whole seconds in which members were harmed, or were away without a measured harm.
    pub away: i64,
    pub is_fault: bool,
    /// A clock that is off by minutes breaks tokens and certificates. A smaller skew yields to any other warning.
    pub is_large_skew: bool,
    pub is_slow: bool,
    pub is_no_skew: bool,
    pub is_named: bool,
}
