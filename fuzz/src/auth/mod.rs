//! Fuzz target `auth`: entries about users, roles, keys and leases, applied to a store.
//!
//! A slow model (`model`) says which entries must be refused, and which users and roles there are afterwards. Now and
//! then the store is closed and opened again: its whole state must be the same. A member must remember a simple token
//! from its login until a later entry invalidates it, and no longer.

pub mod bench;
mod model;
pub mod requests;

use std::time::Duration;

use quorate_member::{SimpleTokens, TokenChange, simple_token};
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_raft::wal::test_disk::TestDisk;
use quorate_store::{AuthOutcome, Command, Response};
use quorate_types::Error;

use self::bench::StoreBench;
use self::model::Model;
use crate::allocation::largest_during;
use crate::input::FuzzInput;

/// The largest allowed allocation. It is more than the store's caches and buffers take.
const BYTES_MAX: usize = 8 << 20;

/// The errors with which a member refuses a request about keys or leases because of its user.
const REFUSALS: [Error; 3] = [Error::UserEmpty, Error::AuthOldRevision, Error::PermissionDenied];

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    let ((), largest_bytes) = largest_during(|| {
        let mut source = FuzzInput::new(input);
        let mut run = Run::new(&TestDisk::default());
        if source.byte() < 200 {
            requests::auth_setup().into_iter().for_each(|request| run.step(request));
        }
        while !source.is_empty() {
            let request = requests::draw(&mut source, &run.model);
            run.step(request);
            if source.byte() < 6 {
                run.store.reopen();
            }
        }
        run.store.reopen();
    });
    assert!(largest_bytes <= BYTES_MAX, "{largest_bytes} bytes allocated at once");
}

struct Run {
    store: StoreBench,
    model: Model,
    tokens: SimpleTokens,
    /// Each token that was granted, with its user. The user is `None` once an entry has invalidated the token.
    granted: Vec<(String, Option<String>)>,
}

impl Run {
    fn new(disk: &TestDisk) -> Self {
        let tokens = SimpleTokens::new(&disk.rt(), Duration::from_secs(300));
        Self { store: StoreBench::create(disk), model: Model::default(), tokens, granted: Vec::new() }
    }

    fn step(&mut self, request: InternalRaftRequest) {
        let lease_keys = |id| self.store.store.lease_keys(id);
        let expected = self.model.apply(&request, &lease_keys);
        let is_about_keys = model::is_about_keys(&request);
        let before = self.store.store.revision();
        let command = Command::Request(Box::new(request.clone()));
        let change = TokenChange::of(&command);
        let result = self.store.apply(command);
        match (&expected, &result) {
            (Err(wanted), Err(found)) => assert_eq!(wanted, found, "{request:?}"),
            (Ok(()), Err(found)) if is_about_keys => assert!(!REFUSALS.contains(found), "{found} for {request:?}"),
            (Ok(()), Ok(_)) => {}
            _ => panic!("expected {expected:?}, got {result:?} for {request:?}"),
        }
        if result.is_err() {
            assert_eq!(self.store.store.revision(), before, "a refused entry changes nothing");
        }
        self.model.compare(&self.store.store.reader().auth());
        if let Some(change) = change {
            self.tokens.follow(change.clone(), &result);
            self.follow(change, &result);
        }
        for (token, user) in &self.granted {
            assert_eq!(self.tokens.user_of(token), *user, "{token} after {request:?}");
        }
    }

    /// Does what [`SimpleTokens::follow`] does, more slowly.
    fn follow(&mut self, change: TokenChange, result: &Result<Response, Error>) {
        let Ok(Response::Auth { response, .. }) = result else { return };
        let mut end = |ended: &dyn Fn(&str) -> bool| {
            self.granted.iter_mut().for_each(|(_, user)| *user = user.take().filter(|user| !ended(user)));
        };
        match (change, response) {
            (TokenChange::Granted(prefix), AuthOutcome::Authenticated { username, index, .. }) => {
                self.granted.push((simple_token(&prefix, *index), Some(username.clone())));
            }
            (TokenChange::UserDeleted(name) | TokenChange::PasswordChanged(name), _) => end(&|user| user == name),
            (TokenChange::AllRevoked, _) => end(&|_| true),
            (change, response) => panic!("{response:?} for {change:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::authpb::Permission;
    use quorate_proto::etcdserverpb::{AuthRoleAddRequest, AuthRoleGrantPermissionRequest};

    use super::*;

    #[test]
    fn the_model_follows_a_role_with_many_permissions_for_few_keys() {
        let mut run = Run::new(&TestDisk::default());
        let auth_role_add = Some(AuthRoleAddRequest { name: "many".into() });
        run.step(InternalRaftRequest { auth_role_add, ..Default::default() });
        for number in 0..40_u8 {
            let (key, range_end) = (vec![b'c' - number % 3].into(), vec![b'd' + number / 3 % 3].into());
            let perm = Some(Permission { perm_type: 0, key, range_end });
            let auth_role_grant_permission = Some(AuthRoleGrantPermissionRequest { name: "many".into(), perm });
            run.step(InternalRaftRequest { auth_role_grant_permission, ..Default::default() });
        }
        let auth = run.store.store.reader().auth();
        assert!(auth.roles().iter().any(|(_, role)| role.key_permission.len() > 12));
    }
}
