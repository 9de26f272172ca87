//! Decides when a password of the desired state replaces the one in force.
//!
//! Files have no order, so the members supply it. A password needs a majority of the voters, and the members that have
//! missed that change are never one. The replicated state also keeps the bcrypt hashes of the passwords that were replaced.
//! Going back to one of them needs every member that responds.
//!
//! Members compare a password by its *fingerprint*, which is derived from a bcrypt hash. So a guess costs as much as with
//! the stored hash. The salt comes from the hash in force, if there is one, so that a guess also needs the database.

use std::collections::BTreeMap;

use quorate_member::DesiredState;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use quorate_store::Auth;
use sha2::{Digest as _, Sha256};

use crate::parts::Parts;

/// A role that no user has. Each of its keys is `USER/AUTH-REVISION/HASH`. etcd replicates a role too.
const REPLACED: &str = quorate_store::REPLACED_PASSWORDS;
/// For each user.
const REPLACED_MAX: usize = 8;

/// A password that is not in force.
#[derive(Clone, Copy)]
pub struct Change {
    pub fingerprint: u64,
    /// True if it has been in force before.
    pub goes_back: bool,
}

/// How one password file compares with one hash.
struct Compared {
    password: String,
    hash: Vec<u8>,
    change: Option<Change>,
    /// This process has seen the password in force. It does not set it again, so a change by hand lasts until a start.
    was_in_force: bool,
}

/// This member's password files, by user.
#[derive(Default)]
pub struct Passwords(BTreeMap<String, Compared>);

impl Passwords {
    /// Compares the files with the hashes in `auth`, and tells the peers which passwords this member wants.
    pub async fn look(&mut self, parts: &Parts, auth: &Auth, state: &DesiredState) -> Result<(), String> {
        self.0.retain(|name, known| state.passwords.get(name) == Some(&known.password));
        for (name, password) in &state.passwords {
            let hash = hash_in_force(auth, name).to_vec();
            if self.0.get(name).is_some_and(|known| known.hash == hash) {
                continue;
            }
            let change = compare(parts, auth, name, password).await?;
            // A password that was withdrawn, or whose user was deleted, may be set again.
            let was_in_force =
                change.is_none() || !hash.is_empty() && self.0.get(name).is_some_and(|known| known.was_in_force);
            self.0.insert(name.clone(), Compared { password: password.clone(), hash, change, was_in_force });
        }
        let wanted = self.0.values().filter_map(|known| Some(known.change?.fingerprint)).collect();
        parts.intent.send_modify(|intent| intent.wanted_passwords = wanted);
        Ok(())
    }

    /// The users whose password this member would set, each with that password.
    pub fn due(&self) -> impl Iterator<Item = (&String, &String, Change)> {
        let due = self.0.iter().filter(|(_, known)| !known.was_in_force);
        due.filter_map(|(name, known)| Some((name, &known.password, known.change?)))
    }
}

fn hash_in_force<'a>(auth: &'a Auth, name: &str) -> &'a [u8] {
    auth.users().get(name).map_or(&[], |user| &user.password)
}

/// The keys of [`REPLACED`] for the user `name`, oldest first, each with its hash.
fn replaced<'a>(auth: &'a Auth, name: &str) -> Vec<(&'a Permission, &'a str)> {
    let hash_in =
        |key: &'a [u8]| Some(str::from_utf8(key).ok()?.strip_prefix(name)?.strip_prefix('/')?.split_once('/')?.1);
    let all = auth.roles().get(REPLACED).into_iter().flat_map(|role| &role.key_permission);
    all.filter_map(|entry| Some((entry, hash_in(&entry.key)?))).collect()
}

/// `None` if `password` is in force.
async fn compare(parts: &Parts, auth: &Auth, name: &str, password: &str) -> Result<Option<Change>, String> {
    let hash = hash_in_force(auth, name);
    if parts.logins.fits_password(password.to_owned(), &String::from_utf8_lossy(hash)).await {
        return Ok(None);
    }
    let mut goes_back = false;
    for (_, hash) in replaced(auth, name) {
        goes_back = goes_back || parts.logins.fits_password(password.to_owned(), hash).await;
    }
    let salt = Sha256::new().chain_update(parts.core.cluster_id.0.to_be_bytes()).chain_update(name).chain_update(hash);
    let salt = salt.finalize()[..16].try_into().expect("sixteen bytes");
    let hashed = parts.logins.hash_with_salt(password.to_owned(), salt).await.map_err(|error| error.to_string())?;
    let fingerprint = u64::from_be_bytes(Sha256::digest(hashed)[..8].try_into().expect("eight bytes"));
    Ok(Some(Change { fingerprint, goes_back }))
}

/// The next request that keeps the hash of `name` before it is replaced; `None` once it is kept.
pub fn remember(auth: &Auth, name: &str) -> Option<InternalRaftRequest> {
    let (hash, kept) = (String::from_utf8_lossy(hash_in_force(auth, name)), replaced(auth, name));
    let (role, mut request) = (REPLACED.to_owned(), InternalRaftRequest::default());
    if hash.is_empty() || kept.iter().any(|(_, kept)| *kept == hash) {
        return None;
    } else if !auth.roles().contains_key(REPLACED) {
        request.auth_role_add = Some(pb::AuthRoleAddRequest { name: role });
    } else if kept.len() >= REPLACED_MAX {
        let Permission { key, range_end, .. } = kept[0].0.clone();
        request.auth_role_revoke_permission = Some(pb::AuthRoleRevokePermissionRequest { role, key, range_end });
    } else {
        let perm =
            Some(Permission { key: format!("{name}/{:020}/{hash}", auth.revision()).into(), ..Permission::default() });
        request.auth_role_grant_permission = Some(pb::AuthRoleGrantPermissionRequest { name: role, perm });
    }
    Some(request)
}
