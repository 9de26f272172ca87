//! The fault `versions`: an operator replaces members, one after the other, by members of a neighbouring release. A
//! member may be upgraded at any time, but downgraded only during a downgrade of the cluster.
//!
//! Its budget, that is what it may break and what must still hold: one member at a time, at any moment, without waiting
//! until the previous member serves again. Every release must be able to read the files of a neighbouring release.
//!
//! A downgrade follows etcd's guide (<https://etcd.io/docs/v3.7/downgrades/downgrade_3_7/>):
//!
//! 1. It begins when all members are of the release whose version the cluster speaks. The operator has the target
//!    version validated, and then enables the downgrade.
//! 2. The operator replaces no member before each member has reported that its storage has the older version.
//! 3. Before the older release takes its place, a member is stopped, not killed. A killed member may not have the older
//!    version on its disk yet. Then the older release refuses to start, as etcd's does, and the member must stay on the
//!    newer release.
//! 4. The leader ends the downgrade when all members are of the older release. Until then the operator may cancel it.
//!    Members that were already replaced keep the older release, and are upgraded later like all others.
//!
//! The operator acts in *looks*: it asks one member for its versions, and then takes at most one step. The checker
//! `versions` judges which versions the cluster speaks.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_sim_oracle::history::operator::{OperatorRequest, OperatorResponse};
use quorate_sim_world::clock;
use quorate_sim_world::release::Minor;
use quorate_sim_world::rng::Rng;

use super::membership::Operator;
use super::{Fault, Stage, draw_mean_secs, interval};
use crate::actions::Action;
use crate::cluster::settings::{SERVER_VERSION, Setting, release_of};
use crate::cluster::{Cluster, MemberMachine, StopOutcome};
use crate::timeline::{Deed, MachineSelector, TimelineCall, WantedResult};
use crate::workloads::calling::operate::downgrade;

/// The name of this fault in [`ALL`](super::ALL).
pub const NAME: &str = "versions";

/// The strike that is counted when a member of the older release has replaced a member of the newer release.
pub const MEMBER_DOWNGRADED: &str = "member_downgraded";

/// The strike that is counted when all members were of the older release and the leader has ended the downgrade.
pub const CLUSTER_DOWNGRADED: &str = "cluster_downgraded";

/// The names under which this fault counts its strikes.
pub const STRIKES: &[&str] = &["member_upgraded", "downgrade_begun", MEMBER_DOWNGRADED, CLUSTER_DOWNGRADED];

/// The number of the client machine on which this fault's operator works.
const OPERATOR: u64 = 53;

/// The pause before [`settle`] looks at the versions again.
const AGAIN: Duration = Duration::from_millis(200);

/// How long a member may take to stop. After that it is killed, and keeps its release.
const STOPS_WITHIN: Duration = Duration::from_secs(5);

/// The operator cancels a downgrade after more than this many looks in a row at which no member could be replaced.
const IDLE_LOOKS_MAX: u64 = 8;

/// Replaces members by those of neighbouring releases.
pub struct Versions {
    every: Duration,
    /// Percent of looks at a cluster with a single release after which the operator begins a downgrade.
    downgrades: u64,
    /// Percent of looks at a downgrade after which the operator cancels it.
    cancels: u64,
}

impl Fault for Versions {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 2, 8), downgrades: *rng.pick(&[0, 50, 100]), cancels: *rng.pick(&[0, 0, 20]) }
    }

    async fn run(&self, stage: &Arc<Stage>, rng: Rng) {
        let mut upkeep = ReleaseOperator { stage, operator: Operator::new(stage, OPERATOR, rng), downgrade: None };
        while stage.pause(upkeep.pause(self.every)).await {
            // At its first start, a member gets a release that the cluster accepts. The operator waits until every
            // member has had that start.
            if stage.cluster.members().iter().all(|machine| machine.has_run()) {
                upkeep.look(self).await;
            }
        }
    }
}

/// The versions that a member reports.
struct ReportedVersions {
    version: Minor,
    down_to: Option<Minor>,
}

/// What the operator remembers of a downgrade.
struct Downgrade {
    target: Minor,
    /// True once each member has reported that its storage has the older version.
    is_ready: bool,
    /// The number of looks since a member was last replaced.
    idle_looks: u64,
}

