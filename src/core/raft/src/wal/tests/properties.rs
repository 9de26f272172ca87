//! Random histories with crashes in the middle of any operation, and with flipped bits.
//!
//! The expected log is a plain list of entries. While a batch is not known to be durable, the test remembers every
//! state that the log has had since. After a crash the log must have one of them.

use std::fmt;

use proptest::prelude::*;
use quorate_types::LogIndex;

use super::super::test_disk::{Rng, TestDisk, Torn};
use super::super::{newest_snapshot, read_all};
use super::*;

/// The contents of a log.
#[derive(Clone, Default, PartialEq)]
struct ExpectedLog {
    entries: Vec<raftpb::Entry>,
    hard_state: raftpb::HardState,
}

impl ExpectedLog {
    fn push(&mut self, entry: &raftpb::Entry) {
        self.entries.truncate(entry.index() as usize - 1);
        self.entries.push(entry.clone());
    }

    fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    fn term_at(&self, index: u64) -> u64 {
        self.entries.get((index as usize).wrapping_sub(1)).map_or(0, raftpb::Entry::term)
    }

    /// The contents after recovery. A member that has an entry of a term is in that term.
    fn recovered(&self) -> ExpectedLog {
        let mut model = self.clone();
        if let Some(last) = model.entries.last().map(raftpb::Entry::term)
            && last > model.hard_state.term()
        {
            model.hard_state = hard_state(last, 0, model.hard_state.commit());
        }
        model
    }
}

