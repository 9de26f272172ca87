//! The troubles of the test `failover`, each with what it may cost.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use quorate_http_server::Method;
use quorate_member::MemberConfig;
use quorate_runtime::Rt;
use quorate_sim_world::World;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::net::{MachineId, member_ip};
use quorate_sim_world::rng::{Latency, Rng};
use serde_json::json;
use tonic::Code;

use crate::actions::Action;
use crate::cluster::Cluster;
use crate::scripted::verdict::{Refusal, Verdict, wait};
use crate::scripted::wire::{Tester, base64};

/// A steady cluster, with the two members that a trouble may strike.
pub struct Scene {
    pub world: Arc<World>,
    pub cluster: Arc<Cluster>,
    /// The machine of the clients.
    pub rt: Rt,
    pub leader: MachineId,
    pub follower: MachineId,
    /// Calls that begin earlier may take any time.
    pub counts_from: Cell<SimTime>,
}

pub struct Trouble {
    pub name: &'static str,
    /// Changes the world and the members' settings before they start.
    pub prepare: fn(&World, &mut MemberConfig),
    pub strike: for<'a> fn(&'a Scene, &'a mut Rng) -> LocalBoxFuture<'a, Verdict>,
    /// Which of the leader and the chosen follower must go on serving. All other members must.
    pub spares: fn(MachineId, MachineId) -> Vec<MachineId>,
    /// The longest wait of their clients. `None` if the trouble may lose any call, so that there are no clients.
    pub outage_ms: Option<RangeInclusive<u128>>,
    /// The reason that the winner of the only election logs. `None` if there must be no election.
    pub election: Option<&'static str>,
}

/// Longer than Raft's own timer ever waits.
const LONG_MS: u64 = 2500;

pub const LOST_LEADER: Trouble = Trouble {
    name: "the leader is killed",
    prepare: |_, _| {},
    strike: |scene, _| Box::pin(scene.for_a_while(Action::Kill(scene.leader), LONG_MS, Action::Start(scene.leader))),
    spares: |_, follower| vec![follower],
    outage_ms: Some(0..=250),
    election: Some("the leader's process ended"),
};

pub const SILENT_LEADER: Trouble = Trouble {
    name: "the leader freezes",
    strike: |scene, _| Box::pin(scene.pause(scene.leader, LONG_MS)),
    outage_ms: Some(0..=700),
    election: Some("the leader was silent"),
    ..LOST_LEADER
};

const LOST_FOLLOWER: Trouble = Trouble {
    name: "a follower is killed",
    strike: |scene, _| {
        Box::pin(scene.for_a_while(Action::Kill(scene.follower), LONG_MS, Action::Start(scene.follower)))
    },
    spares: |leader, _| vec![leader],
    election: None,
    ..LOST_LEADER
};

const HICCUP: Trouble = Trouble {
    name: "the leader pauses for up to 300 ms",
    strike: |scene, rng| Box::pin(scene.pause(scene.leader, rng.between(50, 300))),
    spares: |leader, follower| vec![leader, follower],
    outage_ms: Some(0..=450),
    ..LOST_FOLLOWER
};

