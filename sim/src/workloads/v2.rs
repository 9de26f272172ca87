//! The workload `v2`: clients use files and directories as clients of etcd 2 do. The checker `v2` judges the calls.
//!
//! They write with and without comparisons, let keys expire and renew them, read through the log and from a member's
//! own state, and watch: once or as a stream, from an index that they know, and sometimes without reading for a while.
//! The clients skip HTTP, and call the member's v2 functions that its HTTP API uses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_member::{Member, V2Error};
use quorate_proto::etcdserverpb::Request;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, clock::timeout};
use quorate_sim_oracle::history::Outcome;
use quorate_sim_oracle::history::v2::{V2Request, V2Response, V2Told};
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::lock;
use quorate_sim_world::net::{MachineId, SimNet};
use quorate_sim_world::rng::Rng;
use quorate_store::v2::Event;
use tonic::Status;

use super::{SimClient, Workload};
use crate::cluster::MemberMachine;

/// The name of the workload.
pub const NAME: &str = "v2";

/// The most names in a directory, beside as many hidden ones.
const NAMES_MAX: u64 = 4;

/// The pause of a slow watcher before it reads each event.
const SLOW: Duration = Duration::from_secs(3);

/// Uses v2 keys. The fields are percentages of the calls; the rest are writes.
pub struct V2 {
    quorum_reads: u64,
    local_reads: u64,
    watches: u64,
    /// Odds, in percent, that a written key expires.
    expires: u64,
    ttl_max_secs: u64,
    /// The number of names in each directory.
    names: u64,
}

impl V2 {
    /// Draws a key: in the root or in a directory, and sometimes hidden.
    fn path(&self, rng: &mut Rng) -> String {
        let levels = rng.between(1, 3);
        let name = |rng: &mut Rng| {
            let prefix = if rng.percent(10) { "_" } else { "" };
            format!("{prefix}n{}", rng.below(self.names))
        };
        (0..levels).fold("/1".to_owned(), |path, _| format!("{path}/{}", name(rng)))
    }

    fn write(&self, client: &mut SimClient, last: &Option<Event>) -> V2Request {
        let mark = client.mark();
        let val = String::from_utf8_lossy(&client.value(&mark, 0)).into_owned();
        let rng = &mut client.rng;
        let path = self.path(rng);
        let mut request = Request { method: "PUT".to_owned(), path, val, ..Request::default() };
        let known = last.as_ref().filter(|_| rng.percent(80)).map(|event| &event.node);
        match rng.below(10) {
            0 => request.method = "POST".to_owned(),
            1 => request.prev_exist = Some(rng.percent(50)),
            2 | 3 => {
                if let Some(node) = known {
                    request.path.clone_from(&node.key);
                    // Another client seldom changes the key in time, so some comparisons are made to fail.
                    request.prev_index = node.modified_index.saturating_sub(u64::from(rng.percent(20)));
                    request.prev_value = node.value.clone().filter(|_| rng.percent(50)).unwrap_or_default();
                    request.prev_value.extend(rng.percent(20).then_some('x'));
                }
                if rng.percent(30) {
                    request.method = "DELETE".to_owned();
                }
            }
            4 => {
                request.method = "DELETE".to_owned();
                (request.recursive, request.dir) = (rng.percent(60), rng.percent(50));
            }
            5 => (request.dir, request.val) = (true, String::new()),
            6 => {
                (request.refresh, request.prev_exist, request.val) = (Some(true), Some(true), String::new());
                if let Some(node) = known {
                    request.path.clone_from(&node.key);
                }
            }
            _ => {}
        }
        let expires = request.refresh.is_some() || request.method != "DELETE" && rng.percent(self.expires);
        let ttl_secs = expires.then(|| rng.between(1, self.ttl_max_secs));
        V2Request::Do { request, ttl_secs }
    }
}

impl Workload for V2 {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            quorum_reads: rng.between(10, 30),
            local_reads: rng.between(5, 20),
            watches: rng.between(3, 15),
            expires: *rng.pick(&[0, 20, 60]),
            ttl_max_secs: rng.between(1, 12),
            names: rng.between(1, NAMES_MAX),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        let (mut last, mut seen) = (None, 0);
        while client.goes_on() {
            let drawn = client.rng.below(100);
            let path = self.path(&mut client.rng);
            let is_recursive = client.rng.percent(50);
            let patience = client.options.timeout;
            let response = if drawn < self.quorum_reads {
                let request =
                    Request { method: "QGET".to_owned(), path, recursive: is_recursive, ..Request::default() };
                client.v2(V2Request::Do { request, ttl_secs: None }, patience).await
            } else if drawn < self.quorum_reads + self.local_reads {
                client.v2(V2Request::Get { path, is_recursive }, patience).await
            } else if drawn < self.quorum_reads + self.local_reads + self.watches {
                let since = if client.rng.percent(60) { seen + 1 } else { 0 };
                let watches_all = client.rng.percent(30);
                let (path, is_recursive) = if watches_all { ("/1".to_owned(), true) } else { (path, is_recursive) };
                let is_stream = client.rng.percent(50);
                let watching = Duration::from_millis(client.rng.between(200, 8000));
                client.v2(V2Request::Watch { path, is_recursive, is_stream, since }, watching).await
            } else {
                let write = self.write(client, &last);
                client.v2(write, patience).await
            };
            if let Outcome::Served(V2Response { told: V2Told::Event(event), .. }) = response {
                seen = event.index;
                last = Some(*event);
            }
            client.think().await;
        }
    }
}

