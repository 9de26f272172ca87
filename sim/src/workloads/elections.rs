//! The workload `elections`: clients campaign with a lease, proclaim new values as leaders, and resign or let the lease
//! end. Others ask for the leader or observe the election. The checker `elections` judges the calls.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_sim_oracle::history::Outcome;
use quorate_sim_oracle::history::election::{ElectionRequest, ElectionResponse};
use quorate_sim_oracle::history::lease::LeaseRequest;
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload};

/// Campaigns in elections, asks for their leaders and observes them.
pub struct Elections {
    /// The number of elections.
    names: u64,
    /// The longest TTL that a client asks for, in seconds.
    ttl_max_secs: u64,
    /// The longest time that a client campaigns or observes, in milliseconds.
    patience_max_ms: u64,
    /// The highest number of values that a leader proclaims in one tenure.
    values_max: u64,
    /// Odds, in percent, that a client spends a turn observing.
    observes: u64,
    /// Odds, in percent, that a leader neither renews its lease nor resigns.
    forgets: u64,
}

impl Workload for Elections {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            names: rng.between(1, 2),
            ttl_max_secs: rng.between(1, 10),
            patience_max_ms: rng.between(500, 10_000),
            values_max: rng.between(1, 8),
            observes: rng.between(10, 60),
            forgets: rng.below(25),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut lease = None;
        while client.goes_on() {
            let name = Bytes::from(format!("post{}", client.rng.below(self.names)));
            if client.rng.percent(self.observes) {
                self.observe(client, name).await;
            } else if client.rng.percent(20) {
                poll(client, name).await;
            } else {
                lease = self.run_for(client, name, lease).await;
            }
            client.think().await;
        }
    }
}

impl Elections {
    /// Campaigns once, and proclaims values if the campaign is won. Returns the lease if it may still be alive.
    async fn run_for(&self, client: &mut SimClient, name: Bytes, lease: Option<i64>) -> Option<i64> {
        let lease = match lease {
            Some(lease) => lease,
            None => client.grant(self.ttl_max_secs).await?,
        };
        let patience = self.patience(client);
        let mark = client.mark();
        let value = client.value(&mark, 0);
        let campaign = ElectionRequest::Campaign(CampaignRequest { name: name.clone(), lease, value });
        let won = client.elect(campaign, patience).await;
        let Outcome::Served(ElectionResponse::Campaign(won)) = won else {
            let has_lost_it = client.last_error.contains("lease not found");
            return (!has_lost_it && client.rng.percent(70)).then_some(lease);
        };
        let leader = won.leader.unwrap_or_default();
        let forgets = client.rng.percent(self.forgets);
        for part in 1..=client.rng.between(1, self.values_max) {
            let value = client.value(&mark, part);
            // An earlier tenure with the same lease had the same key, and a lower revision.
            let rev = leader.rev - i64::from(client.rng.percent(10));
            proclaim(client, &LeaderKey { rev, ..leader.clone() }, value).await;
            if client.rng.percent(20) {
                let name = name.clone();
                client.elect(ElectionRequest::Leader(LeaderRequest { name }), client.options.timeout).await;
            }
            if !forgets && client.rng.percent(50) {
                client.lease(LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id: lease })).await;
            }
            client.think().await;
        }
        if forgets {
            return None;
        }
        client.elect(ElectionRequest::Resign(ResignRequest { leader: Some(leader) }), client.options.timeout).await;
        Some(lease)
    }

    /// Observes the election `name` for a while, and records the member's responses.
    async fn observe(&self, client: &mut SimClient, name: Bytes) {
        let Some(connection) = client.connection().await else { return };
        let patience = self.patience(client);
        let mut elections = ElectionClient::with_origin(connection.clone(), connection.origin());
        let observation = client.recorder.begin_observation(client.number, name.clone());
        let recorder = client.recorder.clone();
        let listening = async move {
            let Ok(responses) = elections.observe(LeaderRequest { name }).await else { return };
            let mut responses = responses.into_inner();
            while let Ok(Some(told)) = responses.message().await {
                recorder.observed(observation, told);
            }
        };
        // The observation ends with the member's process, or after the time `patience`.
        clock::within(patience, listening).await;
    }

    fn patience(&self, client: &mut SimClient) -> Duration {
        Duration::from_millis(client.rng.between(100, self.patience_max_ms))
    }
}

/// Asks for the leader many times. Other turns take seconds, so single calls would seldom meet a member that lags.
async fn poll(client: &mut SimClient, name: Bytes) {
    for _ in 0..client.rng.between(1, 40) {
        if !client.goes_on() {
            return;
        }
        client.elect(ElectionRequest::Leader(LeaderRequest { name: name.clone() }), client.options.timeout).await;
        client.think().await;
    }
}

async fn proclaim(client: &mut SimClient, leader: &LeaderKey, value: Bytes) {
    let request = ProclaimRequest { leader: Some(leader.clone()), value };
    client.elect(ElectionRequest::Proclaim(request), client.options.timeout).await;
}
