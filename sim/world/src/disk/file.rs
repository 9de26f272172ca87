//! One file on the simulated disk: the cached contents that readers see, the durable contents, and the changes between
//! them.

use std::collections::BTreeMap;

use crate::clock::{self, SimTime};
use crate::disk::image::{FileImage, SECTOR_BYTES};
use crate::disk::pending::{self, CrashPattern, PendingChange, durable_by, take_durable};
use crate::rng::Rng;

/// A change to a file.
#[derive(Clone, Debug)]
pub enum FileChange {
    /// Writes bytes at an offset.
    Write {
        /// The offset.
        offset: u64,
        /// The bytes.
        data: Vec<u8>,
    },
    /// Gives the space of whole pages inside the file back.
    Hole {
        /// The offset.
        offset: u64,
        /// The number of bytes.
        len: usize,
    },
    /// Sets a new length.
    SetLen(u64),
    /// Makes all earlier changes durable when it ends.
    Sync,
}

/// The unsynced data that a crash has destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CrashLoss {
    /// Bytes that differ from what the process had written.
    pub bytes: u64,
    /// Sectors that hold only a part of a write.
    pub torn_sectors: u64,
}

/// A file with its page cache.
#[derive(Clone, Default)]
pub struct CachedFile {
    cache: FileImage,
    durable: FileImage,
    pending: Vec<PendingChange<FileChange>>,
    /// A sync has failed, so the cache may show changes that are neither durable nor pending.
    cache_lies: bool,
    /// A bit of this file was flipped.
    pub(super) has_rotted: bool,
}

impl CachedFile {
    /// The contents that readers see.
    pub fn cache(&self) -> &FileImage {
        &self.cache
    }

    /// Applies a change to the cache. It becomes durable with a later sync.
    pub fn change(&mut self, start: SimTime, end: SimTime, change: FileChange) {
        apply(&mut self.cache, &change);
        self.pending.push(PendingChange { start, end, change });
        if matches!(self.pending.last(), Some(PendingChange { change: FileChange::Sync, .. })) {
            // Only a sync shortens the list. Doing it here keeps the list as short as the work in flight.
            self.settle(clock::now());
        }
    }

    /// Shortens the calls that are under way, because the disk's slowness has dropped from `from` to `to` percent.
    pub(crate) fn speed_up(&mut self, now: SimTime, from: u64, to: u64) {
        pending::speed_up(&mut self.pending, now, from, to);
    }

    /// Lets a sync that begins at `start` fail. Each change that no earlier sync covers may be lost for good, although
    /// readers still see it in the cache.
    pub(crate) fn fail_sync(&mut self, start: SimTime, rng: &mut Rng) {
        self.cache_lies = true;
        let mut safe = durable_by(&self.pending, start, |change| matches!(change, FileChange::Sync)).into_iter();
        self.pending.retain(|_| safe.next() == Some(true) || rng.percent(50));
    }

    /// Flips a bit on the medium and in the cache.
    pub fn rot(&mut self, offset: u64, bit: u8) {
        self.has_rotted = true;
        for image in [&mut self.cache, &mut self.durable] {
            if offset < image.len_bytes() {
                let mut byte = [0];
                image.read(&mut byte, offset);
                image.write(&[byte[0] ^ (1 << bit)], offset);
            }
        }
    }

    /// Handles the death of the process at `at`, on a machine that goes on. Changes that had begun stay in the cache;
    /// the others never happened.
    pub fn process_died(&mut self, at: SimTime) {
        self.settle(at);
        let planned = self.pending.len();
        self.pending.retain(|item| item.start <= at && !matches!(item.change, FileChange::Sync));
        if self.pending.len() < planned {
            self.cache = self.durable.clone();
            for item in &self.pending {
                apply(&mut self.cache, &item.change);
            }
        }
    }

    /// Makes all that readers see durable. No process may have calls under way.
    pub fn write_back(&mut self) {
        if !self.pending.is_empty() || self.cache_lies {
            (self.durable, self.cache_lies) = (self.cache.clone(), false);
            self.pending.clear();
        }
    }