/// Deletes all keys of the workload, name by name, because the root cannot be deleted.
pub(super) async fn delete_all(client: &mut SimClient) {
    for path in (0..NAMES_MAX).flat_map(|name| [format!("/1/n{name}"), format!("/1/_n{name}")]) {
        let request = Request { method: "DELETE".to_owned(), path, recursive: true, ..Request::default() };
        client.v2(V2Request::Do { request, ttl_secs: None }, client.options.timeout).await;
    }
}

/// Calls the member on the machine `to`. `limit` is the time for which a watch goes on.
pub(super) async fn call(
    net: &Arc<SimNet>,
    from: MachineId,
    to: &Arc<MemberMachine>,
    request: V2Request,
    limit: Duration,
    reads_slowly: bool,
) -> Result<V2Response, Status> {
    let broken = || Status::unavailable("the connection broke");
    if !net.travel(from, to.machine).await {
        return Err(broken());
    }
    let (Some(server), Some(member)) = (to.server(), to.member()) else { return Err(broken()) };
    let process = (to.machine, server.process);
    let told = if let V2Request::Watch { .. } = &request {
        let events = Arc::new(Mutex::new((None, Vec::new(), false)));
        let (rt, watched) = (server.rt.clone(), Arc::clone(&events));
        server.rt.spawn(Box::pin(async move { watch(&rt, &member, request, limit, reads_slowly, &watched).await }));
        clock::sleep(limit).await;
        let (index, events, has_ended) = lock(&events).clone();
        match index {
            Some(Ok(index)) => V2Told::Watched { index, events, has_ended },
            Some(Err(error)) => V2Told::Refused(error),
            None => return Err(broken()),
        }
    } else {
        let (reply, response) = oneshot::channel();
        let rt = server.rt.clone();
        server.rt.spawn(Box::pin(async move {
            // The client may have given up already.
            let _ = reply.send(handle(&rt, &member, request).await);
        }));
        response.await.map_err(|_died| broken())??
    };
    if net.travel(to.machine, from).await { Ok(V2Response { process, told }) } else { Err(broken()) }
}

async fn handle(rt: &Rt, member: &Member, request: V2Request) -> Result<V2Told, Status> {
    let response = match request {
        V2Request::Do { mut request, ttl_secs } => {
            if let Some(ttl_secs) = ttl_secs {
                request.expiration =
                    rt.wall_now().unix_nanos().cast_signed() + (ttl_secs * 1_000_000_000).cast_signed();
            }
            member.v2_do(request).await
        }
        V2Request::Get { path, is_recursive } => member.v2_get(&path, is_recursive, true).map_err(V2Error::Store),
        V2Request::Watch { .. } => unreachable!("watches are handled apart"),
    };
    match response {
        Ok(event) => Ok(V2Told::Event(Box::new(event))),
        Err(V2Error::Store(error)) => Ok(V2Told::Refused(error)),
        Err(V2Error::Server(error)) => Err(Status::unavailable(error.to_string())),
    }
}

/// The progress of a watch: its start index (or its error), its events, and whether the member has ended it.
type WatchProgress = (Option<Result<u64, quorate_store::v2::Error>>, Vec<(SimTime, Event)>, bool);

/// Watches for the time `limit`. Each event goes to `watched` at once, so that it is not lost if the member dies.
async fn watch(
    rt: &Rt,
    member: &Member,
    request: V2Request,
    limit: Duration,
    reads_slowly: bool,
    watched: &Mutex<WatchProgress>,
) {
    let V2Request::Watch { path, is_recursive, is_stream, since } = request else { unreachable!("a watch") };
    let mut watcher = match member.v2_watch(&path, is_recursive, is_stream, since) {
        Ok(watcher) => watcher,
        Err(error) => return lock(watched).0 = Some(Err(error)),
    };
    lock(watched).0 = Some(Ok(watcher.index()));
    let reading = async {
        loop {
            if reads_slowly {
                rt.sleep(SLOW).await;
            }
            match watcher.next().await {
                Some(event) => lock(watched).1.push((clock::now(), event)),
                None => return lock(watched).2 = true,
            }
        }
    };
    let _ = timeout(&**rt, limit, reading).await;
}
