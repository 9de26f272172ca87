//! The names of an archive's objects. A name says what its object holds, so a listing is enough to plan a restore.

use std::fmt;

use quorate_types::{ClusterId, MemberId};

use crate::format::Fingerprint;

/// The folder with one small object for each series.
pub const SERIES: &str = "series";

/// The folder of the owner record. Its names have the form of a [`SeriesId`].
pub(crate) const OWNER: &str = "owner";

/// The folder with the records of turns.
pub(crate) const ORDER: &str = "order";

/// The object that says that nothing may be written to this archive unencrypted.
pub(crate) const ENCRYPTED: &str = "settings/encrypted";

/// Identifies a series. Its [`Turn`] says whether it was written after another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesId {
    /// One more than the highest number in the archive when the series began.
    pub number: u32,
    /// Random, because two members may choose the same number.
    pub salt: u32,
}

impl fmt::Display for SeriesId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.number, self.salt)
    }
}

impl SeriesId {
    /// Reads the name of a series' folder. `None` if it is not one of this kind.
    pub fn parse(name: &str) -> Option<Self> {
        let [number, salt] = fields(name)?;
        exactly(name, Self { number: number.parse().ok()?, salt: u32::from_str_radix(salt, 16).ok()? })
    }

    /// The turn with which the series begins.
    pub fn first_turn(self) -> Turn {
        Turn { number: self.number, count: 0 }
    }

    /// The folder of the pieces.
    pub fn changes(self) -> String {
        format!("{self}/changes")
    }

    /// The folder of the objects that say that a snapshot is complete.
    pub fn snapshots(self) -> String {
        format!("{self}/snapshots")
    }

    /// The folder of the snapshots' bytes.
    pub fn parts(self) -> String {
        format!("{self}/parts")
    }

    /// The folder of the lineages of its writers. Each name begins with the lineage's last index.
    pub(crate) fn lineages(self) -> String {
        format!("{self}/history")
    }

    /// The folder whose names stand for the head, in a store that refuses to replace objects.
    pub(crate) fn heads(self) -> String {
        format!("{self}/heads")
    }

    /// The object that says how far the series reached when a writer last checked it.
    pub fn head(self) -> String {
        format!("{self}/head")
    }
}

/// The name that announces a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesName {
    /// The series.
    pub id: SeriesId,
    /// The cluster that writes it.
    pub cluster: ClusterId,
}

impl fmt::Display for SeriesName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.id, self.cluster)
    }
}

impl SeriesName {
    /// Reads a name. `None` if it is not one of this kind.
    pub fn parse(name: &str) -> Option<Self> {
        let (id, cluster) = name.rsplit_once('-')?;
        exactly(name, Self { id: SeriesId::parse(id)?, cluster: ClusterId(hex(cluster)?) })
    }
}

/// A place in the order in which series were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    /// The highest number of a series at that time. So a new series comes after all turns, even if its writer reads none.
    pub number: u32,
    /// Counts the turns since that series began.
    pub count: u32,
}

/// The name that records a later turn of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TurnName {
    pub turn: Turn,
    pub series: SeriesId,
}

impl fmt::Display for TurnName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.turn.number, self.turn.count, self.series)
    }
}

impl TurnName {
    /// Reads a name. `None` if it is not one of this kind.
    pub fn parse(name: &str) -> Option<Self> {
        let [number, count, series] = fields(name)?;
        let turn = Turn { number: number.parse().ok()?, count: count.parse().ok()? };
        exactly(name, Self { turn, series: SeriesId::parse(series)? })
    }
}

/// An entry of the log and the state after it. The name of a snapshot, and the beginning of the name of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The entry.
    pub index: u64,
    /// The fingerprint of the log at this entry.
    pub fingerprint: Fingerprint,
    /// The revision after the entry.
    pub revision: i64,
    /// When the entry was applied, or the snapshot was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// The member that has written the object.
    pub writer: MemberId,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, fingerprint, revision, time_ms, writer } = self;
        write!(f, "{index:016x}-{:08x}-{revision}-{time_ms}-{writer}", fingerprint.0)
    }
}

impl Stamp {
    /// Reads a name. `None` if it is not one of this kind.
    pub fn parse(name: &str) -> Option<Self> {
        let [index, fingerprint, revision, time_ms, writer] = fields(name)?;
        let stamp = Self {
            index: hex(index).filter(|index| (1..1 << 63).contains(index))?,
            fingerprint: Fingerprint(u32::from_str_radix(fingerprint, 16).ok()?),
            revision: revision.parse().ok()?,
            time_ms: time_ms.parse().ok()?,
            writer: MemberId(hex(writer)?),
        };
        exactly(name, stamp)
    }

    /// The name of a part of this snapshot.
    pub fn part(&self, number: u32) -> String {
        format!("{self}-{number:08x}")
    }

    /// Reads the name of a part. `None` if it is not one of this kind.
    pub(crate) fn parse_part(name: &str) -> Option<(Self, u32)> {
        let (snapshot, number) = name.rsplit_once('-')?;
        let (snapshot, number) = (Self::parse(snapshot)?, u32::from_str_radix(number, 16).ok()?);
        (snapshot.part(number) == name).then_some((snapshot, number))
    }
}

/// The name of a piece. It begins with the last entry, so a listing can ask for all pieces after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PieceName {
    /// The last entry.
    pub last: Stamp,
    /// The index of the first entry.
    pub first: u64,
}

impl fmt::Display for PieceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.last, self.first)
    }
}

impl PieceName {
    /// True if the piece has the entry after `index`.
    pub fn follows(&self, index: u64) -> bool {
        (self.first..=self.last.index).contains(&(index + 1))
    }

    /// Reads a name. `None` if it is not one of this kind.
    pub fn parse(name: &str) -> Option<Self> {
        let (last, first) = name.rsplit_once('-')?;
        let last = Stamp::parse(last)?;
        exactly(name, Self { last, first: hex(first).filter(|first| (1..=last.index).contains(first))? })
    }
}

/// A text that sorts before all names with this index or a higher one, and after all others.
pub(crate) fn from_index(index: u64) -> String {
    format!("{index:016x}")
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    name.splitn(N, '-').collect::<Vec<_>>().try_into().ok()
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// Accepts only the one spelling that is written, because objects are fetched by that spelling.
fn exactly<T: fmt::Display>(name: &str, parsed: T) -> Option<T> {
    (parsed.to_string() == name).then_some(parsed)
}
