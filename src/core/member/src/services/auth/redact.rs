//! Takes credentials out of an entry of the Raft log before it goes into a backup. The entry keeps its effect on the
//! replicated state.
//!
//! The entry of a login has the random part of the client's token. etcd before 3.5 also logs passwords.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message as _;
use quorate_store::old_password_hash;
use quorate_types::LogIndex;

use crate::data::old_entries::LoggedRequest;

/// The fields of `InternalRaftRequest` that can have credentials. Decoding only these costs a put next to nothing.
#[derive(Clone, PartialEq, prost::Message)]
struct Suspects {
    #[prost(bytes = "bytes", tag = "1012")]
    authenticate: Bytes,
    #[prost(bytes = "bytes", tag = "1100")]
    user_add: Bytes,
    #[prost(bytes = "bytes", tag = "1103")]
    change_password: Bytes,
}

/// An entry from which credentials were taken.
pub struct Redacted {
    /// The new data of the entry.
    pub data: Vec<u8>,
    /// True if the entry had a password.
    pub had_password: bool,
}

/// The request `data` of the entry `index` without its credentials. `None` if it has none.
pub fn without_credentials(data: &Bytes, index: LogIndex) -> Option<Redacted> {
    Suspects::decode(data.clone()).ok().filter(|found| *found != Suspects::default())?;
    let Ok(LoggedRequest::V3(mut request)) = LoggedRequest::decode(data.clone()) else { return None };
    let (mut had_token, mut had_password) = (false, false);
    if let Some(login) = &mut request.authenticate {
        had_token = !std::mem::take(&mut login.simple_token).is_empty();
        had_password = !std::mem::take(&mut login.password).is_empty();
    }
    let added = request.auth_user_add.iter_mut().map(|it| (&it.name, &mut it.password, &mut it.hashed_password));
    let changed =
        request.auth_user_change_password.iter_mut().map(|it| (&it.name, &mut it.password, &mut it.hashed_password));
    for (name, password, hashed) in added.chain(changed).filter(|(_, password, _)| !password.is_empty()) {
        if hashed.is_empty() {
            // A hash that is not base64 is refused with the same error as a password that bcrypt refuses.
            *hashed =
                old_password_hash(name, password, index).map_or_else(|_| "!".into(), |hash| STANDARD.encode(hash));
        }
        password.clear();
        had_password = true;
    }
    (had_token || had_password).then(|| Redacted { data: request.encode_to_vec(), had_password })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{
        AuthUserAddRequest, AuthUserChangePasswordRequest, InternalAuthenticateRequest, InternalRaftRequest,
    };

    use super::*;

    #[test]
    fn an_old_entry_gets_the_hash_that_the_store_makes_of_its_password() {
        let (name, password, index) = ("ann".to_owned(), "canary".to_owned(), LogIndex(7));
        let hash = STANDARD.encode(old_password_hash(&name, &password, index).unwrap());
        let requests = |password: &str, hashed: &str| {
            let (password, hashed_password) = (password.to_owned(), hashed.to_owned());
            let login = InternalAuthenticateRequest {
                name: name.clone(),
                password: password.clone(),
                simple_token: password.clone(),
            };
            let change = AuthUserChangePasswordRequest { name: name.clone(), password, hashed_password };
            let AuthUserChangePasswordRequest { name, password, hashed_password } = change.clone();
            let add = AuthUserAddRequest { name, password, hashed_password, options: None };
            [
                InternalRaftRequest { authenticate: Some(login), ..Default::default() },
                InternalRaftRequest { auth_user_add: Some(add), ..Default::default() },
                InternalRaftRequest { auth_user_change_password: Some(change), ..Default::default() },
            ]
            .map(|request| Bytes::from(request.encode_to_vec()))
        };
        for (old, clean) in requests(&password, "").iter().zip(requests("", &hash)) {
            let redacted = without_credentials(old, index).unwrap();
            assert!(redacted.had_password && redacted.data == clean);
            assert!(without_credentials(&clean, index).is_none());
        }
    }
}
