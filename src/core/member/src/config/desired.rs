//! What a platform wants of a cluster. Every member gets the same instructions, at every start.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::marker::PhantomData;

use quorate_runtime::{BoxFuture, Rt};
use quorate_types::literal;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::MemberConfig;

/// The content of `--desired-state-file`; see docs/self-healing.md.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct DesiredState {
    /// The names of all members.
    #[serde(deserialize_with = "members")]
    pub members: Vec<String>,
    /// The prefixes of each user but root. `None` leaves authentication as it is.
    #[serde(default, deserialize_with = "users")]
    pub users: Option<BTreeMap<String, BTreeMap<String, Access>>>,
    /// A directory with a file for each user who has a password. The other users have none.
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

/// What a user may do with the keys of a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// Read and watch them.
    Read,
    /// Put and delete them.
    Write,
    /// Both.
    ReadWrite,
}

/// Without `archive` and `snapshot`, the members' own archive is restored if it has data.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Restore {
    /// The place of an archive.
    pub archive: Option<String>,
    /// The path of a snapshot file.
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
    pub fn parse(file: impl AsRef<[u8]>) -> Result<Self, String> {
        let (json, _, false) = encoding_rs::UTF_8.decode(file.as_ref()) else { return Err("it is not UTF-8".into()) };
        let state: Self = serde_json::from_str(&json).map_err(|error| error.to_string())?;
        let demand = |holds: bool, rule: &str| if holds { Ok(()) } else { Err(rule.to_owned()) };
        demand(state.password_dir.is_none() || state.users.is_some(), "passwordDir has no effect without users")?;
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

// These checks run while the JSON is read, so that their errors name the line.

fn members<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<String>::deserialize(json)?;
    let names: Vec<_> =
        names.iter().map(|name| literal::name(name)).collect::<Result<_, _>>().map_err(de::Error::custom)?;
    let is_once = |name| names.iter().filter(|other| *other == name).count() == 1;
    if names.is_empty() || !names.iter().all(is_once) {
        return Err(de::Error::custom("members must name each member once"));
    }
    Ok(names)
}

type Users = BTreeMap<String, BTreeMap<String, Access>>;

fn users<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Users>, D::Error> {
    #[derive(Deserialize)]
    struct Prefixes(#[serde(deserialize_with = "prefixes")] BTreeMap<String, Access>);
    #[derive(Deserialize)]
    struct Listed(#[serde(deserialize_with = "listed")] BTreeMap<String, Prefixes>);

    fn prefixes<'de, D: Deserializer<'de>>(json: D) -> Result<BTreeMap<String, Access>, D::Error> {
        json.deserialize_map(UniqueKeys(literal::prefix, PhantomData))
    }
    fn listed<'de, D: Deserializer<'de>>(json: D) -> Result<BTreeMap<String, Prefixes>, D::Error> {
        let name = |name: &str| match name == "root" || name.contains('/') {
            true => Err("a user's name must not be root, or have a slash".to_owned()),
            false => literal::name(name),
        };
        json.deserialize_map(UniqueKeys(name, PhantomData))
    }
    let listed = Option::<Listed>::deserialize(json)?;
    Ok(listed.map(|Listed(users)| users.into_iter().map(|(name, Prefixes(prefixes))| (name, prefixes)).collect()))
}

/// Reads an object, and each of its keys with the given function. serde alone would let a repeated key replace the first.
struct UniqueKeys<V>(fn(&str) -> Result<String, String>, PhantomData<V>);

impl<'de, V: Deserialize<'de>> Visitor<'de> for UniqueKeys<V> {
    type Value = BTreeMap<String, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut map = BTreeMap::new();
        while let Some(text) = object.next_key::<String>()? {
            let key = self.0(&text).map_err(|why| de::Error::custom(format!("{text:?}: {why}")))?;
            if map.contains_key(&key) {
                return Err(de::Error::custom(format!("{text:?} is given twice")));
            }
            map.insert(key, object.next_value()?);
        }
        Ok(map)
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

    /// Writes the files of `member` from a backup, with `quorate_utl`, which is a layer above the member. Returns what that has
    /// to say, or its error.
    fn restore(&self, rt: &Rt, member: MemberConfig, from: Restore) -> BoxFuture<'static, Result<String, String>>;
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
            (r#"{"members": ["a,b"]}"#, "separately"),
            ("{\"members\": [\"a\"], \"users\": {\"ann\": {},\n\"ann\": {}}}", "\"ann\" is given twice at line 2"),
            (r#"{"members": ["a"], "users": {"ann": {"/": "read", "/": "write"}}}"#, "twice at line 1"),
            (r#"{"members": ["a"], "users": {"ann": {"": "read"}}}"#, "all keys"),
            (r#"{"members": ["a"], "users": {"ann": {"${ROOT}/": "read"}}}"#, "variable"),
            (r#"{"members": ["a"], "passwordDir": "a"}"#, "without users"),
            (r#"{"members": ["a"], "continueFrom": {"member": "b", "token": "1"}}"#, "is in members"),
            (r#"{"members": ["a"], "restore": {"archive": "a", "snapshot": "b"}}"#, "not both"),
        ] {
            let error = DesiredState::parse(json).err().expect(json);
            assert!(error.contains(reason), "{json}: {error}");
        }
    }
}
