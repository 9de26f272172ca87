//! The fault `membership`: an operator adds voters and learners, promotes learners, removes members, changes their peer
//! URLs, and replaces members whose disks are thrown away.
//!
//! Its budget, that is what it may break and what must still hold: one change at a time. The operator looks at the list
//! of members before and after each change, and goes on although responses get lost. A machine whose member was removed
//! gets an empty disk before a new member runs on it. The cluster itself must refuse a change that would cost it the
//! quorum. Afterwards every acknowledged write must be on the remaining and the new members, and removed members must
//! have no influence.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_runtime::{Rt, mark};
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_oracle::history::operator::{AddressedRequest, OperatorRequest, OperatorResponse};
use quorate_sim_oracle::history::{Outcome, Service};
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use quorate_sim_world::rng::Rng;
use quorate_types::MemberId;
use tonic::Status;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;
use crate::cluster::{Cluster, MemberMachine, client_runtime};
use crate::timeline::{Deed, MachineSelector, TimelineCall, WantedResult};
use crate::workloads::alarms;
use crate::workloads::calling::connection::{Connection, SharedToken};
use crate::workloads::calling::operate;
use crate::workloads::calling::users::{self, UserLogin};

/// The name of this fault in [`ALL`](super::ALL).
pub const NAME: &str = "membership";

/// The names under which this fault counts its strikes.
pub const STRIKES: &[&str] = &["member_added", "member_promoted", "member_removed", "member_updated"];

/// The number of the client machine on which this fault's operator works.
const OPERATOR: u64 = 50;

/// How long the operator waits for a response.
const PATIENCE: Duration = Duration::from_secs(8);

/// How long to wait for a member that was added after all faults have ended. By then it has its snapshot, if it needs
/// one.
const JOINS_WITHIN: Duration = Duration::from_secs(2);

/// The pause before the operator asks again.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Changes the membership of the cluster.
pub struct Membership {
    every: Duration,
    /// Percent of additions that add a learner instead of a voter.
    learners: u64,
    /// Percent of removals that are followed by a new member on the same machine.
    replaces: u64,
    /// Percent of changes that only change the peer URLs of a member.
    updates: u64,
    /// The longest time for which the process of a removed member may go on before the operator kills it.
    lingers_ms_max: u64,
    crashes: u64,
}

impl Fault for Membership {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            every: draw_mean_secs(rng, 2, 8),
            learners: *rng.pick(&[0, 50, 100]),
            replaces: *rng.pick(&[0, 50, 100]),
            updates: *rng.pick(&[0, 20, 50]),
            lingers_ms_max: *rng.pick(&[1, 2000, 20_000]),
            crashes: *rng.pick(&[0, 20, 60]),
        }
    }

    async fn run(&self, stage: &Arc<Stage>, rng: Rng) {
        let mut operator = Operator { crashes: self.crashes, ..Operator::new(stage, OPERATOR, rng) };
        while stage.next_strike(&mut operator.rng, self.every).await {
            let Some(_turn) = stage.budget.take_turn() else { continue };
            if !operator.look().await {
                continue;
            }
            if operator.rng.percent(self.updates) {
                operator.update().await;
                continue;
            }
            let spare = stage.cluster.machines.iter().filter(|machine| machine.is_spare()).count();
            let members = stage.cluster.members().len();
            if spare > 0 && (members < 2 || operator.rng.percent(50)) {
                let machine = operator.pick(true);
                operator.add(&machine, self.learners).await;
            } else if members > 1 {
                let machine = operator.pick(false);
                let lingers_ms = operator.rng.magnitude(1, self.lingers_ms_max);
                let removed = operator.remove(&machine, Duration::from_millis(lingers_ms)).await;
                if removed && operator.rng.percent(self.replaces) {
                    operator.add(&machine, self.learners).await;
                }
            }
        }
    }
}

/// An operator of the cluster, who sends administrative requests to its members.
pub struct Operator {
    stage: Arc<Stage>,
    pub(super) rng: Rng,
    number: u64,
    rt: Rt,
    login: UserLogin,
    /// Why the last call failed. A reason is written to the story only if it differs from the previous reason.
    last_refusal: String,
    /// True if the last recorded call has certainly changed nothing.
    was_refused: bool,
    /// The peer URLs of the members that were started to join by themselves, and are not listed yet.
    joining: Vec<String>,
    /// Percent of changes after whose response the power fails, while some members do not know of the change yet.
    crashes: u64,
}

