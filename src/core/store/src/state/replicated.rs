//! Everything that members agree on except rows, as plain values. The simulator and the tests compare these values
//! between members. They also compare the values of one member before and after a restart.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::raftpb::ConfState;
use quorate_types::{LeaseId, MemberId, Revision};

use crate::Store;
use crate::auth::Auth;
use crate::error::{ReadError, StoreError};
use crate::mvcc::index::KeyRange;
use crate::state::lease::{Grant, LeaseSnapshot};
use crate::state::membership::{Member, Membership};
use crate::v2::V2Content;
use crate::view::View;

/// The minimum TTL of a member with the longest election timeout.
const RAISED_TTL_MAX_SECS: i64 = 75;

/// The state after one entry, without rows. Members that have applied the same entries have equal values.
#[derive(Clone, Debug, PartialEq)]
pub struct Replicated {
    /// The current revision.
    pub revision: Revision,
    /// Revisions below this one are compacted; -1 if there was no compaction.
    pub compact_revision: Revision,
    /// The number of keys.
    pub key_count: u64,
    /// Raft's configuration, with sorted lists.
    pub conf_state: ConfState,
    /// The members, ordered by id.
    pub members: Vec<Member>,
    /// The ids of former members, in order.
    pub removed: Vec<MemberId>,
    /// The version that all members support, if it is known.
    pub cluster_version: Option<String>,
    /// The target version, if a downgrade of the cluster is under way.
    pub downgrade_target: Option<String>,
    /// The active alarms, ordered by member and kind.
    pub alarms: Vec<AlarmMember>,
    /// Users and roles, and whether clients must log in.
    pub auth: Auth,
    /// The leases, ordered by id, with their keys in byte order.
    pub leases: Vec<(LeaseId, Grant, Vec<Bytes>)>,
    /// The keys of the v2 API.
    pub v2: V2Content,
}

impl Store {
    /// The state after the last applied entry. Each lease has the keys that its revocation would delete.
    pub fn replicated(&self) -> Replicated {
        let state = self.published.lock();
        let keys = |id| state.leases.keys(id).map(Bytes::copy_from_slice).collect();
        Replicated {
            revision: Revision(state.revision),
            compact_revision: Revision(state.compacted),
            key_count: state.index.count(&KeyRange::all()),
            alarms: state.alarms.all().to_vec(),
            auth: Auth::clone(&state.auth),
            leases: leases(&state.leases.snapshot(), keys),
            v2: state.v2.view(&state.membership).content(),
            ..of_members(&state.membership, &state.conf_state)
        }
    }
}

impl View {
    /// A hash of what [`View::hash_kv`] leaves out: v2 keys, users and roles, leases, alarms and members. Reads and
    /// verifies all v2 keys.
    ///
    /// It ignores what may differ between healthy members: the salts of passwords, which each etcd before 3.5 has drawn
    /// itself, and short TTLs, which each member raises to its own minimum.
    pub fn hash_beside_kv(&self) -> Result<u32, StoreError> {
        let alarms = self.alarms().iter().map(|alarm| [alarm.member_id, alarm.alarm.cast_unsigned().into()]);
        let members = self.members().iter().map(|member| [member.id.0, member.is_learner.into()]);
        let data = self.add_other_data(self.v2().hash()?, &self.auth().without_salts().encode(), RAISED_TTL_MAX_SECS);
        Ok(add_numbers(data, alarms.chain(members)))
    }

    /// A hash of all that clients have stored, without members and alarms. Reads all rows.
    pub fn hash_of_data(&self) -> Result<u64, ReadError> {
        let other = self.add_other_data(self.v2().hash()?, &self.auth().encode(), i64::MIN);
        Ok(u64::from(self.hash_kv(Revision(0))?.hash) << 32 | u64::from(other))
    }

    fn add_other_data(&self, hash: u32, auth: &[u8], ttl_min_secs: i64) -> u32 {
        let leases = self.leases().into_iter().map(|(id, grant)| [id.0, grant.ttl_secs.max(ttl_min_secs)]);
        add_numbers(crc32c::crc32c_append(hash, auth), leases.map(|numbers| numbers.map(i64::cast_unsigned)))
    }

    /// The state of this view. Each lease has the keys that name it. Walks through all keys.
    pub fn replicated(&self) -> Replicated {
        let mut keys: BTreeMap<LeaseId, Vec<Bytes>> = BTreeMap::new();
        self.index().scan(&KeyRange::all(), |key, current| {
            if current.lease != LeaseId::NONE {
                keys.entry(current.lease).or_default().push(Bytes::copy_from_slice(key));
            }
            ControlFlow::Continue(())
        });
        Replicated {
            revision: self.revision(),
            compact_revision: self.compact_revision(),
            key_count: self.key_count(),
            alarms: self.alarms().to_vec(),
            auth: Auth::clone(self.auth()),
            leases: leases(self.lease_snapshot(), |id| keys.remove(&id).unwrap_or_default()),
            v2: self.v2().content(),
            ..of_members(self.membership(), self.conf_state())
        }
    }
}

fn add_numbers(hash: u32, pairs: impl Iterator<Item = [u64; 2]>) -> u32 {
    pairs.flatten().fold(hash, |hash, number| crc32c::crc32c_append(hash, &number.to_be_bytes()))
}

fn leases(all: &LeaseSnapshot, mut keys: impl FnMut(LeaseId) -> Vec<Bytes>) -> Vec<(LeaseId, Grant, Vec<Bytes>)> {
    all.all().into_iter().map(|(id, grant)| (id, grant, keys(id))).collect()
}

/// The part of the state that is about members; all other fields are empty.
fn of_members(membership: &Membership, conf_state: &ConfState) -> Replicated {
    let mut conf_state = conf_state.clone();
    let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave } = &mut conf_state;
    // A missing `auto_leave` means false.
    auto_leave.get_or_insert_default();
    [voters, learners, voters_outgoing, learners_next].into_iter().for_each(|ids| ids.sort_unstable());
    let downgrade = membership.downgrade().filter(|downgrade| downgrade.enabled);
    Replicated {
        revision: Revision(0),
        compact_revision: Revision(0),
        key_count: 0,
        conf_state,
        members: membership.members().to_vec(),
        removed: membership.removed().to_vec(),
        cluster_version: membership.cluster_version().map(str::to_owned),
        downgrade_target: downgrade.map(|downgrade| downgrade.target_version.clone()),
        alarms: Vec::new(),
        auth: Auth::default(),
        leases: Vec::new(),
        v2: V2Content::default(),
    }
}
