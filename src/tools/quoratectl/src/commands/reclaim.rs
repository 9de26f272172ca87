//! The command `reclaim`: compacts, defragments and disarms. The order of the steps is in `quorate_client::reclaim`,
//! where the simulator can run it.

use std::time::Duration;

use quorate_client::reclaim::{self, AlarmOutcome, ClusterCalls, MemberRoom, ReclaimPlan, Refusal};
use quorate_command_line::flag::Flag;
use quorate_command_line::terminal::counted;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AuthUserListRequest, CompactionRequest, DefragmentRequest, Member, MemberListRequest,
    StatusResponse,
};
use quorate_types::{Error, HumanBytes};
use quorate_undelete::{KeyRange, Live, Past as _};
use serde_json::{Value, json};

use super::endpoint::status_of;
use crate::cli::{Command, Invocation, command};
use crate::client::{CallError, GrpcClient, with_client};
use crate::doctor::metrics::Metrics;
use crate::failure::{Exit, Failure};
use crate::layout::{self, NextCommand, harmless, listed, paragraph};
use crate::options::{GlobalOptions, LoginMethod};
use crate::screen::{self, print, say};

static DRY_RUN: Flag<bool> = Flag::switch("dry-run", "show the plan, and change nothing");
static ERASE: Flag<bool> = Flag::switch("erase", "also remove deleted and overwritten values from the WAL");
static KEEP: Flag<u64> = Flag::uint("keep", "0", "number of recent revisions whose history is retained");
static YES: Flag<bool> = Flag::switch("yes", "do not ask for confirmation");

/// A member may still give space back by itself within this time.
const STUCK_SECS: u32 = 7;

const CANNOT_ERASE: &str = "it is an etcd, and keeps its log. Replace it by a new member";

/// `reclaim`
pub static RECLAIM: Command = Command {
    long: "Compacts the key history, and defragments the members one by one, the leader
last. It then disarms the NOSPACE alarm if all members have enough space. The
command needs the root role. If it is interrupted, run it again.

After the compaction, old revisions can no longer be read, watched or
undeleted. So the command asks for confirmation, and without a terminal it needs
--yes. A member that runs etcd does not serve requests while it defragments.

With --erase, deleted and overwritten values of v3 keys are removed from all
files of all members, but not from snapshots and archives. Members that run
etcd cannot erase. If a member still has a copy of its data, such as
member.etcd, the command names the copy and fails.
",
    flags: &[&DRY_RUN.definition, &ERASE.definition, &KEEP.definition, &YES.definition],
    ..command("reclaim", "[flags]", "Compacts and defragments the cluster, and disarms the NOSPACE alarm", run)
};

/// The calls of `reclaim` with the user's settings.
struct UsersCalls<'a> {
    client: GrpcClient,
    options: &'a GlobalOptions,
    erases: bool,
}

impl UsersCalls<'_> {
    /// A client for one member, with a new login: a token may expire during a defragmentation.
    async fn client_of(&self, member: &Member) -> Result<GrpcClient, String> {
        if member.client_ur_ls.is_empty() {
            return Err("it has never started".into());
        }
        let GlobalOptions { security, login, limits, .. } = self.options;
        // A learner lets no client log in, but it knows the tokens.
        let login = self.client.token().filter(|_| member.is_learner).map_or(login.clone(), LoginMethod::Token);
        let client = GrpcClient::without_login(self.client.rt(), &member.client_ur_ls, security, &login, limits);
        let client = client.map_err(|failure| failure.text().to_owned())?;
        client.first_login().await.map_err(reason)?;
        Ok(client)
    }

    /// A client for a call that takes as long as the data need. The member has just responded.
    async fn patient_client_of(&self, member: &Member) -> Result<GrpcClient, String> {
        let client = self.client_of(member).await?;
        status_of(&client).await.map_err(reason)?;
        Ok(client.within(self.options.has_command_timeout.then_some(self.options.limits.command)))
    }
}

