//! The ways in which a member loses data.

use crate::clock::SimTime;

/// The time from a mishap that may cost a member its log and its id, until the machine has a sound member again.
#[derive(Clone, Debug)]
pub struct LogLoss {
    /// The peer URL of the machine.
    pub peer_url: String,
    /// The time of the mishap.
    pub from: SimTime,
    /// When a member on the machine was first seen sound again.
    pub to: SimTime,
    /// The id of that member.
    pub sound_id: Option<u64>,
}

/// Something that happens to the files of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    /// A bit of the database flips, also while the member runs.
    DatabaseRots,
    /// A bit of a closed segment of the log flips, also while the member runs.
    LogRots,
    /// The member is killed, and its database is deleted.
    DatabaseVanishes,
    /// The member is killed, and a bit of `quorate.mending` flips.
    RecordRots,
    /// The member is killed, and a bit of `quorate.history` flips.
    LineageRots,
    /// The member is killed, and `quorate.history` is deleted.
    LineageVanishes,
    /// The machine loses its power, and gets an empty volume.
    VolumeIsLost,
    /// The member is killed, and an image of its volume is taken. That does no harm yet.
    ImageIsTaken,
    /// The member is killed, and its volume becomes that image again.
    ImageIsPutBack,
}

impl Mishap {
    /// Each mishap with its words in a scenario. The machine follows them.
    pub const WORDS: [(Self, &'static str); 9] = [
        (Self::DatabaseRots, "rot the database of"),
        (Self::LogRots, "rot the log of"),
        (Self::DatabaseVanishes, "delete the database of"),
        (Self::RecordRots, "rot the record of"),
        (Self::LineageRots, "rot the lineage of"),
        (Self::LineageVanishes, "delete the lineage of"),
        (Self::VolumeIsLost, "empty the volume of"),
        (Self::ImageIsTaken, "take an image of"),
        (Self::ImageIsPutBack, "put back the image of"),
    ];

    /// The words in a scenario.
    pub fn words(self) -> &'static str {
        Self::WORDS.iter().find(|(mishap, _)| *mishap == self).expect("each has its words").1
    }

    /// True if the member may have to come back with another id.
    pub fn costs_the_log(self) -> bool {
        matches!(self, Self::LogRots | Self::VolumeIsLost | Self::ImageIsPutBack)
    }
}
