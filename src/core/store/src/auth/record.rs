//! Users and roles as a record of the database.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | whether clients must log in: 1 yes, 0 not any more, 2 never |
//! | 8 | the auth revision, big-endian |
//! | 4 | the number of users, big-endian |
//! | rest | each user as `authpb.User`, then each role as `authpb.Role`, each after its length as a varint |

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use prost::Message;
use quorate_proto::authpb::{Role, User};
use quorate_runtime::bug;

use super::Auth;

const NEVER_ENABLED: u8 = 2;

/// The reason why a record of users and roles cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidRecord {
    #[error("cut short")]
    CutShort,
    #[error("{0}")]
    Message(#[from] prost::DecodeError),
    #[error("a name that is not valid UTF-8")]
    Name,
    #[error("the name {0:?} twice")]
    Twice(String),
}

impl Auth {
    /// Encodes users and roles as the payload of the record `auth`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut payload = vec![self.enabled.map_or(NEVER_ENABLED, u8::from)];
        payload.extend_from_slice(&self.revision.to_be_bytes());
        payload.extend_from_slice(&u32::try_from(self.users.size()).expect("users are few").to_be_bytes());
        self.users.values().for_each(|user| payload.extend(user.encode_length_delimited_to_vec()));
        self.roles.values().for_each(|role| payload.extend(role.encode_length_delimited_to_vec()));
        payload
    }

    /// This state without what depends on the program that has applied the entries. Only good for a hash.
    pub(crate) fn without_salts(&self) -> Self {
        let mut plain = Self { enabled: Some(self.is_enabled()), ..self.clone() };
        for (name, user) in &self.users {
            let options = Some(user.options.unwrap_or_default());
            plain.users.insert_mut(name.clone(), User { options, password: Bytes::new(), ..user.clone() });
        }
        for name in self.roles.keys() {
            plain.roles.get_mut(name).expect("it is a copy").key_permission.sort_by_cached_key(Message::encode_to_vec);
        }
        plain
    }

    /// Decodes the payload of the record `auth`, and derives the rights of all users.
    pub(crate) fn decode(payload: Vec<u8>) -> Result<Self, InvalidRecord> {
        let mut rest = Bytes::from(payload);
        let cut_short = |_| InvalidRecord::CutShort;
        let enabled = match rest.try_get_u8().map_err(cut_short)? {
            NEVER_ENABLED => None,
            flag => Some(flag != 0),
        };
        let revision = rest.try_get_u64().map_err(cut_short)?;
        let (mut users, mut roles) = (BTreeMap::new(), BTreeMap::new());
        for _ in 0..rest.try_get_u32().map_err(cut_short)? {
            let user = User::decode_length_delimited(&mut rest)?;
            Self::insert_named(&mut users, user.name.clone(), user)?;
        }
        while !rest.is_empty() {
            let role = Role::decode_length_delimited(&mut rest)?;
            Self::insert_named(&mut roles, role.name.clone(), role)?;
        }
        let revision = revision + u64::from(bug!("auth-revision-counted-twice"));
        Ok(Self::restore(enabled, revision, users, roles))
    }

    /// Adds a user or a role under its name.
    pub(crate) fn insert_named<T>(all: &mut BTreeMap<String, T>, name: Bytes, one: T) -> Result<(), InvalidRecord> {
        let name = String::from_utf8(name.into()).map_err(|_| InvalidRecord::Name)?;
        match all.insert(name.clone(), one) {
            None => Ok(()),
            Some(_) => Err(InvalidRecord::Twice(name)),
        }
    }
}