pub const ALL: &[Trouble] = &[
    LOST_LEADER,
    Trouble {
        name: "the leader is killed, round trips of 100 ms",
        prepare: |world, _| {
            world.net.tune(|knobs| (knobs.latency.base_ns, knobs.latency.spread_ns) = (45_000_000, 10_000_000))
        },
        outage_ms: Some(0..=1500),
        ..LOST_LEADER
    },
    SILENT_LEADER,
    Trouble {
        name: "the leader loses its power",
        strike: |scene, _| {
            Box::pin(scene.for_a_while(Action::Crash(scene.leader), LONG_MS, Action::Start(scene.leader)))
        },
        ..SILENT_LEADER
    },
    Trouble {
        name: "the leader is cut off",
        strike: |scene, _| Box::pin(scene.cut_off(scene.leader)),
        ..SILENT_LEADER
    },
    Trouble {
        name: "the leader freezes, --election-timeout=1000",
        prepare: |_, settings| settings.election_ms_is_set = true,
        outage_ms: Some(850..=1300),
        ..SILENT_LEADER
    },
    Trouble {
        name: "the leader hands over",
        strike: |scene, _| Box::pin(scene.transfer()),
        outage_ms: Some(0..=250),
        election: Some("the leader handed over"),
        ..HICCUP
    },
    Trouble {
        name: "the leader's syncs take 500 ms; after 3 s",
        strike: |scene, _| Box::pin(scene.slow_down(vec![scene.leader], 3000)),
        election: Some("the leader handed over"),
        ..LOST_LEADER
    },
    LOST_FOLLOWER,
    Trouble {
        name: "a follower freezes",
        strike: |scene, _| Box::pin(scene.pause(scene.follower, LONG_MS)),
        ..LOST_FOLLOWER
    },
    Trouble {
        name: "a follower is cut off",
        strike: |scene, _| Box::pin(scene.cut_off(scene.follower)),
        ..LOST_FOLLOWER
    },
    Trouble {
        name: "a follower does not hear the leader",
        strike: |scene, rng| {
            let cut = Action::Cut { from: scene.leader, to: scene.follower };
            Box::pin(scene.for_a_while(cut, rng.between(300, LONG_MS), Action::HealAll))
        },
        ..LOST_FOLLOWER
    },
    Trouble {
        name: "a follower and the leader lose their link",
        strike: |scene, _| {
            scene.act(Action::Cut { from: scene.leader, to: scene.follower });
            let back = Action::Cut { from: scene.follower, to: scene.leader };
            Box::pin(scene.for_a_while(back, 4 * LONG_MS, Action::HealAll))
        },
        ..LOST_FOLLOWER
    },
    Trouble {
        name: "a follower's syncs take 500 ms",
        strike: |scene, _| Box::pin(scene.slow_down(vec![scene.follower], 0)),
        ..LOST_FOLLOWER
    },
    HICCUP,
    Trouble {
        name: "the leader's pauses grow to 800 ms",
        strike: |scene, _| Box::pin(scene.pause_ever_longer()),
        outage_ms: Some(0..=1000),
        ..HICCUP
    },
    Trouble {
        name: "all syncs take 500 ms",
        strike: |scene, _| Box::pin(scene.slow_down(scene.cluster.machines.iter().map(|of| of.machine).collect(), 0)),
        // Each step of a call waits for two syncs, and a new segment of the log needs several more.
        outage_ms: Some(0..=7000),
        ..HICCUP
    },
    Trouble {
        name: "the leader's connections are reset",
        strike: |scene, rng| Box::pin(scene.reset_connections(rng)),
        outage_ms: None,
        ..HICCUP
    },
    Trouble {
        name: "the network jitters by 150 ms and loses packets",
        prepare: |world, _| {
            world.net.tune(|knobs| (knobs.latency.spread_ns, knobs.loss_per_million) = (150_000_000, 10_000));
        },
        strike: |_, _| Box::pin(wait(20_000).map(Ok)),
        outage_ms: None,
        ..HICCUP
    },
];

impl Scene {
    /// A new client of the member on `machine`.
    pub fn tester(&self, machine: MachineId) -> Tester {
        Tester::new(&self.world, &self.rt, member_ip(machine))
    }

    /// The highest term of any member.
    pub fn term(&self) -> u64 {
        self.cluster.machines.iter().filter_map(|of| Some(of.member()?.raft_status().term.0)).max().unwrap_or(0)
    }

    fn act(&self, action: Action) {
        action.perform(&self.world, &self.cluster);
    }

    async fn for_a_while(&self, begin: Action, ms: u64, end: Action) -> Verdict {
        self.act(begin);
        wait(ms).await;
        self.act(end);
        Ok(())
    }

    async fn pause(&self, machine: MachineId, ms: u64) -> Verdict {
        self.for_a_while(Action::Pause(machine), ms, Action::Resume(machine)).await
    }

    async fn pause_ever_longer(&self) -> Verdict {
        for ms in [200, 310, 450, 600, 800] {
            self.pause(self.leader, ms).await?;
            wait(300).await;
        }
        Ok(())
    }

    /// A member that is cut off sends etcd's Go client to another member, and serves what needs no quorum.
    async fn cut_off(&self, machine: MachineId) -> Verdict {
        for other in self.cluster.machines.iter().map(|of| of.machine).filter(|other| *other != machine) {
            self.act(Action::Cut { from: machine, to: other });
            self.act(Action::Cut { from: other, to: machine });
        }
        wait(LONG_MS).await;
        let tester = self.tester(machine).with("client-api-version", "3.7");
        let elsewhere = Refusal(Code::Unavailable, "there is no connection available".to_owned());
        let refused = tester.refuses(Method::Put, &json!({"key": base64("a")}), elsewhere).await;
        let served = tester.ask(Method::Range, &json!({"key": base64("a"), "serializable": true})).await;
        self.act(Action::HealAll);
        refused.and(served)
    }

    async fn transfer(&self) -> Verdict {
        let target = self.cluster.machine(self.follower).member().ok_or("the follower does not run")?.id();
        self.tester(self.leader).ask(Method::MoveLeader, &json!({"targetID": target.0.to_string()})).await
    }

    async fn slow_down(&self, machines: Vec<MachineId>, excused_ms: u64) -> Verdict {
        self.counts_from.set(clock::now().plus(Duration::from_millis(excused_ms)));
        for machine in machines {
            let slow = Latency { base_ns: 500_000_000, spread_ns: 1_000_000, tail_per_million: 0, tail_ns: 0 };
            self.cluster.machine(machine).disk.tune(|knobs| knobs.sync = slow);
        }
        wait(4000).await;
        Ok(())
    }

    async fn reset_connections(&self, rng: &mut Rng) -> Verdict {
        for _ in 0..30 {
            self.act(Action::ResetConnection(self.leader));
            wait(rng.below(300)).await;
        }
        Ok(())
    }
}
