//! The workload `alarms`: clients raise NOSPACE alarms, list them and take them back. Their other calls are puts, which
//! must fail while an alarm stands. The checker `alarms` judges the calls.
//!
//! The alarms name members that do not exist ([`ACCUSED`]), because a real member may raise and take back its own alarm
//! by itself. At the end each client takes back all of these alarms, whichever client raised them. It repeats this
//! until none of its own requests to raise an alarm can still be in flight. Otherwise the healed cluster would refuse
//! all writes.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_sim_oracle::history::Outcome;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::rng::Rng;
use quorate_types::Error;

use super::{SimClient, Workload};

/// The member ids in the alarms of this workload. No member has them.
pub const ACCUSED: [u64; 2] = [0xa1a1, 0xa1a2];

/// The pause between two rounds of taking the alarms back, after the faults have ended.
const AGAIN: Duration = Duration::from_millis(500);

/// Chooses at random between raising alarms, listing them, and puts. The fields are percentages of the actions; the
/// rest are puts.
pub struct Alarms {
    raises: u64,
    asks: u64,
    /// Odds, in percent, that a client takes all alarms back after a put was refused for lack of space.
    takes_back: u64,
}

impl Workload for Alarms {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self { raises: rng.between(1, 6), asks: rng.between(5, 30), takes_back: rng.between(20, 80) }
    }

    async fn run(&self, client: &mut SimClient) {
        // Until this time, a request to raise an alarm whose outcome is unknown may still take effect.
        let mut unsure_until = SimTime::default();
        while client.goes_on() {
            self.step(client, &mut unsure_until).await;
            client.think().await;
        }
        while !take_all_back(client).await || clock::now() < unsure_until {
            clock::sleep(AGAIN).await;
        }
    }
}

impl Alarms {
    async fn step(&self, client: &mut SimClient, unsure_until: &mut SimTime) {
        let drawn = client.rng.below(100);
        if drawn < self.raises {
            let accused = *client.rng.pick(&ACCUSED);
            if client.alarm(request(AlarmAction::Activate, accused)).await == Outcome::Unknown {
                *unsure_until = clock::now().plus_nanos(client.proposals_live().as_nanos() as u64);
            }
        } else if drawn < self.raises + self.asks {
            client.alarm(pb::AlarmRequest::default()).await;
        } else {
            let key = client.key();
            let was_refused = !matches!(client.put(key).await, Outcome::Served(_));
            let has_no_space = was_refused && client.last_error == Error::NoSpace.message();
            if has_no_space && client.rng.percent(self.takes_back) {
                take_all_back(client).await;
            }
        }
    }
}

fn request(action: AlarmAction, member_id: u64) -> pb::AlarmRequest {
    pb::AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() }
}

/// Takes back the alarms of this workload. True if every call was served.
async fn take_all_back(client: &mut SimClient) -> bool {
    let mut all = true;
    for accused in ACCUSED {
        all &= matches!(client.alarm(request(AlarmAction::Deactivate, accused)).await, Outcome::Served(_));
    }
    all
}