impl Operator {
    /// Makes an operator who works on client machine number `machine`, which no other operator or client may use.
    pub fn new(stage: &Arc<Stage>, machine: u64, rng: Rng) -> Self {
        let (stage, rt) = (Arc::clone(stage), client_runtime(&stage.world, machine));
        let (login, last_refusal) = (UserLogin::shared(ROOT), String::new());
        Self {
            stage,
            rng,
            number: machine,
            rt,
            login,
            last_refusal,
            was_refused: false,
            joining: Vec::new(),
            crashes: 0,
        }
    }

    /// The cluster that this operator looks after.
    pub(super) fn cluster(&self) -> &Arc<Cluster> {
        &self.stage.cluster
    }

    /// Completes the membership after all faults have ended: every member runs on its machine, machines without a
    /// member are off, learners are promoted, and no alarm of a removed member is left. Tries again until all this is
    /// true. The caller must set a time limit.
    ///
    /// First makes sure that a member was added in this run and, if `wants_snapshot`, that a member has installed a
    /// snapshot.
    pub async fn settle(&mut self, wants_snapshot: bool) {
        self.change_in_peace(wants_snapshot).await;
        loop {
            self.reconcile();
            let Some(list) = self.list().await else { continue };
            self.retire_all_but(&list).iter().for_each(|machine| _ = self.stage.cluster.kill(machine, Death::Kill));
            if let Some(learner) = list.iter().find(|member| member.is_learner) {
                if !self.promote(learner.id).await {
                    if self.stage.cluster.members().iter().any(|machine| machine.member().is_none()) {
                        self.cancel_downgrade().await;
                    }
                    clock::sleep(RETRY_AFTER).await;
                }
            } else if self.disarm_of_others(&list).await {
                return;
            }
        }
    }

    /// Promotes each standby that joins, because none does so by itself. Never returns.
    pub(crate) async fn promote_standbys(&mut self) {
        loop {
            clock::sleep(JOINS_WITHIN).await;
            let standbys = self.stage.cluster.members().into_iter().filter(|machine| machine.is_standby());
            let learners =
                standbys.filter_map(|machine| machine.member()).filter(|member| member.raft_status().is_learner);
            for id in Vec::from_iter(learners.map(|member| member.id().0)) {
                self.promote(id).await;
            }
        }
    }

    /// False if no downgrade is under way. As in etcd, it keeps members of the newer release from joining.
    async fn cancel_downgrade(&mut self) -> bool {
        let is_under_way = is_downgrading(&self.stage.cluster);
        if is_under_way {
            self.ask(operate::downgrade(pb::downgrade_request::DowngradeAction::Cancel, "")).await;
        }
        is_under_way
    }

    /// Adds and removes members until the run has had an addition and, if `wants_snapshot`, a snapshot. This is needed
    /// because in some runs the faults never leave the cluster healthy for the five seconds that a change requires, or
    /// until its log is long enough for a snapshot.
    async fn change_in_peace(&mut self, wants_snapshot: bool) {
        let stage = Arc::clone(&self.stage);
        let is_missing =
            || !stage.has_struck("member_added") || (wants_snapshot && mark::count("snapshot_installed") == 0);
        if is_missing() {
            stage.strike("change_made_in_peace");
        }
        while is_missing() {
            stage.cluster.replace_outdated();
            if !self.look().await {
                continue;
            }
            if self.cancel_downgrade().await {
                continue;
            }
            if stage.cluster.machines.iter().any(|machine| machine.is_spare()) {
                self.lengthen_log().await;
                let machine = self.pick(true);
                self.add(&machine, 50).await;
                clock::sleep(JOINS_WITHIN).await;
            } else {
                let machine = self.pick(false);
                // A leader that has just joined still has the whole log, and would send no snapshot.
                if machine.member().is_none_or(|member| member.raft_status().leader != Some(member.id())) {
                    self.remove(&machine, Duration::ZERO).await;
                }
            }
        }
    }

    /// Writes more entries than lie between two snapshots. The clients have stopped, and a new member would replay a short log.
    async fn lengthen_log(&mut self) {
        let asked = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        for _ in 0..=self.stage.cluster.settings(&self.stage.cluster.machines[0], &[]).snapshot_count.min(50) {
            if self.call(|connection| async move { maintenance(connection).alarm(asked).await }).await.is_none() {
                return;
            }
        }
    }