/// Runs `call`, unless the member keeps saying that it lacks the space to write its database. It would never respond.
async fn unless_stuck<T>(client: &GrpcClient, call: impl Future<Output = Result<T, CallError>>) -> Result<T, String> {
    let stuck = async {
        let mut times = 0;
        loop {
            client.rt().sleep(Duration::from_secs(1)).await;
            let errors = status_of(client).await.map(|status| status.errors).unwrap_or_default();
            match errors.into_iter().find(|error| error.starts_with("the database cannot be written")) {
                Some(error) if times == STUCK_SECS => return error,
                Some(_) => times += 1,
                None => times = 0,
            }
        }
    };
    quorate_runtime::select! {
        biased;
        result = call => result.map_err(reason),
        why = Box::pin(stuck) => Err(why),
    }
}

fn reason(error: CallError) -> String {
    match error {
        CallError::Status(status) => status.message().to_owned(),
        CallError::TimedOut(reason) => reason.unwrap_or_else(|| "no response in time".into()),
    }
}

impl ClusterCalls for UsersCalls<'_> {
    async fn members(&mut self) -> Result<Vec<Member>, String> {
        let request = MemberListRequest { linearizable: true };
        let listed = self.client.read(async |link| link.cluster().member_list(request).await).await;
        let mut members = listed.map_err(reason)?.members;
        for member in members.iter_mut().filter(|member| member.name.is_empty()) {
            member.name = format!("{:x}", member.id);
        }
        members.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(members)
    }

    async fn alarms(&mut self, request: AlarmRequest) -> Result<Vec<AlarmMember>, String> {
        Ok(self.client.read(async |link| link.maintenance().alarm(request).await).await.map_err(reason)?.alarms)
    }

    async fn status(&mut self, member: &Member) -> Result<StatusResponse, String> {
        let client = self.client_of(member).await?;
        let mut status = status_of(&client).await.map_err(reason)?;
        if status.header.is_none_or(|header| header.member_id != member.id) {
            return Err(format!("another member responds at {}", member.client_ur_ls.join(",")));
        }
        // Before 3.6, etcd tells its quota only as a metric.
        if status.db_size_quota == 0
            && let Ok(page) = client.visit("/metrics").await.page
        {
            status.db_size_quota =
                Metrics::parse(&page.body).value("etcd_server_quota_backend_bytes").unwrap_or(0.0) as i64;
        }
        Ok(status)
    }

    async fn compact(&mut self, member: &Member, revision: i64) -> Result<(), String> {
        let (client, request) = (self.patient_client_of(member).await?, CompactionRequest { revision, physical: true });
        unless_stuck(&client, client.write(async |link| link.kv().compact(request).await)).await.map(drop)
    }

    async fn defragment(&mut self, member: &Member) -> Result<(), String> {
        let client = self.patient_client_of(member).await?;
        if self.erases {
            let erased = client.write(async |link| {
                let response = link.maintenance().defragment(reclaim::erase_request()).await?;
                Ok(tonic::Response::new(reclaim::has_erased(&response)))
            });
            return unless_stuck(&client, erased).await?.then_some(()).ok_or_else(|| CANNOT_ERASE.into());
        }
        let defragmented = client.write(async |link| link.maintenance().defragment(DefragmentRequest {}).await);
        unless_stuck(&client, defragmented).await.map(drop)
    }

    fn erases(&self) -> bool {
        self.erases
    }
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "reclaim takes no arguments: --keep says how many revisions stay")?;
    let options = GlobalOptions::read(invocation)?;
    let is_json = layout::wants_json(&options)?;
    let tell = |text: &str| print(if is_json { String::new() } else { paragraph("", text) }.as_bytes());
    let kept = i64::try_from(invocation.flag(&KEEP)).unwrap_or(i64::MAX);
    let erases = invocation.flag(&ERASE);
    if erases && kept > 0 {
        return Err(Failure::arguments("--erase cannot keep history: the kept revisions have the old values"));
    }
    let (plan, dropped, outcome) = with_client(&options, async |client| {
        require_root(&client).await?;
        let (rt, mut calls) = (client.rt().clone(), UsersCalls { client, options: &options, erases });
        let mut plan = Box::pin(reclaim::plan(&mut calls, kept)).await.map_err(refused)?;
        let dropped = dropped_revisions(&calls.client, &plan).await?;
        let (text, is_dry_run) = (plan_text(&plan, dropped, erases), invocation.flag(&DRY_RUN));
        tell(&text);
        if is_dry_run {
            return Ok((plan, dropped, None));
        }
        if dropped > 0 && !invocation.flag(&YES) {
            if !screen::has_keyboard() {
                return Err(Failure::error("nothing was changed: without a terminal, add --yes to drop this history"));
            }
            if is_json {
                eprint!("{}", paragraph("", &text));
            }
            screen::confirm(&rt, "Drop this history?").await?;
        }
        let report = |room: &MemberRoom| tell(&turn_text(room, erases));
        let outcome = Box::pin(reclaim::reclaim(&rt, &mut calls, &mut plan, report)).await;
        Ok((plan, dropped, Some(outcome)))
    })?;
    let again = NextCommand::own(&match kept {
        0 if erases => "reclaim --erase".into(),
        0 => "reclaim".into(),
        _ => format!("reclaim --keep={kept}"),
    })
    .confirmed();
    let (is_done, text, next) = match &outcome {
        Some(outcome) => conclusion(&plan, outcome, again),
        None => (true, "Nothing was changed.".into(), vec![again]),
    };
    if is_json {
        let mut json = to_json(&plan, outcome.as_ref(), &text, &layout::next_lines(invocation, &next));
        json["dropped_revisions"] = json!(dropped);
        say!("{json}");
    } else {
        tell(&text);
        print(layout::next(invocation, &next).as_bytes());
    }
    if is_done { Ok(()) } else { Err(Failure::Printed(Exit::Error as u8)) }
}