    /// Handles a power failure at `at`. Synced changes survive. Of the sectors with unsynced changes, any subset
    /// survives.
    pub fn power_failed(&mut self, at: SimTime, rng: &mut Rng) -> CrashLoss {
        self.settle(at);
        if self.pending.is_empty() && !self.cache_lies {
            return CrashLoss::default();
        }
        self.cache_lies = false;
        let begun: Vec<FileChange> = std::mem::take(&mut self.pending)
            .into_iter()
            .filter(|item| item.start <= at)
            .map(|item| match item.change {
                FileChange::Hole { offset, len } => FileChange::Write { offset, data: vec![0; len] },
                change => change,
            })
            .filter(|change| !matches!(change, FileChange::Sync))
            .collect();
        let mut wanted = self.durable.clone();
        let loss = if begun.is_empty() {
            CrashLoss::default()
        } else {
            let survived = survive(&self.durable, &begun, CrashPattern::draw(rng), rng);
            begun.iter().for_each(|change| apply(&mut wanted, change));
            let loss = survived.loss_against(&wanted);
            self.durable = survived.image;
            loss
        };
        self.cache = self.durable.clone();
        loss
    }

    fn settle(&mut self, at: SimTime) {
        let durable = &mut self.durable;
        take_durable(
            &mut self.pending,
            at,
            |change| matches!(change, FileChange::Sync),
            |change| apply(durable, &change),
        );
    }
}

fn apply(image: &mut FileImage, change: &FileChange) {
    match change {
        FileChange::Write { offset, data } => image.write(data, *offset),
        FileChange::Hole { offset, len } => image.make_hole(*offset, *len),
        FileChange::SetLen(len_bytes) => image.set_len(*len_bytes),
        FileChange::Sync => {}
    }
}

struct SurvivingImage {
    image: FileImage,
    sectors: Vec<u64>,
    torn_sectors: u64,
}

impl SurvivingImage {
    fn loss_against(&self, wanted: &FileImage) -> CrashLoss {
        let differing = |&sector: &u64| {
            let (left, right) = (self.image.sector(sector), wanted.sector(sector));
            left.iter().zip(&right).filter(|(left, right)| left != right).count() as u64
        };
        CrashLoss { bytes: self.sectors.iter().map(differing).sum(), torn_sectors: self.torn_sectors }
    }
}

/// Draws the contents of the file after a power failure. `begun` holds the unsynced changes on top of `durable`.
///
/// The new length is the one after some prefix of the changes. Each sector independently holds the result of some
/// prefix of the writes to it, and perhaps a part of the next write. A truncation takes effect on the sectors if and
/// only if it takes effect on the length.
fn survive(durable: &FileImage, begun: &[FileChange], pattern: CrashPattern, rng: &mut Rng) -> SurvivingImage {
    let mut lens = vec![durable.len_bytes()];
    let mut touching: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    let mut cuts = Vec::new();
    for (index, change) in begun.iter().enumerate() {
        let len_before = lens[index];
        lens.push(match change {
            FileChange::Write { offset, data } => {
                let end = offset + data.len() as u64;
                for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
                    touching.entry(sector).or_default().push(index);
                }
                len_before.max(end)
            }
            FileChange::SetLen(len) => {
                if *len < len_before {
                    cuts.push((index, *len));
                    for sector in len / SECTOR_BYTES..len_before.div_ceil(SECTOR_BYTES) {
                        touching.entry(sector).or_default().push(index);
                    }
                }
                *len
            }
            FileChange::Sync | FileChange::Hole { .. } => len_before,
        });
    }
    let len_prefix = match pattern {
        CrashPattern::Keep => begun.len(),
        CrashPattern::Lose => 0,
        CrashPattern::Mix { .. } => rng.between(0, begun.len() as u64) as usize,
    };
    let mut image = durable.clone();
    let mut torn_sectors = 0;
    let sectors: Vec<u64> = touching.keys().copied().collect();
    for (sector, changes) in &touching {
        let end = (sector + 1) * SECTOR_BYTES;
        let cut_at = |index: usize| cuts.iter().any(|&(cut, len)| cut == index && len < end);
        let low = changes.iter().rposition(|&index| index < len_prefix && cut_at(index)).map_or(0, |at| at + 1);
        let high =
            changes.iter().position(|&index| index >= len_prefix && cut_at(index)).unwrap_or(changes.len()).max(low);
        let (kept, tear) = match pattern {
            CrashPattern::Keep => (high, false),
            CrashPattern::Lose => (low, false),
            CrashPattern::Mix { lose, .. } if rng.percent(lose) => {
                (low + rng.below((high - low) as u64) as usize, false)
            }
            CrashPattern::Mix { tear, .. } if high > low && rng.percent(tear) => {
                (low + rng.below((high - low) as u64) as usize, true)
            }
            CrashPattern::Mix { .. } => (high, false),
        };
        for &index in &changes[..kept] {
            apply_within(&mut image, &begun[index], *sector, None);
        }
        if tear && apply_within(&mut image, &begun[changes[kept]], *sector, Some(rng)) {
            torn_sectors += u64::from(sector * SECTOR_BYTES < lens[len_prefix]);
        }
    }
    image.set_len(lens[len_prefix]);
    SurvivingImage { image, sectors, torn_sectors }
}

