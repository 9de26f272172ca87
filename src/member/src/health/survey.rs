//! Asks the other voters how fit they are to lead, while this leader has a trouble. The question is that for their room
//! (`disk_room::others`), whose answer has a second header.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{HeaderMap, HeaderName, HeaderValue};
use quorate_runtime::select;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

use super::Fitness;
use crate::maintenance::disk_room::others::{self, NO_ROOM, ROOM_HEADER};
use crate::parts::{Core, MemberParts};

/// The header in which a member tells its worst recent lag in milliseconds, or anything else if it is unfit.
pub const LAG_HEADER: HeaderName = HeaderName::from_static("x-quorate-lag-ms");

/// The value of [`LAG_HEADER`] for a member's own fitness.
pub fn header_of(fitness: Fitness) -> HeaderValue {
    match fitness {
        Fitness::Unfit => HeaderValue::from_static("unfit"),
        Fitness::Lags(lag) => u32::try_from(lag.as_millis()).unwrap_or(u32::MAX).into(),
    }
}

/// etcd tells no lag, and is taken to have `unknown_lag`.
fn fitness_in(headers: &HeaderMap, unknown_lag: Duration) -> Fitness {
    if headers.get(ROOM_HEADER).is_some_and(|room| room == NO_ROOM) {
        return Fitness::Unfit;
    }
    let Some(told) = headers.get(LAG_HEADER) else { return Fitness::Lags(unknown_lag) };
    let lag_ms = told.to_str().ok().and_then(|text| text.parse::<u32>().ok());
    lag_ms.map_or(Fitness::Unfit, |ms| Fitness::Lags(Duration::from_millis(ms.into())))
}

/// Runs until the member stops.
pub async fn run(parts: Arc<MemberParts>) {
    let core = &parts.core;
    let surveys = async {
        // Each voter has its own question, so that a silent one does not delay the next question to the others.
        let (mut questions, mut asked) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            select! {
                biased;
                Some(id) = questions.next() => asked.retain(|other| *other != id),
                () = core.status.health.wants_survey.notified() => {
                    let members = core.reader.view().members().to_vec();
                    let voters = members.into_iter().filter(|member| !member.is_learner && member.id != core.own);
                    questions.extend(voters.filter(|voter| asked.insert(voter.id)).map(|voter| ask(core, voter)));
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

/// Notes what `voter` answers, and returns its id.
async fn ask(core: &Core, voter: StoredMember) -> MemberId {
    let (asked_at, election) = (core.rt.mono_now(), core.config.election_timeout());
    let without = core.status.health.findings().stuck.clone();
    let answer = others::headers_of(&core.rt, &voter, &without, core.config.peer_dial_timeout() + election).await;
    let mut findings = core.status.health.findings();
    match answer.as_ref().is_some_and(others::tells_of_a_majority) {
        true => findings.with_majority.insert(voter.id),
        false => findings.with_majority.remove(&voter.id),
    };
    match answer {
        Some(headers) => findings.peers.insert(voter.id, (asked_at, fitness_in(&headers, election))),
        None => findings.peers.remove(&voter.id),
    };
    voter.id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_as_fit_as_its_headers_say() {
        let unknown = Duration::from_secs(1);
        let read = |headers: Vec<_>| fitness_in(&HeaderMap::from_iter(headers), unknown);
        let quick = Fitness::Lags(Duration::from_millis(200));
        for fitness in [Fitness::Unfit, quick] {
            assert_eq!(read(vec![(LAG_HEADER, header_of(fitness))]), fitness);
        }
        assert_eq!(read(Vec::new()), Fitness::Lags(unknown));
        let short = (ROOM_HEADER, HeaderValue::from_static(NO_ROOM));
        assert_eq!(read(vec![short, (LAG_HEADER, header_of(quick))]), Fitness::Unfit);
    }
}