/// An old etcd lets every user compact, but only root defragment. So the right is tested before the first change.
async fn require_root(client: &GrpcClient) -> Result<(), Failure> {
    match client.read(async |link| link.auth().user_list(AuthUserListRequest {}).await).await {
        Err(error) if error.is(Error::PermissionDenied) || error.is(Error::UserEmpty) => {
            Err(Failure::error("reclaim needs the role root, so nothing was changed: give --user=root"))
        }
        Err(error @ CallError::TimedOut(_)) => Err(refused(Refusal::NoCluster(reason(error)))),
        // The plan meets any other trouble too.
        _ => Ok(()),
    }
}

/// The number of revisions that can be read now, and not after the plan's compaction.
async fn dropped_revisions(client: &GrpcClient, plan: &ReclaimPlan) -> Result<usize, Failure> {
    let Some(revision) = plan.revision else { return Ok(0) };
    let (cluster, any) = (Live(client.clone()), KeyRange { key: "a".into(), end: "".into() });
    let span = cluster.span(&any).await.map_err(|error| refused(Refusal::NoCluster(error.to_string())))?;
    Ok(usize::try_from(revision - span.oldest).unwrap_or(0))
}

fn refused(refusal: Refusal) -> Failure {
    Failure::error(harmless(&match refusal {
        Refusal::NoCluster(why) => format!("the cluster does not serve, so nothing was changed ({why})"),
        Refusal::Corrupt => {
            "there is an alarm CORRUPT, so nothing was changed: `doctor --hashes` finds the member to replace".into()
        }
        Refusal::Absent(member, why) => format!(
            "{} does not respond ({why}), and a defragmentation could cost the quorum, so nothing was changed: start \
             or remove that member first",
            member.name
        ),
    }))
}

fn names(plan: &ReclaimPlan, wanted: impl Fn(&MemberRoom) -> bool) -> Vec<String> {
    plan.members.iter().filter(|room| wanted(room)).map(|room| room.member.name.clone()).collect()
}

fn plan_text(plan: &ReclaimPlan, dropped: usize, erases: bool) -> String {
    let (compaction, loss) = match plan.revision.filter(|_| dropped > 0) {
        Some(at) => (
            format!("drop the history before revision {at}, which is {}", counted(dropped, "revision")),
            " What they have deleted or overwritten cannot be undeleted afterwards, unless `snapshot save` has kept it.",
        ),
        None => ("keep the history".into(), ""),
    };
    let members = names(plan, |room| room.before.is_some() && (erases || !room.member.is_learner)).join(", then ");
    let work = if erases { "defragment and erase" } else { "defragment" };
    let alarm = if plan.has_alarm { "; disarm the alarm NOSPACE" } else { "" };
    format!("The plan: {compaction}; {work} {members}{alarm}.{loss}")
}

