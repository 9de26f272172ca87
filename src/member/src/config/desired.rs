//! What a platform wants of a cluster. Every member gets the same instructions, at every start.

use std::collections::BTreeMap;
use std::fmt::Debug;

use quorate_runtime::{BoxFuture, Rt};
use serde::{Deserialize, Serialize};

/// The content of `--desired-state-file`; see docs/mending.md.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct DesiredState {
    /// The names of all members.
    pub members: Vec<String>,
    /// The prefixes of each user but root. `None` leaves authentication as it is.
    pub users: Option<BTreeMap<String, BTreeMap<String, Access>>>,
    /// A directory with a file for each user who has a password.
    pub password_dir: Option<String>,
    /// The content of those files.
    #[serde(skip)]
    pub passwords: BTreeMap<String, String>,
    /// True if the member takes a client's certificate as its login.
    #[serde(skip)]
    pub has_certificate_logins: bool,
    /// What to restore if all volumes are empty.
    pub restore: Option<Restore>,
    /// The member that goes on alone if there is no quorum.
    pub continue_from: Option<ContinueFrom>,
    /// Further flags for the next start.
    #[serde(default)]
    pub flags: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

/// Without `archive` and `snapshot`, the members' own archive is restored if it has data.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Restore {
    pub archive: Option<String>,
    pub snapshot: Option<String>,
    /// The file with the private keys. It may be missing.
    pub identity: Option<String>,
    /// Further flags of `quorateutl snapshot restore`.
    pub flags: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContinueFrom {
    pub member: String,
    /// Each token counts once.
    pub token: String,
}

impl DesiredState {
    /// Reads JSON.
    ///
    /// # Errors
    /// The text says what is wrong.
    pub fn parse(json: &str) -> Result<Self, String> {
        let state: Self =
            serde_json::from_str(json.trim_start_matches('\u{feff}')).map_err(|error| error.to_string())?;
        let demand = |holds: bool, rule: &str| if holds { Ok(()) } else { Err(rule.to_owned()) };
        let is_once =
            |name: &String| !name.is_empty() && state.members.iter().filter(|other| *other == name).count() == 1;
        demand(!state.members.is_empty() && state.members.iter().all(is_once), "members must name each member once")?;
        let is_name = |name: &str| !["", "root"].contains(&name) && !name.contains('/');
        demand(
            state.users.iter().flatten().all(|(name, _)| is_name(name)),
            "a user's name must not be empty or root, or have a slash",
        )?;
        let is_complete = |from: &ContinueFrom| state.members.contains(&from.member) && !from.token.is_empty();
        demand(
            state.continue_from.iter().all(is_complete),
            "continueFrom needs a token, and a member that is in members",
        )?;
        let has_one_source = |restore: &Restore| restore.archive.is_none() || restore.snapshot.is_none();
        demand(state.restore.iter().all(has_one_source), "restore takes an archive or a snapshot, not both")?;
        Ok(state)
    }
}

/// Where a member gets its desired state.
pub trait DesiredSource: Debug + Send + Sync {
    /// The state that is desired now. Blocking.
    ///
    /// # Errors
    /// The text says what is wrong, and where.
    fn read(&self) -> Result<DesiredState, String>;

    /// The member's `--archive`, as it was given.
    fn archive(&self) -> String;

    /// Runs `quorateutl`, which is a layer above the member. Returns its output or its error.
    fn run_tool(&self, rt: &Rt, words: Vec<String>) -> BoxFuture<'static, Result<String, String>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_named() {
        for (json, reason) in [
            ("", "EOF"),
            ("{}", "missing field `members`"),
            (r#"{"members": []}"#, "each member once"),
            (r#"{"members": ["a", "a"]}"#, "each member once"),
            (r#"{"members": ["a"], "user": {}}"#, "unknown field `user`"),
            (r#"{"members": ["a"], "users": {"ann": {"/": "all"}}}"#, "`readwrite`"),
            (r#"{"members": ["a"], "users": {"../ann": {}}}"#, "a slash"),
            (r#"{"members": ["a"], "continueFrom": {"member": "b", "token": "1"}}"#, "is in members"),
            (r#"{"members": ["a"], "restore": {"archive": "a", "snapshot": "b"}}"#, "not both"),
        ] {
            let error = DesiredState::parse(json).err().expect(json);
            assert!(error.contains(reason), "{json}: {error}");
        }
    }
}
