//! What the files of a stopped member held before and after an operator's chore.

use std::collections::BTreeMap;

/// The state of a member: each part by its name, as text. Empty if there is no member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings(pub BTreeMap<&'static str, String>);

/// The parts of a member's state that a chore must keep, before and after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The chore and its machine, in words.
    pub chore: String,
    /// The original.
    pub before: Holdings,
    /// What the tools have written.
    pub after: Holdings,
}