impl fmt::Debug for ExpectedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.hard_state;
        write!(f, "\nterm {} vote {} commit {}:", state.term(), state.vote(), state.commit())?;
        for entry in &self.entries {
            let data = entry.data.as_deref().unwrap_or_default();
            write!(f, " {}@{} ({} bytes {:08x})", entry.index(), entry.term(), data.len(), crc32c::crc32c(data))?;
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
enum LogAction {
    /// Appends entries of these sizes, after up to `rewind` old ones were replaced in a new term.
    Append {
        sizes: Vec<usize>,
        rewind: u64,
        sync: bool,
        with_state: bool,
    },
    Vote {
        sync: bool,
    },
    RecordSnapshot {
        back: u64,
    },
    Release {
        back: u64,
    },
    Reopen,
    /// Holds back the results of background work, or delivers them.
    HoldReports(bool),
    /// The machine goes down in the middle of a change, after this many others.
    CrashAfter {
        changes: u64,
    },
}

fn actions() -> impl Strategy<Value = Vec<LogAction>> {
    let size = prop_oneof![8 => 0usize..200, 1 => 500usize..1500, 1 => 4000usize..6000];
    let append =
        (prop::collection::vec(size, 0..6), prop_oneof![3 => Just(0u64), 1 => 1u64..4], any::<bool>(), any::<bool>())
            .prop_map(|(sizes, rewind, sync, with_state)| LogAction::Append { sizes, rewind, sync, with_state });
    let action = prop_oneof![
        24 => append,
        3 => any::<bool>().prop_map(|sync| LogAction::Vote { sync }),
        2 => (0u64..5).prop_map(|back| LogAction::RecordSnapshot { back }),
        2 => (0u64..8).prop_map(|back| LogAction::Release { back }),
        1 => Just(LogAction::Reopen),
        1 => any::<bool>().prop_map(LogAction::HoldReports),
        4 => (0u64..12).prop_map(|changes| LogAction::CrashAfter { changes }),
    ];
    prop::collection::vec(action, 1..60)
}

/// A log, its expected contents, and the contents that it may have after a crash.
struct TestedLog {
    disk: TestDisk,
    wal: Option<Wal>,
    now: ExpectedLog,
    /// All states since the last one that is known to be durable, up to the present one.
    possible: Vec<ExpectedLog>,
    snapshots: Vec<SnapshotPosition>,
    options: WalOptions,
    rng: Rng,
    torn: Torn,
    committed: u64,
}

impl TestedLog {
    fn new(seed: u64, torn: Torn, options: WalOptions) -> Self {
        let disk = TestDisk::default();
        let wal = create(&disk, options);
        Self {
            disk,
            wal: Some(wal),
            now: ExpectedLog::default(),
            possible: vec![ExpectedLog::default()],
            snapshots: vec![SnapshotPosition::START],
            options,
            rng: Rng::new(seed),
            torn,
            committed: 0,
        }
    }

    fn batch(&mut self, action: &LogAction) -> Batch {
        let mut term = self.now.hard_state.term().max(1);
        let (sizes, rewind, sync, mut with_state): (&[usize], _, _, _) = match action {
            LogAction::Append { sizes, rewind, sync, with_state } => (sizes, *rewind, *sync, *with_state),
            LogAction::Vote { sync } => (&[], 0, *sync, true),
            _ => unreachable!("only these two append"),
        };
        // Raft never replaces an entry that it knows to be committed.
        let rewind = rewind.min(self.now.last() - self.now.hard_state.commit());
        if rewind > 0 || self.now.hard_state.term.is_none() || matches!(action, LogAction::Vote { .. }) {
            term = self.now.hard_state.term() + 1;
            with_state = true;
        }
        let first = self.now.last() - rewind + 1;
        let rng = &mut self.rng;
        let entries: Vec<_> = (first..)
            .zip(sizes)
            .map(|(index, size)| {
                // Some entries are all zeros, because a sector of them looks like one that was lost.
                let zeros = rng.below(4) == 0;
                let data: Vec<u8> = (0..*size).map(|_| if zeros { 0 } else { rng.next_u64() as u8 }).collect();
                entry(index, term, data)
            })
            .collect();
        let hard_state = with_state.then(|| hard_state(term, rng.next_u64() % 3, first - 1));
        Batch { hard_state, entries, sync }
    }

    /// Records each state that the log passes through while `batch` is written, because a crash can keep any prefix of
    /// the batch.
    fn note(&mut self, batch: &Batch) {
        for entry in &batch.entries {
            self.now.push(entry);
            self.possible.push(self.now.clone());
        }
        if let Some(hard_state) = batch.hard_state {
            self.now.hard_state = hard_state;
            self.possible.push(self.now.clone());
        }
    }

    fn note_durable(&mut self) {
        self.possible = vec![self.now.clone()];
        self.committed = self.now.hard_state.commit();
    }

    /// Runs an action. It fails only if the machine is down.
    fn run(&mut self, action: &LogAction) -> Result<(), WalError> {
        match action {
            LogAction::Append { .. } | LogAction::Vote { .. } => {
                let batch = self.batch(action);
                self.note(&batch);
                self.wal.as_mut().unwrap().append(&batch)?;
                if batch.sync {
                    self.note_durable();
                }
            }
            LogAction::RecordSnapshot { back } => {
                let index = self.now.last().saturating_sub(*back).min(self.committed);
                let snapshot = snapshot_record(index, self.now.term_at(index));
                if self.snapshots.last() != Some(&SnapshotPosition::of(&snapshot)) {
                    self.wal.as_mut().unwrap().record_snapshot(snapshot.clone())?;
                    self.note_durable();
                    self.snapshots.push(SnapshotPosition::of(&snapshot));
                }
            }
            LogAction::Release { back } => {
                let index = LogIndex(self.committed.saturating_sub(*back));
                self.wal.as_mut().unwrap().release_below(index)?;
            }
            LogAction::Reopen => {
                self.wal = None;
                self.recover()?;
            }
            LogAction::HoldReports(hold) => {
                self.disk.hold_reports(*hold);
                self.disk.deliver_reports();
            }
            LogAction::CrashAfter { changes } => self.disk.fail_after(*changes),
        }
        Ok(())
    }

    /// Opens the log from its newest snapshot record, and compares it with the expected contents.
    fn recover(&mut self) -> Result<(), WalError> {
        let consistent = LogIndex(self.possible[0].hard_state.commit());
        let from = newest_snapshot(&self.disk.rt(), dir(), consistent)?
            .expect("a snapshot record at or below the durable commit index");
        assert!(
            Some(&from) >= self.snapshots.iter().max(),
            "a durable snapshot record is lost: {from} {:?}",
            self.snapshots
        );
        let listed = read_all(&self.disk.rt(), dir())?;
        let (wal, recovered) = Wal::open(self.disk.rt(), dir(), from, consistent, self.options)?;
        assert_eq!((&listed.torn, listed.hard_state), (&recovered.torn, recovered.hard_state));
        assert!(listed.entries.ends_with(&recovered.entries));
        assert_eq!(recovered.metadata, metadata());
        let skipped = from.index.0 as usize;
        let matching = self.possible.iter().rposition(|model| {
            let model = model.recovered();
            model.hard_state == recovered.hard_state && model.entries.get(skipped..) == Some(&recovered.entries)
        });
        let Some(matching) = matching else {
            let is = ExpectedLog { entries: recovered.entries, hard_state: recovered.hard_state };
            panic!(
                "the log, read from {from}, is nothing that it has been: {is:?}, torn {:?}; it was {:?}",
                recovered.torn, self.possible
            )
        };
        self.now = self.possible[matching].recovered();
        self.snapshots.push(from);
        self.note_durable();
        self.wal = Some(wal);
        Ok(())
    }

    fn crash(&mut self) {
        loop {
            self.wal = None;
            self.disk.crash(&mut self.rng, self.torn);
            // A crash can also interrupt recovery.
            if self.rng.below(3) == 0 {
                let changes = self.rng.below(6) as u64;
                self.disk.fail_after(changes);
            }
            match self.recover() {
                Ok(()) => break,
                Err(WalError::Io { .. } | WalError::Unsynced { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }
}

fn tested_options() -> impl Strategy<Value = WalOptions> {
    (600u64..6000).prop_map(|segment_bytes| WalOptions { segment_bytes, unsafe_no_fsync: false })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// After a crash in the middle of any operation the log has everything that was synced, and a prefix of the rest.
    /// No crash is mistaken for damage.
    #[test]
    fn crashes_lose_nothing_that_was_synced(
        actions in actions(), seed: u64, garbage: bool, options in tested_options()
    ) {
        let torn = if garbage { Torn::Garbage } else { Torn::OldOrNew };
        let mut world = TestedLog::new(seed, torn, options);
        for action in &actions {
            match world.run(action) {
                Ok(()) => {}
                Err(WalError::Io { .. } | WalError::Unsynced { .. }) => world.crash(),
                Err(error) => panic!("{error}"),
            }
        }
        world.crash();
    }

    /// Flips one bit of a durable record, and then syncs more batches. The log must be refused, or have its old
    /// contents.
    #[test]
    fn a_flipped_bit_never_gives_a_different_log(
        before in actions(), after in actions(), seed: u64, options in tested_options()
    ) {
        let mut world = TestedLog::new(seed, Torn::OldOrNew, options);
        let runnable = |action: &&LogAction| {
            !matches!(action, LogAction::CrashAfter { .. } | LogAction::Release { .. } | LogAction::Reopen)
        };
        for action in before.iter().filter(runnable) {
            world.run(action).unwrap();
        }
        world.run(&LogAction::Vote { sync: true }).unwrap();
        let end = world.wal.as_ref().unwrap().end();
        let segments: Vec<_> =
            world.disk.paths().into_iter().filter(|path| path.extension().is_some_and(|ext| ext == "wal")).collect();
        let rotten = &segments[world.rng.below(segments.len())];
        let is_tail = rotten == segments.last().unwrap();
        let bytes = if is_tail { end.offset_bytes as usize } else { world.disk.contents(rotten).unwrap().len() };
        let byte = world.rng.below(bytes);
        world.disk.flip_bit(rotten, byte, (seed % 8) as u32);
        for action in after.iter().filter(runnable) {
            world.run(action).unwrap();
        }
        world.run(&LogAction::Vote { sync: true }).unwrap();

        world.wal = None;
        match open(&world.disk, world.options) {
            Ok((_, recovered)) => {
                prop_assert_eq!(&recovered.entries, &world.now.entries);
                prop_assert_eq!(recovered.hard_state, world.now.hard_state);
                prop_assert_eq!(recovered.torn, None);
            }
            Err(error) => {
                prop_assert!(is_damage(&error), "{}", error);
            }
        }
    }
}