    /// Takes back one alarm of a member that was removed, unless it is NOSPACE: the leader must take that back. True if no
    /// alarm of such a member is left.
    async fn disarm_of_others(&mut self, list: &[pb::Member]) -> bool {
        let mut request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        let asked = request;
        let Some(raised) = self.call(|connection| async move { maintenance(connection).alarm(asked).await }).await
        else {
            return false;
        };
        // The workload `alarms` raises alarms for members that do not exist, and takes these alarms back itself.
        let is_made_up = |alarm: &pb::AlarmMember| alarms::ACCUSED.contains(&alarm.member_id);
        let is_stranger =
            |alarm: &&pb::AlarmMember| list.iter().all(|member| member.id != alarm.member_id) && !is_made_up(alarm);
        let Some(stranger) = raised.alarms.iter().find(is_stranger) else { return true };
        if stranger.alarm() == pb::AlarmType::Nospace {
            clock::sleep(RETRY_AFTER).await;
            return false;
        }
        request.action = AlarmAction::Deactivate.into();
        (request.member_id, request.alarm) = (stranger.member_id, stranger.alarm);
        self.call(|connection| async move { maintenance(connection).alarm(request).await }).await;
        false
    }

    /// Brings the machines in line with the list of members. They can differ if the response to a change was lost. May
    /// promote a learner, too. False if no member returns the list now.
    async fn look(&mut self) -> bool {
        self.reconcile();
        let Some(list) = self.list().await else { return false };
        self.stage.cluster.follow_changes();
        let joined = self.joining.extract_if(.., |url| list.iter().any(|member| member.peer_ur_ls.contains(url)));
        joined.for_each(|_| self.stage.strike("member_added"));
        // With `--auto-join` a removed member that still runs would come back.
        let gone = self.retire_all_but(&list).into_iter().filter(|_| self.stage.cluster.joins_by_itself());
        gone.for_each(|machine| _ = self.stage.act(&Action::Kill(machine.machine)));
        if let Some(learner) = list.iter().find(|member| member.is_learner)
            && self.rng.percent(40)
        {
            self.promote(learner.id).await;
        }
        true
    }

    /// Makes the machines of removed members spare, and returns them. With `--auto-join` a member that nobody has removed
    /// is missing only until it has joined.
    fn retire_all_but(&self, list: &[pb::Member]) -> Vec<Arc<MemberMachine>> {
        let (Stage { cluster, budget, .. }, mut gone) = (&*self.stage, self.stage.cluster.members());
        gone.retain(|machine| !list.iter().any(|member| member.peer_ur_ls.contains(&machine.peer_url)));
        gone.retain(|machine| !cluster.joins_by_itself() || budget.is_leaving(machine.machine));
        gone.iter().for_each(|machine| cluster.retire(machine));
        let lives = 3 * cluster.machines[0].request_timeout();
        budget.forget_removals(|of, at| cluster.machine(of).is_spare() || clock::now().since(at) > lives);
        gone
    }

    /// Starts each member that was added but does not run on its machine yet, with an empty disk. This happens if the
    /// response to the addition got lost, or if the machine still has the data of a removed member. Until such a member
    /// runs, it may cost the cluster its quorum.
    fn reconcile(&self) {
        for (machine, members) in self.stage.cluster.awaited() {
            if machine.is_spare() {
                self.stage.strike("member_added");
            }
            self.stage.cluster.enlist(&machine, members);
        }
    }

    fn pick(&mut self, spare: bool) -> Arc<MemberMachine> {
        let all = self.stage.cluster.machines.iter().filter(|machine| machine.is_spare() == spare);
        let all: Vec<_> = all.cloned().collect();
        Arc::clone(self.rng.pick(&all))
    }

    /// After the faults, the operator has a deadline. It then asks only members that serve, as etcd's clients do.
    fn pick_endpoint(&mut self) -> Arc<MemberMachine> {
        let members = self.stage.cluster.members();
        let serving = Vec::from_iter(members.iter().filter(|machine| machine.server().is_some()).cloned());
        Arc::clone(self.rng.pick(if self.stage.is_over() && !serving.is_empty() { &serving } else { &members }))
    }