/// The operator who replaces members, with the state of the current downgrade.
struct ReleaseOperator<'a> {
    stage: &'a Arc<Stage>,
    operator: Operator,
    /// The downgrade that was under way at the last look.
    downgrade: Option<Downgrade>,
}

impl ReleaseOperator<'_> {
    /// Draws the time until the next look. It is shorter during a downgrade, because an operator does not leave a
    /// cluster half downgraded for long.
    fn pause(&mut self, every: Duration) -> Duration {
        let mean = if self.downgrade.is_some() { every / 3 } else { every };
        interval(&mut self.operator.rng, mean / self.stage.pace().others)
    }

    async fn look(&mut self, odds: &Versions) {
        let machine = Arc::clone(self.operator.rng.pick(&self.stage.cluster.members()));
        let Some(spoken) = self.ask(&machine).await else { return };
        let Some(target) = spoken.down_to else {
            if self.downgrade.take().is_some_and(|ended| all_are(&self.stage.cluster, ended.target)) {
                self.stage.strike(CLUSTER_DOWNGRADED);
            }
            return self.without_downgrade(odds, spoken.version).await;
        };
        // The downgrade is new to the operator if the response to the request that enabled it was lost.
        let mut downgrade = self.downgrade.take().unwrap_or(Downgrade { target, is_ready: false, idle_looks: 0 });
        downgrade.is_ready = downgrade.is_ready || self.all_hold(target).await;
        if self.operator.rng.percent(odds.cancels) || downgrade.idle_looks > IDLE_LOOKS_MAX {
            self.cancel().await;
        } else if downgrade.is_ready && self.step_down(target).await {
            downgrade.idle_looks = 0;
        } else {
            downgrade.idle_looks += 1;
        }
        self.downgrade = Some(downgrade);
    }

    /// Asks a member for its versions, after a linearizable read has shown that the member is up to date. `None` if it
    /// does not respond.
    async fn ask(&mut self, machine: &Arc<MemberMachine>) -> Option<ReportedVersions> {
        self.operator.ask_at(machine, OperatorRequest::List(MemberListRequest { linearizable: true })).await?;
        let OperatorResponse::Status(status) = self.operator.ask_at(machine, OperatorRequest::Status).await? else {
            return None;
        };
        let down_to =
            status.downgrade_info.filter(|info| info.enabled).and_then(|info| Minor::of(&info.target_version));
        Some(ReportedVersions { version: Minor::of(&status.storage_version)?, down_to })
    }

    /// Upgrades one of the members with the oldest release, or begins a downgrade of the whole cluster.
    async fn without_downgrade(&mut self, odds: &Versions, spoken: Minor) {
        let target = spoken.before();
        if all_are(&self.stage.cluster, spoken)
            && release_of(target).is_some()
            && self.operator.rng.percent(odds.downgrades)
        {
            let asked = |action| downgrade(action, &target.to_string());
            if self.operator.ask(asked(DowngradeAction::Validate)).await.is_some()
                && self.operator.ask(asked(DowngradeAction::Enable)).await.is_some()
            {
                self.stage.strike("downgrade_begun");
                self.downgrade = Some(Downgrade { target, is_ready: false, idle_looks: 0 });
            }
            return;
        }
        let members = self.stage.cluster.members();
        let Some(lowest) = lowest(&self.stage.cluster) else { return };
        let behind: Vec<_> = members.into_iter().filter(|machine| speaks(machine) == Some(lowest)).collect();
        if let Some(release) = release_of(lowest.after()) {
            let machine = self.operator.rng.pick(&behind);
            // From now on each start of this member uses the new release, also a start by the supervisor or by another
            // fault.
            machine.install(release);
            self.stage.act(&Action::Kill(machine.machine));
            start(self.stage, machine, release);
            self.stage.strike("member_upgraded");
        }
    }

    /// True if each member reports that its storage has the version `target`.
    async fn all_hold(&mut self, target: Minor) -> bool {
        for machine in self.stage.cluster.members() {
            if self.ask(&machine).await.is_none_or(|spoken| spoken.version != target) {
                return false;
            }
        }
        true
    }

    /// Replaces one member of a newer release by one of the version `target`. False if no member was replaced.
    async fn step_down(&mut self, target: Minor) -> bool {
        let mut above = self.stage.cluster.members();
        above.retain(|machine| machine.has_run() && speaks(machine) > Some(target));
        let Some(release) = release_of(target).filter(|_| !above.is_empty()) else { return false };
        let machine = self.operator.rng.pick(&above);
        // If the member has crashed since its last report, its storage may have the newer version again.
        if self.ask(machine).await.is_none_or(|spoken| spoken.version != target) {
            return false;
        }
        self.stage.deeds.note(Deed::Stop(MachineSelector::Machine(machine.machine)));
        let is_clean = self.stage.cluster.stop_within(machine, STOPS_WITHIN).await == StopOutcome::Clean;
        if is_clean {
            start(self.stage, machine, release);
            self.stage.strike(MEMBER_DOWNGRADED);
        } else {
            self.stage.act(&Action::Start(machine.machine));
        }
        is_clean
    }

    /// Cancels the downgrade. If the outcome is unknown, waits until the request can no longer take effect. Otherwise a
    /// member might get the older release while the cluster's version rises again, and could not go on.
    async fn cancel(&mut self) {
        if self.operator.ask(downgrade(DowngradeAction::Cancel, "")).await.is_none() {
            self.stage.pause(3 * self.stage.cluster.machines[0].request_timeout()).await;
        }
    }
}