/// Applies the part of `change` that lies in `sector`. If `tear` is given, it applies only a random piece of that part.
/// Returns true if it tore a write in this way.
fn apply_within(image: &mut FileImage, change: &FileChange, sector: u64, tear: Option<&mut Rng>) -> bool {
    let (low, high) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
    match change {
        FileChange::Write { offset, data } => {
            let mut from = low.max(*offset);
            let mut to = high.min(offset + data.len() as u64);
            let mut torn = false;
            if let Some(rng) = tear {
                if to - from < 2 {
                    return false;
                }
                let border = rng.between(from + 1, to - 1);
                if rng.percent(50) {
                    to = border
                } else {
                    from = border
                }
                torn = true;
            }
            image.write(&data[(from - offset) as usize..(to - offset) as usize], from);
            torn
        }
        FileChange::SetLen(len) if tear.is_none() && *len < high && image.len_bytes() > *len => {
            let from = low.max(*len);
            let to = high.min(image.len_bytes());
            if from < to {
                image.write(&vec![0; (to - from) as usize], from);
            }
            false
        }
        FileChange::SetLen(_) | FileChange::Sync => false,
        FileChange::Hole { .. } => unreachable!("a crash treats a hole as a write of zeros"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: fn(u64) -> SimTime = SimTime::from_nanos;

    fn write(file: &mut CachedFile, start: u64, end: u64, offset: u64, byte: u8, len: usize) {
        file.change(T(start), T(end), FileChange::Write { offset, data: vec![byte; len] });
    }

    fn contents(file: &CachedFile) -> Vec<u8> {
        let mut bytes = vec![0; file.cache().len_bytes() as usize];
        file.cache().read(&mut bytes, 0);
        bytes
    }

    #[test]
    fn data_before_a_finished_sync_survives_every_crash() {
        for seed in 0..200 {
            let mut file = CachedFile::default();
            write(&mut file, 0, 10, 0, 1, 3000);
            file.change(T(10), T(50), FileChange::Sync);
            write(&mut file, 50, 60, 1000, 2, 3000);
            file.power_failed(T(55), &mut Rng::new(seed, "crash"));
            let bytes = contents(&file);
            assert!(bytes.len() >= 3000);
            assert!(bytes[..1000].iter().all(|&byte| byte == 1), "seed {seed}");
            assert!(bytes[1000..].iter().all(|&byte| byte <= 2));
        }
    }

    #[test]
    fn a_sync_in_flight_promises_nothing_and_every_outcome_happens() {
        let (mut kept, mut lost, mut torn, mut mixed) = (0, 0, 0, 0);
        for seed in 0..300 {
            let mut file = CachedFile::default();
            write(&mut file, 0, 10, 0, 7, 4096);
            file.change(T(10), T(50), FileChange::Sync);
            let loss = file.power_failed(T(49), &mut Rng::new(seed, "crash"));
            let arrived = contents(&file).iter().filter(|&&byte| byte == 7).count();
            assert_eq!(loss.bytes, 4096 - arrived as u64);
            torn += u32::from(loss.torn_sectors > 0);
            match arrived {
                4096 => kept += 1,
                0 => lost += 1,
                _ => mixed += 1,
            }
        }
        assert!(kept > 5 && lost > 20 && torn > 20 && mixed > 50, "{kept} {lost} {torn} {mixed}");
    }

    #[test]
    fn a_change_that_had_not_begun_never_happens() {
        for seed in 0..50 {
            let mut file = CachedFile::default();
            write(&mut file, 0, 10, 0, 1, 100);
            write(&mut file, 100, 110, 0, 2, 100);
            let loss = file.power_failed(T(99), &mut Rng::new(seed, "crash"));
            assert!(contents(&file).iter().all(|&byte| byte != 2));
            assert!(loss.bytes <= 100, "the second write is not a loss");
        }
        let mut file = CachedFile::default();
        write(&mut file, 0, 10, 0, 1, 100);
        write(&mut file, 100, 110, 0, 2, 100);
        file.process_died(T(50));
        assert_eq!(contents(&file), vec![1; 100], "a killed process leaves what it had written");
    }

    #[test]
    fn a_process_kill_loses_nothing_but_a_later_power_failure_may() {
        let mut lost = 0;
        for seed in 0..50 {
            let mut file = CachedFile::default();
            write(&mut file, 0, 10, 0, 1, 100);
            file.process_died(T(20));
            assert_eq!(contents(&file), vec![1; 100]);
            lost += u32::from(file.power_failed(T(30), &mut Rng::new(seed, "crash")).bytes > 0);
        }
        assert!(lost > 10);
    }

    #[test]
    fn a_sync_does_not_cover_a_write_that_was_still_under_way() {
        let mut file = CachedFile::default();
        write(&mut file, 0, 100, 0, 1, 10);
        file.change(T(50), T(60), FileChange::Sync);
        file.settle(T(1000));
        assert_eq!(file.durable.len_bytes(), 0);
        file.change(T(100), T(120), FileChange::Sync);
        file.settle(T(1000));
        assert_eq!(file.durable.len_bytes(), 10);
    }

    #[test]
    fn a_truncated_file_never_shows_truncated_data_together_with_new_data() {
        for seed in 0..300 {
            let mut file = CachedFile::default();
            write(&mut file, 0, 1, 0, 1, 5000);
            file.change(T(1), T(2), FileChange::Sync);
            file.change(T(2), T(3), FileChange::SetLen(700));
            file.change(T(3), T(4), FileChange::SetLen(5000));
            write(&mut file, 4, 5, 2000, 2, 100);
            file.power_failed(T(10), &mut Rng::new(seed, "crash"));
            let bytes = contents(&file);
            assert!(bytes[..700].iter().all(|&byte| byte == 1));
            assert!(bytes.len() == 700 || bytes.len() == 5000);
            let (old, new) = (bytes[700..].contains(&1), bytes[700..].contains(&2));
            assert!(!(old && new), "seed {seed}: the cut happened before the write");
        }
    }

    #[test]
    fn after_a_failed_sync_the_cache_may_show_lost_data() {
        let mut vanished = 0;
        for seed in 0..50 {
            let mut rng = Rng::new(seed, "crash");
            let mut file = CachedFile::default();
            // All three calls belong to one job, so their times lie ahead of the true time.
            write(&mut file, 0, 1, 0, 1, 10);
            file.change(T(1), T(2), FileChange::Sync);
            write(&mut file, 2, 3, 10, 2, 10);
            file.fail_sync(T(3), &mut rng);
            assert_eq!(contents(&file)[10..], [2; 10]);
            file.change(T(4), T(5), FileChange::Sync);
            file.settle(T(5));
            assert!(file.durable.len_bytes() >= 10, "what an earlier sync made durable is not harmed");
            file.power_failed(T(6), &mut rng);
            assert_eq!(contents(&file).len(), file.durable.len_bytes() as usize, "without power the cache is gone");
            vanished += u32::from(file.durable.len_bytes() == 10);
        }
        assert!(vanished > 10, "a second sync says Ok and the bytes are not there");
    }
}