    async fn add(&mut self, machine: &Arc<MemberMachine>, learners: u64) {
        let cluster = &self.stage.cluster;
        if cluster.joins_by_itself() && self.rng.percent(50) {
            let members = cluster.members().into_iter().chain([Arc::clone(machine)]);
            self.joining.push(machine.peer_url.clone());
            return cluster.enlist(machine, members.map(|of| vec![of.peer_url.clone()]).collect());
        }
        // As in etcd, a downgrade may keep the member from starting. A voter could then cost the quorum that a cancellation needs.
        let may_be_refused = cluster.members().len() == 1 && is_downgrading(cluster);
        let is_learner =
            self.rng.percent(learners) || may_be_refused || !self.stage.budget.affords_voter(cluster, machine);
        self.note(TimelineCall::Add(MachineSelector::Machine(machine.machine), is_learner));
        let request = pb::MemberAddRequest { peer_ur_ls: vec![machine.peer_url.clone()], is_learner };
        // If the response is lost, the next look at the list shows if the member was added.
        let Some(OperatorResponse::Members(members)) = self.ask(OperatorRequest::Add(request)).await else { return };
        let members: Vec<_> = members.into_iter().map(|member| member.peer_ur_ls).collect();
        if machine.is_among(&members) {
            self.stage.strike("member_added");
            self.stage.deeds.note(Deed::Act(Action::Start(MachineSelector::Machine(machine.machine))));
            self.stage.cluster.enlist(machine, members);
        }
    }

    /// Removes the member of `machine`. True if the list of members confirms that it is gone. The removed member's
    /// process may go on for the time `lingers`.
    async fn remove(&mut self, machine: &Arc<MemberMachine>, lingers: Duration) -> bool {
        let find = |members: &[pb::Member]| {
            members.iter().find(|member| member.peer_ur_ls.contains(&machine.peer_url)).map(|member| member.id)
        };
        let Some(id) = self.list().await.as_deref().and_then(find) else { return false };
        let stage = Arc::clone(&self.stage);
        let (cluster, budget) = (&stage.cluster, &stage.budget);
        // The cluster cannot know of hidden damage. And a member without its data would join again by itself.
        let is_needed = cluster.members().iter().any(|of| budget.is_damaged(cluster, of))
            && !budget.can_spare(cluster, machine.machine);
        if is_needed || (cluster.joins_by_itself() && !budget.is_sound(cluster, machine)) {
            return false;
        }
        self.note(TimelineCall::Remove(MachineSelector::Machine(machine.machine)));
        let was_leaving = budget.is_leaving(machine.machine);
        budget.set_leaving(machine.machine, true);
        self.ask(OperatorRequest::Remove(pb::MemberRemoveRequest { id })).await;
        budget.set_leaving(machine.machine, was_leaving || !self.was_refused);
        let is_gone = self.list().await.is_some_and(|members| find(&members).is_none());
        if is_gone {
            budget.set_leaving(machine.machine, false);
            self.stage.strike("member_removed");
            self.stage.cluster.retire(machine);
            self.stage.pause(lingers).await;
            self.stage.act(&Action::Kill(machine.machine));
            // A machine without data would start as an initial member, which is another member than the removed one.
            if self.rng.percent(30) && machine.has_run() {
                // The removed member is started again by mistake, with all its data. It must not influence the cluster.
                self.stage.deeds.note(Deed::Act(Action::Start(MachineSelector::Machine(machine.machine))));
                self.stage.cluster.start_with(machine, Vec::new(), false);
                self.stage.pause(lingers).await;
                self.stage.act(&Action::Kill(machine.machine));
            }
        }
        is_gone
    }

    fn note(&self, call: TimelineCall) {
        self.stage.deeds.note(Deed::Call { call, at: None, user: None, wanted: WantedResult::Anything });
    }

    async fn promote(&mut self, id: u64) -> bool {
        let learner = self.stage.cluster.machines.iter().find(|machine| machine.last_member() == Some(MemberId(id)));
        if let Some(machine) = learner {
            self.note(TimelineCall::Promote(MachineSelector::Machine(machine.machine)));
        }
        let promoted = self.ask(OperatorRequest::Promote(pb::MemberPromoteRequest { id })).await.is_some();
        if promoted {
            self.stage.strike("member_promoted");
        }
        promoted
    }

    /// Returns the list of members by a linearizable read.
    async fn list(&mut self) -> Option<Vec<pb::Member>> {
        match self.ask(OperatorRequest::List(pb::MemberListRequest { linearizable: true })).await? {
            OperatorResponse::Members(members) => Some(members),
            _ => None,
        }
    }

    /// Changes the peer URLs of one member, or of all members in turn. Two members whose first URLs are both wrong can
    /// only reach each other if they also try the second one.
    async fn update(&mut self) {
        let mut machines = self.stage.cluster.members();
        if self.rng.percent(50) {
            machines = vec![Arc::clone(self.rng.pick(&machines))];
        }
        for machine in machines {
            self.update_urls(&machine).await;
        }
    }

