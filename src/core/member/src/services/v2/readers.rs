//! Makes sure that all members can apply entries about v2 keys.
//!
//! Members of etcd 3.6 and later skip such an entry (the transport wraps it for them). So no such entry may enter the log
//! while there is a member that is not known to apply them.
//!
//! To find out, this member asks for the other member's report (`peers::report`). Members that have responded are
//! written into the replicated state after the next write. So each member is asked only once, and the death of a known
//! member does not stop writes. A member that has not started yet does stop writes, because it could be an etcd.
//!
//! A member keeps its id when it is converted to etcd. So a member whose streams an etcd has dialed stops writes, too.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::etcdserverpb::Request;
use quorate_raft::transport::Transport;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, mark, sync, tunable};
use quorate_store::v2::{self, ErrorCode, READERS_PATH};
use quorate_store::{Member as StoredMember, StoreReader};
use quorate_types::MemberId;

use crate::calls::proposer::Proposer;
use crate::peers::report::{self, Question};

/// After a failed question, requests get the same error for this long.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Knows which members can read entries about v2 keys.
pub struct V2Readers {
    rt: Rt,
    own: MemberId,
    reader: StoreReader,
    transport: Arc<Transport>,
    /// How long another member may take to respond.
    limit: Duration,
    /// Members that have responded since this member started.
    known: Mutex<BTreeSet<MemberId>>,
    /// The last error, and when it was found. Locked while members are asked, so that requests do not ask one by one.
    refusal: sync::Mutex<Option<(MonoTime, v2::Error)>>,
    /// True while a request that writes the known members into the replicated state is under way.
    is_remembering: AtomicBool,
}

impl V2Readers {
    /// Makes the check. At first it knows only the members that the replicated state lists as readers.
    pub fn new(rt: Rt, own: MemberId, reader: StoreReader, transport: Arc<Transport>, limit: Duration) -> Self {
        let (known, refusal) = (Mutex::default(), sync::Mutex::default());
        Self { rt, own, reader, transport, limit, known, refusal, is_remembering: AtomicBool::new(false) }
    }

    /// Returns an error unless all members can read entries about v2 keys. Asks those that are not known yet.
    ///
    /// # Errors
    /// The error's `cause` names the member.
    pub async fn check(&self) -> Result<(), v2::Error> {
        if let Some((id, version)) = self.transport.etcd_member() {
            return Err(refused(&format!("member {id} is an etcd {version} without v2")));
        }
        if self.unknown().is_empty() {
            return Ok(());
        }
        let mut refusal = self.refusal.lock().await;
        let unknown = self.unknown();
        if unknown.is_empty() {
            return Ok(());
        }
        if let Some((at, error)) = &*refusal
            && self.rt.mono_now() < *at + tunable!("v2-ask-delay", ASKED_AGAIN_AFTER, ms = 100..=2_000)
        {
            return Err(error.clone());
        }
        let mut problem = None;
        let responses = join_all(unknown.iter().map(async |member| (member.id, self.ask(member).await))).await;
        for (id, response) in responses {
            match response {
                Ok(()) => drop(self.known.lock().unwrap_or_else(PoisonError::into_inner).insert(id)),
                Err(what) => problem = Some(format!("member {id} {what}")),
            }
        }
        *refusal = problem.map(|problem| (self.rt.mono_now(), refused(&problem)));
        refusal.as_ref().map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    /// The members that are not known to read entries about v2 keys.
    fn unknown(&self) -> Vec<StoredMember> {
        let mut members = self.reader.v2_unproven(self.own);
        if !members.is_empty() {
            let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            members.retain(|member| !known.contains(&member.id));
        }
        members
    }

    /// Asks a member. The error says what is wrong with it.
    async fn ask(&self, member: &StoredMember) -> Result<(), String> {
        match report::ask(&self.rt, &member.peer_urls, &Question::Release, self.limit).await {
            Some(report) if report.reads_v2 => Ok(()),
            Some(report) => {
                Err(format!("is an etcd {} without v2", report.release.as_deref().unwrap_or("of an unknown version")))
            }
            None => Err("does not respond, and might be an etcd 3.6 or later without v2".to_owned()),
        }
    }

    /// Writes the known members into the replicated state, unless they are there already. Called after a write, because
    /// the state has a place for them only then. Does not wait.
    pub(crate) fn remember(self: &Arc<Self>, proposer: &Arc<Proposer>) {
        if self.reader.v2_unproven(self.own).is_empty() {
            return;
        }
        // The list is read before the check, so that a member that is added meanwhile does not get into it.
        let ids: Vec<String> = self.reader.view().members().iter().map(|member| member.id.to_string()).collect();
        if !self.unknown().is_empty() || self.is_remembering.swap(true, Ordering::Relaxed) {
            return;
        }
        let request = Request {
            method: "PUT".to_owned(),
            path: READERS_PATH.to_owned(),
            val: ids.join(","),
            ..Request::default()
        };
        let (readers, proposer) = (Arc::clone(self), Arc::clone(proposer));
        self.rt.spawn(Box::pin(async move {
            if let Err(error) = proposer.propose_v2(request).await {
                // The next write tries again.
                tracing::debug!(%error, "could not note which members can read v2 keys");
            }
            readers.is_remembering.store(false, Ordering::Relaxed);
        }));
    }
}

fn refused(problem: &str) -> v2::Error {
    mark!("v2_request_refused_for_a_member");
    let cause = format!("etcdserver: v2 keys need members that can read them: {problem}");
    v2::Error { code: ErrorCode::RaftInternal, cause, index: 0 }
}
