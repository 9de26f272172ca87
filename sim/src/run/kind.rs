//! Each seed plays one run, and chooses its kind.

use quorate_sim_world::rng::Rng;

/// What a seed plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A random run of a few calls, in which faults strike fast. It finds most for its time.
    Short,
    /// A random run with more calls, mostly through HTTP/2 and TLS.
    Long,
    /// See [`crate::scripted`].
    Scripted,
    /// See [`crate::scripted::failover`].
    Outages,
    /// An operator's mishaps strike any number of members.
    Volumes,
    /// See [`crate::service`].
    Service,
}

/// The percentage of seeds for each kind.
const SHARES: [(Kind, u64); 6] = [
    (Kind::Short, 84),
    (Kind::Long, 4),
    (Kind::Scripted, 6),
    (Kind::Outages, 2),
    (Kind::Volumes, 2),
    (Kind::Service, 2),
];

impl Kind {
    /// Draws the kind of a seed: any kind if it `is_free`, or else a random run.
    pub(super) fn draw(seed: u64, is_free: bool) -> Self {
        let shares = SHARES.iter().filter(|(kind, _)| is_free || kind.is_random());
        let lots = Vec::from_iter(shares.flat_map(|(kind, share)| std::iter::repeat_n(*kind, *share as usize)));
        *Rng::new(seed, "kind").pick(&lots)
    }

    /// True if [`Plan::draw`](super::Plan::draw) makes the plan of such a run.
    pub fn is_random(self) -> bool {
        matches!(self, Self::Short | Self::Long)
    }

    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Short => "short",
            Self::Long => "long",
            Self::Scripted => "exam",
            Self::Outages => "outages",
            Self::Volumes => "volumes",
            Self::Service => "service",
        }
    }
}