    /// Gives a member a second peer URL, or takes it away again. No process listens at the second URL.
    async fn update_urls(&mut self, machine: &MemberMachine) {
        let Some(list) = self.list().await else { return };
        let Some(member) = list.iter().find(|member| member.peer_ur_ls.contains(&machine.peer_url)) else { return };
        let mut peer_ur_ls = vec![machine.peer_url.clone()];
        if member.peer_ur_ls.len() == 1 {
            peer_ur_ls.insert(self.rng.below(2) as usize, machine.other_peer_url());
        }
        let request = pb::MemberUpdateRequest { id: member.id, peer_ur_ls };
        if self.ask(OperatorRequest::Update(request)).await.is_some() {
            self.stage.strike("member_updated");
        }
    }

    /// Sends `request` to a random member, and records the outcome. `None` if it refused or did not respond in
    /// time.
    pub(super) async fn ask(&mut self, request: OperatorRequest) -> Option<OperatorResponse> {
        let (members, machine) = (self.stage.cluster.members(), self.pick_endpoint());
        let is_change = !matches!(request, OperatorRequest::List(_));
        let response = self.ask_at(&machine, request).await?;
        if is_change && self.rng.percent(self.crashes) {
            let mut struck = Vec::from_iter(members.iter().map(|of| of.machine));
            struck.retain(|machine| self.rng.percent(60) && self.stage.act(&Action::Crash(*machine)));
            self.stage.pause(Duration::from_millis(self.rng.magnitude(1, 3000))).await;
            struck.iter().for_each(|machine| _ = self.stage.act(&Action::Start(*machine)));
        }
        Some(response)
    }

    /// Sends `request` to the member on `machine`, and records the outcome. `None` if it refused or did not
    /// respond in time.
    pub(super) async fn ask_at(
        &mut self,
        machine: &Arc<MemberMachine>,
        request: OperatorRequest,
    ) -> Option<OperatorResponse> {
        let recorder = self.stage.recorder.clone();
        let ticket =
            recorder.begin(self.number, AddressedRequest { machine: machine.machine, request: request.clone() });
        let asked = |connection| async move { operate::operate(&connection, machine, request).await };
        let result = self.call_at(machine, asked).await;
        let is_refusal = |status: &Status| AddressedRequest::REFUSALS.iter().any(|it| it.message() == status.message());
        self.was_refused = result.as_ref().is_err_and(is_refusal);
        recorder.end(
            ticket,
            match &result {
                Ok(response) => Outcome::Served(response.clone()),
                Err(status) if self.was_refused => {
                    Outcome::Refused { code: status.code() as i32, message: status.message().to_owned() }
                }
                Err(_) => Outcome::Unknown,
            },
        );
        self.heard(result).await
    }

    /// Sends a request to a random member without recording it. `None` if it refused or did not respond in time.
    async fn call<T, F>(&mut self, ask: impl FnOnce(Connection) -> F) -> Option<T>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let machine = self.pick_endpoint();
        let result = self.call_at(&machine, ask).await;
        self.heard(result.map(tonic::Response::into_inner)).await
    }

    async fn call_at<T, F>(&mut self, machine: &MemberMachine, ask: impl FnOnce(Connection) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let asking = async {
            let connection = quorate_client::Connection::connect(&self.rt, machine.client_address()).await;
            let connection = connection.map_err(|error| Status::unavailable(error.to_string()))?;
            let token = SharedToken::default();
            let connection = Connection::new(connection, token.clone());
            if self.login.must_renew() {
                let response = users::call(&connection, self.login.request()).await;
                self.login.on_response(response.as_ref().map_err(Status::message));
            }
            token.set(self.login.token());
            let response = ask(connection).await;
            if let Err(status) = &response {
                self.login.heard(status.message());
            }
            response
        };
        quorate_runtime::select! {
            biased;
            served = asking => served,
            () = clock::sleep(PATIENCE) => Err(Status::deadline_exceeded("no response")),
        }
    }

    /// Returns the response in `result`. If the call failed, writes the reason to the story and waits for a moment.
    async fn heard<T>(&mut self, result: Result<T, Status>) -> Option<T> {
        match result {
            Ok(response) => Some(response),
            Err(status) => {
                let why = status.message().to_owned();
                if why != self.last_refusal {
                    self.stage.world.tell(format!("the operator is not served: {why}"));
                    self.last_refusal = why;
                }
                clock::sleep(RETRY_AFTER).await;
                None
            }
        }
    }
}

fn is_downgrading(cluster: &Cluster) -> bool {
    cluster.members().iter().filter_map(|machine| machine.member()).any(|it| it.view().downgrade_target().is_some())
}

fn maintenance(connection: Connection) -> MaintenanceClient<Connection> {
    MaintenanceClient::with_origin(connection.clone(), connection.origin())
}
