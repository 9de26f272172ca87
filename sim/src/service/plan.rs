//! What the seed decides about a service run before it begins.

use std::time::Duration;

use quorate_member::MemberConfig;
use quorate_sim_world::rng::Rng;

use crate::cluster::{Depth, Limits, settings};
use crate::preset::Setup;
use crate::thresholds::ThresholdOverride;

/// Sizes of production are divided by this number.
pub const SCALE: u64 = 64;

/// The manual's limit for entries that wait to be applied.
pub const APPLY_QUEUE_BYTES: u64 = (64 << 20) / SCALE;

/// What the clients of an overload ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Transactions at all voters, whose comparisons each member must read from its file.
    Writes,
    /// Ranges at one voter.
    Reads,
}

/// What a heavy client asks for, again and again.
#[derive(Clone, Copy, Debug)]
pub enum Heavy {
    List,
    SortedPage,
    StreamedList,
    /// A transaction that compares a value which is not in memory, writes, and lists.
    ListInTxn,
    DeleteWithPrevious,
    WatchFromOldRevision,
    Hash,
    Snapshot,
    Compaction,
}

impl Heavy {
    pub const ALL: [Self; 9] = [
        Self::List,
        Self::SortedPage,
        Self::StreamedList,
        Self::ListInTxn,
        Self::DeleteWithPrevious,
        Self::WatchFromOldRevision,
        Self::Hash,
        Self::Snapshot,
        Self::Compaction,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Other programs fill the volume of the database or of the log.
    VolumeFills,
    DatabaseHangs,
    /// Every three seconds the disk of the member that leads then becomes the one with slow syncs.
    SyncsSlowInTurn,
    Freezes,
    /// The power fails, and returns.
    Crashes,
    /// The member reaches no other one.
    IsCutOff,
}

impl Trouble {
    pub const ALL: [Self; 8] = [
        Self::VolumeFills,
        Self::VolumeFills,
        Self::DatabaseHangs,
        Self::DatabaseHangs,
        Self::SyncsSlowInTurn,
        Self::Freezes,
        Self::Crashes,
        Self::IsCutOff,
    ];
}

/// What follows the troubles.
#[derive(Clone, Copy, Debug)]
pub enum Trial {
    Overload(Load),
    AllHang,
    Fleet,
    IdGrantedAgain,
}

impl Trial {
    pub const ALL: [Self; 5] =
        [Self::Overload(Load::Writes), Self::Overload(Load::Reads), Self::AllHang, Self::Fleet, Self::IdGrantedAgain];
}

#[derive(Debug)]
pub struct ServicePlan {
    pub voters: u64,
    pub has_learner: bool,
    pub reactors: usize,
    /// Between any two machines.
    pub round_trip: Duration,
    /// The time of each read of a file, on all machines.
    pub read: Duration,
    pub has_log_volume: bool,
    pub heavy: Vec<Heavy>,
    /// One after the other. Each strikes as many members as may suffer.
    pub troubles: Vec<Trouble>,
    /// True if the run ends with the emptying of a full cluster.
    pub empties: bool,
    /// True if the run ends with the erasing of a secret.
    pub erases: bool,
    pub trial: Trial,
    pub has_users: bool,
}

impl ServicePlan {
    pub fn draw(rng: &mut Rng) -> Self {
        let read = Duration::from_micros(*rng.pick(&[20, 20, 1000, 5000]));
        Self {
            voters: *rng.pick(&[3, 3, 3, 5]),
            has_learner: rng.percent(30),
            reactors: rng.between(1, 3) as usize,
            round_trip: Duration::from_millis(*rng.pick(&[1, 1, 1, 1, 20, 150, 300, 400])),
            read,
            has_log_volume: rng.percent(50),
            heavy: (0..rng.between(1, 3)).map(|_| *rng.pick(&Heavy::ALL)).collect(),
            troubles: (0..2).map(|_| *rng.pick(&Trouble::ALL)).collect(),
            empties: rng.percent(50) && read < Duration::from_millis(1),
            erases: rng.percent(25),
            trial: *rng.pick(&Trial::ALL),
            has_users: rng.percent(30),
        }
    }

    pub fn setup(&self) -> Setup {
        let (reactors, settings) = (self.reactors, self.settings());
        let limits = Limits { depth: Depth::Full, reactors, busy_percent: 0, has_tls: false, settings };
        let (spares, has_users) = (self.has_learner.into(), self.has_users);
        Setup { spares, has_users, thresholds: thresholds(), ..Setup::new(self.voters, limits) }
    }

    fn settings(&self) -> MemberConfig {
        let usual = settings::defaults();
        let scaled = |bytes: usize| bytes / SCALE as usize;
        MemberConfig {
            wal_segment_bytes: usual.wal_segment_bytes / SCALE,
            wal_bytes_max: 8 << 20,
            pending_bytes_max: scaled(usual.pending_bytes_max),
            cache_bytes: scaled(usual.cache_bytes),
            log_memory_bytes: scaled(usual.log_memory_bytes),
            defragment_slice_bytes: usual.defragment_slice_bytes / SCALE,
            // The rows of a slice are fewer where the buffer must last while they are read.
            compaction_batch_rows: if self.empties { 1000 } else { scaled(usual.compaction_batch_rows) },
            flush_interval: Duration::from_millis(250),
            quiet_flush_interval: Duration::from_secs(2),
            // One login then serves at all members, also after a restart.
            tokens: settings::signed_tokens(),
            ..usual
        }
    }
}

/// The thresholds of the product, scaled.
fn thresholds() -> Vec<ThresholdOverride> {
    let scaled = [
        ("apply-queue-bytes", APPLY_QUEUE_BYTES),
        ("hash-slice-bytes", (4 << 20) / SCALE),
        ("import-batch-bytes", (4 << 20) / SCALE),
        ("quiet-bytes", (1 << 20) / SCALE),
        ("raft-message-bytes", (256 << 10) / SCALE),
        ("trim-bytes", (4 << 20) / SCALE),
    ];
    scaled.into_iter().map(|(name, value)| ThresholdOverride { name, values: vec![Some(value)] }).collect()
}
