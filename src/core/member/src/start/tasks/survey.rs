//! Collects the reports of the other voters (`peers::report`), while this member is behind or leads with a trouble.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_runtime::select;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

use crate::peers::report::{self, Question, Reply};
use crate::services::parts::MemberParts;
use crate::shared::Core;
use crate::status::health::Fitness;

/// Where a voter is asked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Port {
    Peers,
    /// A firewall or an expired certificate may shut only the peer port.
    Clients,
}

/// Runs until the member stops.
pub async fn run(parts: Arc<MemberParts>) {
    let core = &parts.core;
    let surveys = async {
        // Each voter has its own question, so that a silent one does not delay the next question to the others.
        let (mut questions, mut asked, mut silent) = (FuturesUnordered::new(), BTreeSet::new(), BTreeSet::new());
        loop {
            select! {
                biased;
                Some((id, port, has_responded)) = questions.next() => {
                    asked.remove(&(id, port));
                    if port == Port::Peers && has_responded {
                        silent.remove(&id);
                    }
                }
                () = core.status.health.wants_survey.notified() => {
                    let members = core.reader.view().members().to_vec();
                    for voter in members.iter().filter(|member| !member.is_learner && member.id != core.own) {
                        let is_cut_off = !silent.insert(voter.id) && core.status.leader().is_none();
                        let ports = [Port::Peers].into_iter().chain(is_cut_off.then_some(Port::Clients));
                        let unasked = ports.filter(|port| asked.insert((voter.id, *port)));
                        questions.extend(unasked.map(|port| ask(core, voter.clone(), port)));
                    }
                }
            }
        }
    };
    select! {
        biased;
        () = core.stopping.asked() => {}
        () = Box::pin(surveys) => {}
    }
}

/// Notes the response of `voter`. The flag is false if it does not respond.
async fn ask(core: &Core, voter: StoredMember, port: Port) -> (MemberId, Port, bool) {
    let (asked_at, election) = (core.rt.mono_now(), core.config.election_timeout());
    let question = Question::State { without: core.status.health.findings().stuck.clone() };
    let urls = if port == Port::Peers { &voter.peer_urls } else { &voter.client_urls };
    let report = report::ask(&core.rt, urls, &question, core.config.peer_dial_timeout() + election).await;
    let mut findings = core.status.health.findings();
    // A client URL may lead to any server, for example if it names `localhost`.
    if let Some(told) = report.as_ref().and_then(|it| it.age).filter(|told| told.cluster == core.cluster_id) {
        findings.note_current_peer(asked_at, told.age);
        findings.compacted_at_peers = told.compacted;
    }
    if port == Port::Peers {
        match report.as_ref().is_some_and(|report| report.reply == Reply::Majority) {
            true => findings.with_majority.insert(voter.id),
            false => findings.with_majority.remove(&voter.id),
        };
        match &report {
            Some(report) if report.reply == Reply::NoRoom => {
                findings.peers.insert(voter.id, (asked_at, Fitness::Unfit))
            }
            // etcd tells no lag.
            Some(report) => {
                findings.peers.insert(voter.id, (asked_at, report.fitness.unwrap_or(Fitness::Lags(election))))
            }
            None => findings.peers.remove(&voter.id),
        };
    }
    (voter.id, port, report.is_some())
}
