//! Asks the leader about leases, at its peer port. Only the leader counts their time.
//!
//! `POST /leases` renews leases (`renewals`), and `POST /leases/internal` tells the time that it has left. During an election no
//! leader is known. Then, and when the leader does not respond, the question is asked again until the request times out.
//!
//! Source: etcd `server/lease/leasehttp/http.go`, `server/etcdserver/v3_server.go`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use prost::Message as _;
use quorate_proto::etcdserverpb::LeaseTimeToLiveRequest;
use quorate_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use quorate_runtime::{Rt, clock, mark, select, tunable};
use quorate_store::StoreReader;
use quorate_types::{Error, LeaseId, MemberId};

use super::TimeToLive;
use super::connections::{LeaderConnections, Turn};
use super::renewals::Renewals;
use crate::config::MemberConfig;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// Pause before the leader is looked for again.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The path at which the leader tells the time that a lease has left.
const TIME_TO_LIVE: &str = "/leases/internal";

/// The leader's refusals on its peer port. Members of every version, also of etcd, use the same texts.
pub struct LeaseRefusal;

impl LeaseRefusal {
    /// There is no such lease (status 404).
    pub const NOT_FOUND: &'static str = "lease not found";
    /// The leader has not applied everything that was committed within [`LeaseRefusal::LIMIT`] (status 408).
    pub const BEHIND: &'static str = "waiting for node to catch up its applied index has timed out";
    /// The time that the leader has to apply what was committed.
    pub const LIMIT: Duration = Duration::from_secs(1);
}

/// Asks the leader about leases.
pub struct LeaderClient {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub stopping: Arc<StopSignal>,
    pub connections: LeaderConnections,
    pub renewals: Mutex<Renewals>,
}

impl LeaderClient {
    /// Runs `here` if this member leads, and otherwise `there`, which asks the leader.
    ///
    /// `there` gets only a part of the request's time: enough to connect, and for the leader to ask its quorum. So if the
    /// leader is dead, there is time left to ask the next one.
    pub(super) async fn at_leader<T, Here, There>(
        &self,
        mut here: impl FnMut() -> Here,
        mut there: impl FnMut(Duration) -> There,
    ) -> Result<T, Error>
    where
        Here: Future<Output = Result<T, Error>>,
        There: Future<Output = Option<Result<T, Error>>>,
    {
        let rt = &self.rt;
        let deadline = rt.mono_now() + self.config.request_timeout();
        let mut was_deposed = false;
        loop {
            if self.stopping.is_asked() {
                return Err(Error::Stopped);
            }
            let leads_in = self.status.leads_in();
            if leads_in.is_some() {
                match here().await {
                    // This member was deposed meanwhile, so the new leader is asked next.
                    Err(Error::NotPrimary) if self.status.leads_in() != leads_in => was_deposed = true,
                    response => return response,
                }
            } else {
                let left = deadline.max(rt.mono_now()) - rt.mono_now();
                select! {
                    biased;
                    response = there(left.min(self.config.peer_dial_timeout() + self.config.election_timeout())) => if let Some(response) = response {
                        return response;
                    },
                    () = self.leader_is_replaced(self.status.leader()) => continue,
                }
            }
            if rt.mono_now() >= deadline {
                return Err(match self.status.leader() {
                    _ if was_deposed => Error::NotPrimary,
                    // No leader was known; or the leader did not respond.
                    None => Error::NoLeader,
                    Some(_) => Error::Timeout,
                });
            }
            rt.sleep(tunable!("lease-forward-retry-delay", RETRY_AFTER, ms = 5..=200)).await;
        }
    }

    /// Completes when a member other than `asked` leads.
    async fn leader_is_replaced(&self, asked: Option<MemberId>) {
        loop {
            self.rt.sleep(tunable!("lease-forward-retry-delay", RETRY_AFTER, ms = 5..=200)).await;
            if self.config.fast_failover && self.status.leader().is_some_and(|leader| Some(leader) != asked) {
                return;
            }
        }
    }

    /// Asks the leader for the time that a lease has left, and for its keys if `keys` is true. `None` if there was no
    /// usable response: then another try may help.
    pub(super) async fn ask_time_to_live(
        &self,
        id: LeaseId,
        keys: bool,
        limit: Duration,
    ) -> Option<Result<TimeToLive, Error>> {
        let question =
            LeaseInternalRequest { lease_time_to_live_request: Some(LeaseTimeToLiveRequest { id: id.0, keys }) };
        let asking = async {
            let turn = self.connections.turn().await;
            self.ask_leader(&turn, self.status.leader()?, TIME_TO_LIVE, question.encode_to_vec().into()).await
        };
        let response = clock::timeout(&*self.rt, limit, Box::pin(asking)).await.ok()??;
        let left = response.map(|body| {
            let response = LeaseInternalResponse::decode(body).ok()?.lease_time_to_live_response?;
            Some(TimeToLive { granted_secs: response.granted_ttl, left_secs: response.ttl.max(0), keys: response.keys })
        });
        left.transpose()
    }

    /// Sends a question to the leader. Returns `None` if the leader neither responds to the question nor reports that
    /// the lease does not exist. Then another try may help.
    pub(super) async fn ask_leader(
        &self,
        turn: &Turn<'_>,
        leader: MemberId,
        path: &'static str,
        question: Bytes,
    ) -> Option<Result<Bytes, Error>> {
        let urls = self.reader.view().members().iter().find(|member| member.id == leader)?.peer_urls.clone();
        for url in &urls {
            let dial_limit = self.config.peer_dial_timeout();
            let asked = self.connections.ask(&self.rt, turn, (url, path), question.clone(), dial_limit);
            match asked.await {
                Ok((StatusCode::OK, body)) => {
                    mark!("leader_asked_about_a_lease");
                    return Some(Ok(body));
                }
                Ok((StatusCode::NOT_FOUND, body)) if says(&body, LeaseRefusal::NOT_FOUND) => {
                    return Some(Err(Error::LeaseNotFound));
                }
                Ok((status, body)) => tracing::debug!(
                    address = url,
                    status = status.as_u16(),
                    answer = %String::from_utf8_lossy(&body).trim(),
                    "the leader did not answer about a lease; trying again"
                ),
                Err(error) => {
                    tracing::debug!(address = url, error = %error, "the leader cannot be asked about a lease; trying again")
                }
            }
        }
        None
    }
}

fn says(body: &[u8], text: &str) -> bool {
    body.trim_ascii() == text.as_bytes()
}
