//! One thing that the doctor says.

use serde::Serialize;

use crate::layout::NextCommand;

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing is wrong.
    Note,
    /// The cluster serves, but needs attention.
    Warning,
    /// The cluster does not serve, or its data are in danger.
    Critical,
}

/// The kinds of findings. Scripts and `--ignore` use these names.
pub const KINDS: &[&str] = &[
    "archive-behind",
    "archive-gap",
    "archive-not-owned",
    "bad-release",
    "broken-link",
    "certificate",
    "clock",
    "corrupt",
    "cut-off",
    "damaged",
    "data-differs",
    "disk-full",
    "elections",
    "endpoint",
    "foreign-member",
    "lag",
    "learner",
    "member-down",
    "member-hangs",
    "member-mending",
    "member-not-started",
    "member-unreachable",
    "member-waits",
    "mended",
    "move",
    "no-compaction",
    "no-fsync",
    "no-quorum",
    "no-space",
    "not-examined",
    "open-keys",
    "open-peer-port",
    "open-profiles",
    "open-v2",
    "plain-text",
    "prefix-limit",
    "prefix-rules",
    "quota-near",
    "quota-trend",
    "scrub-old",
    "settings-differ",
    "slow-disk",
    "slow-reads",
    "standby",
    "two-histories",
    "versions",
];

/// A trouble with its cause, or a note.
#[derive(Clone, Debug)]
pub struct Finding {
    /// How bad it is.
    pub level: Level,
    /// One of [`KINDS`].
    pub kind: &'static str,
    /// The names of the members that it is about.
    pub members: Vec<String>,
    /// What was seen, and what to do.
    pub text: String,
    /// What to type.
    pub next: Vec<NextCommand>,
}

impl Finding {
    /// A finding without a command.
    pub fn new(level: Level, kind: &'static str, members: Vec<String>, text: String) -> Self {
        assert!(KINDS.contains(&kind), "{kind} is not listed");
        Self { level, kind, members, text, next: Vec::new() }
    }

    /// Adds a command.
    pub fn then(mut self, command: NextCommand) -> Self {
        self.next.push(command);
        self
    }
}