fn turn_text(room: &MemberRoom, erases: bool) -> String {
    let size = |status: &Option<StatusResponse>| {
        status.as_ref().map_or("an unknown size".into(), |status| HumanBytes(status.db_size.unsigned_abs()).to_string())
    };
    let name = &room.member.name;
    match &room.error {
        Some(why) if erases => format!("{name} may still have deleted values: {why}"),
        Some(why) => format!("{name} was not defragmented: {why}"),
        None if erases => format!("{name} has erased its deleted values, and has {}.", size(&room.after)),
        None if room.member.is_learner => {
            format!("{name} keeps {}: a learner refuses to defragment.", size(&room.before))
        }
        None => format!("{name} went from {} to {}.", size(&room.before), size(&room.after)),
    }
}

/// Whether all is done, the last sentences, and what to type next.
fn conclusion(plan: &ReclaimPlan, outcome: &AlarmOutcome, again: NextCommand) -> (bool, String, Vec<NextCommand>) {
    let (doctor, du) = (NextCommand::own("doctor"), NextCommand::own("du").remark("what to delete"));
    let failed = names(plan, |room| room.error.as_deref().is_some_and(|why| why != CANNOT_ERASE));
    let (mut is_done, mut text, mut next) = match outcome {
        AlarmOutcome::None => (true, "There is no alarm.".to_owned(), vec![doctor.clone()]),
        AlarmOutcome::Disarmed => {
            (true, "The alarm is disarmed, and writes are accepted.".into(), vec![doctor.clone()])
        }
        AlarmOutcome::Kept => {
            let only_learners = plan.members.iter().all(|room| room.member.is_learner || !room.is_full());
            let advice = match only_learners {
                true => "Remove the learner, and add it again later.",
                false => "Delete keys, or raise --quota-backend-bytes.",
            };
            let full = listed(&names(plan, MemberRoom::is_full));
            (
                false,
                format!("The alarm stays, because there is still no room on {full}. {advice}"),
                vec![du, again.clone()],
            )
        }
        AlarmOutcome::Returned(ids) => {
            let who = listed(&names(plan, |room| ids.contains(&room.member.id)));
            let text = format!("The alarm was disarmed, and has come back from {who}: its disk or its quota is full.");
            (false, text, vec![NextCommand::other("df -h").remark(format!("on {who}")), doctor.clone()])
        }
        AlarmOutcome::Unknown(why) => (false, format!("The alarm may still be raised: {why}."), vec![again.clone()]),
    };
    let unerased = names(plan, |room| room.error.as_deref() == Some(CANNOT_ERASE));
    if !unerased.is_empty() {
        text += &format!(" Deleted values stay on {}.", listed(&unerased));
        is_done = false;
    }
    if !failed.is_empty() {
        text += &format!(" Run this again for {}.", listed(&failed));
        (is_done, next) = (false, vec![doctor, again]);
    }
    (is_done, text, next)
}

fn to_json(plan: &ReclaimPlan, outcome: Option<&AlarmOutcome>, text: &str, next: &[String]) -> Value {
    let member = |room: &MemberRoom| {
        let [before, after] = [&room.before, &room.after].map(|status| status.as_ref().map(|status| status.db_size));
        json!({
            "name": room.member.name,
            "id": format!("{:x}", room.member.id),
            "is_learner": room.member.is_learner,
            "before_bytes": before,
            "after_bytes": after,
            "error": room.error,
        })
    };
    let alarm = match outcome {
        None if plan.has_alarm => "raised",
        None | Some(AlarmOutcome::None) => "none",
        Some(AlarmOutcome::Disarmed) => "disarmed",
        Some(AlarmOutcome::Kept | AlarmOutcome::Returned(_)) => "raised",
        Some(AlarmOutcome::Unknown(_)) => "unknown",
    };
    json!({
        "dry_run": outcome.is_none(),
        "compact_revision": plan.revision,
        "members": plan.members.iter().map(member).collect::<Value>(),
        "alarm": alarm,
        "text": text,
        "next": next,
    })
}