fn start(stage: &Arc<Stage>, machine: &Arc<MemberMachine>, release: &'static str) {
    let flags = vec![Setting { name: SERVER_VERSION, value: release.to_owned() }];
    if !machine.is_spare() && stage.cluster.start_with(machine, flags.clone(), false) {
        let call = TimelineCall::Start(MachineSelector::Machine(machine.machine), flags);
        stage.deeds.note(Deed::Call { call, at: None, user: None, wanted: WantedResult::Anything });
    }
}

/// The highest version that the member on `machine` can speak.
fn speaks(machine: &MemberMachine) -> Option<Minor> {
    Minor::of(machine.release())
}

/// True if all members are of the release of `version`.
fn all_are(cluster: &Cluster, version: Minor) -> bool {
    cluster.members().iter().all(|machine| speaks(machine) == Some(version))
}

/// The highest version that all members can speak, which is that of the oldest release.
fn lowest(cluster: &Cluster) -> Option<Minor> {
    cluster.members().iter().filter_map(|machine| speaks(machine)).min()
}

/// After all faults have ended, waits until no downgrade is under way and the cluster speaks the version of its oldest
/// member. The caller must set a time limit. If some members have not followed a downgrade, `operator` cancels it.
pub async fn settle(operator: &mut Operator) {
    loop {
        let cluster = Arc::clone(operator.cluster());
        cluster.replace_outdated();
        let views: Vec<_> = cluster.members().iter().map(|machine| machine.member().map(|it| it.view())).collect();
        let down_to = views.iter().flatten().find_map(|view| Minor::of(view.downgrade_target()?));
        if let Some(target) = down_to {
            // If all members have followed, the leader ends the downgrade by itself.
            // But as in etcd, no member of the older release can join before that.
            if !all_are(&cluster, target) || cluster.members().iter().any(|machine| machine.member().is_none()) {
                operator.ask(downgrade(DowngradeAction::Cancel, "")).await;
            }
        } else if views.iter().all(|view| {
            view.as_ref().is_some_and(|view| view.cluster_version().and_then(Minor::of) == lowest(&cluster))
        }) {
            return;
        }
        clock::sleep(AGAIN).await;
    }
}

/// Describes each member's release and the cluster version that it has applied, for the error if [`settle`] does not
/// end in time.
pub fn tell(cluster: &Cluster) -> String {
    let of = |machine: &Arc<MemberMachine>| {
        let view = machine.member().map(|member| member.view());
        let spoken = view.as_ref().and_then(|view| view.cluster_version()).unwrap_or("nothing").to_owned();
        format!("{} is of release {} and has the cluster speak {spoken}", machine.name, machine.release())
    };
    let members: Vec<_> = cluster.members().iter().map(of).collect();
    format!("the cluster's version does not become the lowest version of its members: {}", members.join(", "))
}
