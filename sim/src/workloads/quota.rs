//! The workload `quota`: the plan of a run with this workload sets a quota that is soon used up, and then all writes
//! are refused. The clients act as operators who see the alarm and make room as etcd's documentation says: they
//! compact, defragment each member, and take the alarms back.
//!
//! Half of the clients only delete and compact, because Quorate needs no more. So does `run` after the faults have ended
//! ([`keep_room`]). If the alarm does not go then, the cluster refuses all writes, and the run fails.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::alarms::ACCUSED;
use super::{SimClient, Workload, tap, v2};

/// The name of the workload in [`super::ALL`].
pub const NAME: &str = "quota";

/// The longest time that a member may take to copy its database.
const PATIENCE: Duration = Duration::from_secs(20);

/// The pause between two checks for alarms in `keep_room`.
const LOOK_INTERVAL: Duration = Duration::from_millis(300);

/// Draws a quota, in bytes, for a run with this workload.
pub fn draw_bytes(rng: &mut Rng) -> u64 {
    *rng.pick(&[40 << 10, 60 << 10, 100 << 10])
}

/// Chooses at random between putting a key and checking for an alarm.
pub struct Quota {
    /// Odds, in percent, that a client looks for an alarm and makes room. Otherwise it puts a key.
    looks: u64,
    /// True if a client also defragments, and disarms the alarm.
    is_as_for_etcd: bool,
}

impl Workload for Quota {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self { looks: rng.between(5, 40), is_as_for_etcd: rng.percent(50) }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            if client.rng.percent(self.looks) {
                make_room(client, self.is_as_for_etcd).await;
            } else {
                let key = client.key();
                client.put(key).await;
            }
            client.think().await;
        }
    }
}

/// Makes room whenever a NOSPACE alarm stands. Never returns; the run drops the future when it needs no more room.
pub async fn keep_room(client: &mut SimClient) {
    loop {
        // v2 keys count towards the quota, too.
        if make_room(client, false).await && client.sees_v2_keys() && client.rng.percent(30) {
            v2::delete_all(client).await;
        }
        clock::sleep(LOOK_INTERVAL).await;
    }
}

/// If a NOSPACE alarm stands, makes room and takes the alarm back. Steps that fail are not retried.
/// Returns true if it has seen such an alarm.
async fn make_room(client: &mut SimClient, is_as_for_etcd: bool) -> bool {
    let Outcome::Served(list) = client.alarm(pb::AlarmRequest::default()).await else { return false };
    let no_space: Vec<_> = list.alarms.into_iter().filter(|alarm| alarm.alarm == AlarmType::Nospace as i32).collect();
    if no_space.is_empty() {
        return false;
    }
    // The newest values alone may exceed the quota, so the client sometimes deletes keys, too.
    if client.rng.percent(30) {
        let (key, range_end) = (Bytes::from_static(b"k"), Bytes::from_static(b"l"));
        client.call(KvRequest::Delete(pb::DeleteRangeRequest { key, range_end, ..Default::default() })).await;
    }
    let newest = client.newest_revision();
    if newest > 0 && tap::explain(client, newest).await {
        client.compact(newest, true).await;
    }
    for address in client.addresses().into_iter().filter(|_| is_as_for_etcd) {
        let Some(connection) = client.connection_to(address).await else { continue };
        let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
        if let Some(Err(status)) = clock::within(PATIENCE, maintenance.defragment(pb::DefragmentRequest {})).await {
            client.heard(&status);
        }
    }
    // Other workloads keep keys that the operator does not delete, and raise alarms for members that do not exist.
    let is_tight = client.has_a_nearly_full_member();
    for pb::AlarmMember { member_id, alarm } in
        no_space.into_iter().filter(|it| is_as_for_etcd || is_tight || ACCUSED.contains(&it.member_id))
    {
        client.alarm(pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm }).await;
    }
    true
}
