//! The command `undelete`: gets a plan from `source`, asks the user, writes, and checks the result.

use std::collections::BTreeSet;

use quorate_archive::Point;
use quorate_command_line::flag::Flag;
use quorate_command_line::terminal::counted;
use quorate_command_line::time::parse_time;
use quorate_runtime::select;
use quorate_types::Error;
use quorate_undelete::{Live, Namespace, Plan, Rules, UndeleteError, Written};

use super::report::{Done, UndeleteReport};
use super::room::lack_of_room;
use super::source::{Choice, Finder};
use super::{DRY_RUN, FROM, IDENTITY, LIST, NAMESPACE, PREFIX, Request, SERIES, YES};
use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcClient, with_client};
use crate::failure::Failure;
use crate::screen::{self, say};
use crate::signals::Interrupt;

static AT: Flag<String> = Flag::text("at", "", "recover the keys that existed at this time (needs an archive)");
static REV: Flag<i64> = Flag::int("rev", "0", "recover the keys that existed at this revision");
static DELETED: Flag<String> =
    Flag::text("deleted", "", "recover the keys that were deleted in these revisions: 7, 7-90 or 7-");
static PLAN: Flag<String> = Flag::text("plan", "", "plan ID from a dry run; write only what that dry run showed");
pub(super) static OVERWRITE: Flag<bool> =
    Flag::switch("overwrite", "also overwrite keys that now have a different value");
pub(super) static DROP_LEASES: Flag<bool> =
    Flag::switch("drop-leases", "recover keys whose lease has expired or was revoked, without a lease");

/// Ends the value of `--plan` if the deletion may have begun earlier. The printed command names its revisions, so it
/// would not have this doubt by itself.
const PARTIAL: &str = "-partial";

/// `undelete`
pub static UNDELETE: Command = Command {
    long: "Recovers the keys of the most recent deletion by writing them again, and lists
the other deletions. With --rev or --at, it recovers the keys that existed at
that revision or time and are missing now. The values come from the cluster's
history. With --from they come from an archive (a continuous backup), or from
the latest state in a snapshot file.

The command shows its plan, and asks for confirmation. If it is interrupted,
run it again. The exit status is 7 if some keys are still missing or may be
missing.",
    examples: "  {program} undelete --prefix /app/\n  {program} undelete --prefix /app/ --from /mnt/archive --at \"10m ago\"\n  \
               {program} undelete --namespace shop",
    flags: &[
        &AT.definition,
        &DELETED.definition,
        &DROP_LEASES.definition,
        &DRY_RUN.definition,
        &FROM.definition,
        &IDENTITY.definition,
        &LIST.definition,
        &NAMESPACE.definition,
        &OVERWRITE.definition,
        &PLAN.definition,
        &PREFIX.definition,
        &REV.definition,
        &SERIES.definition,
        &YES.definition,
    ],
    ..command("undelete", "<key> | --prefix <prefix> | --namespace <name> [flags]", "Recovers deleted keys", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let request = Request::read(invocation, "undelete")?;
    let given = [&AT.definition, &REV.definition, &DELETED.definition].map(|flag| invocation.flags.has(flag));
    let choice = match given {
        [_, false, false] => Choice::Last,
        [false, true, false] if invocation.flag(&REV) > 0 => Choice::Moment(Point::Revision(invocation.flag(&REV))),
        [false, false, true] => deleted(&invocation.flag(&DELETED))
            .ok_or_else(|| Failure::arguments("--deleted needs revisions, such as 7, 7-90, or 7- for all since 7"))?,
        _ => return Err(Failure::arguments("give either --at, or --deleted, or --rev with a revision from 1 on")),
    };
    let invalid_pin = || Failure::arguments("--plan needs the value that --dry-run has printed");
    let pinned = invocation.flags.has(&PLAN.definition).then(|| pin(&invocation.flag(&PLAN)).ok_or_else(invalid_pin));
    let pinned = pinned.transpose()?;
    with_client(&request.options, async |client| {
        let (rt, cluster) = (client.rt().clone(), Live(client));
        let choice = match given[0] {
            true => Choice::Moment(Point::Time(parse_time(&rt, &invocation.flag(&AT)).map_err(Failure::arguments)?)),
            false => choice,
        };
        let unread = |error| request.failure(&error, "read and write");
        let header = cluster.header(&request.keys).await.map_err(unread)?;
        let rules = Rules {
            overwrites: invocation.flag(&OVERWRITE),
            drops_leases: invocation.flag(&DROP_LEASES),
            ..Rules::default()
        };
        let finder = Finder { rt: &rt, request: &request, cluster: &cluster, choice, rules };
        let (mut source, mut plan) = Box::pin(finder.plan(header.cluster_id)).await?;
        if let Some((revision, digest, is_partial)) = pinned {
            source.may_begin_earlier |= is_partial;
            if digest != plan.digest() {
                return Err(Failure::error(
                    "these are not the keys and values of that plan, so nothing was changed: run it again without --plan",
                ));
            }
            plan.keep_to(&cluster, revision).await.map_err(unread)?;
        }
        let shown_at = pinned.map_or(header.revision, |(revision, ..)| revision);
        let is_partial = source.may_begin_earlier || (source.is_before_teardown && !source.others.is_empty());
        let pin = format!("{shown_at}-{:08x}{}", plan.digest(), if is_partial { PARTIAL } else { "" });
        let is_guess = choice == Choice::Last;
        let lost =
            if source.deletion.is_some() { lost_namespaces(&cluster, &plan, is_guess).await } else { Vec::new() };
        let report = UndeleteReport { request: &request, source: &source, plan: &plan, is_guess, pin, lost };
        Box::pin(carry_out(&report, &cluster, shown_at)).await
    })
}

fn deleted(text: &str) -> Option<Choice> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse().ok()?, if last.is_empty() { i64::MAX } else { last.parse().ok()? });
    (1..=last).contains(&first).then_some(Choice::Deleted(first, last))
}

/// The cluster's revision at which a plan was shown, its digest, and whether it is [`PARTIAL`].
fn pin(text: &str) -> Option<(i64, u32, bool)> {
    let (revision, digest) = text.trim_end_matches(PARTIAL).split_once('-')?;
    Some((
        revision.parse().ok().filter(|revision| *revision > 0)?,
        u32::from_str_radix(digest, 16).ok()?,
        text.ends_with(PARTIAL),
    ))
}

/// The namespaces of Kubernetes that are missing in the cluster, and of which the plan has only a part. If the operator
/// has chosen the revisions, a namespace that the plan writes counts as whole.
async fn lost_namespaces(cluster: &Live<GrpcClient>, plan: &Plan, is_guess: bool) -> Vec<String> {
    let mut namespaces: BTreeSet<_> = plan.keys.iter().filter_map(|planned| Namespace::of(&planned.pair)).collect();
    namespaces.retain(|namespace| {
        let own = plan.keys.binary_search_by(|planned| planned.pair.key.cmp(&namespace.key()));
        is_guess || !own.is_ok_and(|at| plan.keys[at].is_written())
    });
    let keys: Vec<_> = namespaces.iter().map(Namespace::key).collect();
    // The user may lack the right to read them.
    let missing = cluster.missing(&Vec::from_iter(&keys)).await.unwrap_or_default();
    namespaces.into_iter().filter(|namespace| missing.contains(&&namespace.key())).map(|lost| lost.name).collect()
}

/// `shown_at` is the cluster's revision when the plan was made.
async fn carry_out(report: &UndeleteReport<'_>, cluster: &Live<GrpcClient>, shown_at: i64) -> Result<(), Failure> {
    let Request { invocation, is_json, keys, .. } = report.request;
    let (count, is_dry_run) = (report.writes(), invocation.flag(&DRY_RUN));
    let asks = count > 0 && !is_dry_run && !invocation.flag(&YES);
    match (is_json, asks) {
        (false, _) => say!("{}", report.text()),
        (true, true) => eprintln!("{}", report.text()),
        (true, false) => {}
    }
    if count == 0 || is_dry_run {
        return report.finish(None, is_dry_run);
    }
    if let Some(lack) = Box::pin(lack_of_room(&cluster.0, &keys.key, report.plan.bytes())).await {
        return Err(without_room(&cluster.0, report, &format!("nothing was changed: {lack}")));
    }
    if asks && !screen::has_keyboard() {
        if !is_json {
            say!("\n{}", report.pinned());
        }
        return Err(Failure::error("nothing was changed: without a terminal, add --yes to write these keys"));
    }
    if asks {
        screen::confirm(cluster.0.rt(), &format!("Write {}?", counted(count, "key"))).await?;
    }
    let interrupt = Interrupt::catch().map_err(|error| Failure::error(format!("cannot catch signals: {error}")))?;
    let (mut plan, mut written) = (report.plan.clone(), Written::default());
    let writing = async {
        plan.respect_deletions(cluster, keys, shown_at, &mut written).await?;
        plan.write(cluster, &mut written).await?;
        let deleted: BTreeSet<_> = plan.came_and_went(cluster, keys, shown_at).await?.into_iter().collect();
        let deleted_again = plan.deleted_again(cluster, written).await?;
        let missing: BTreeSet<_> =
            cluster.missing(&Vec::from_iter(deleted.iter().copied())).await?.into_iter().collect();
        let revived = deleted.difference(&missing).filter(|key| deleted_again.binary_search(key).is_err());
        let revived = revived.map(|key| (*key).clone()).collect();
        Ok(Done { written, deleted_again: deleted_again.into_iter().cloned().collect(), revived })
    };
    let done = select! {
        biased;
        done = writing => done,
        () = interrupt.came() => Err(UndeleteError::Other("interrupted".to_owned())),
    };
    match done {
        Ok(done) => report.finish(Some(&done), false),
        Err(error) => Err(unfinished(&cluster.0, report, &error, written)),
    }
}

/// Says how to go on.
fn unfinished(client: &GrpcClient, report: &UndeleteReport<'_>, error: &UndeleteError, written: Written) -> Failure {
    let UndeleteReport { request, source, .. } = report;
    // `10m ago` would be another moment in the next run, and the last deletion may be another one.
    let selection = source.selection();
    let state = format!("{} of {} are known to be written", written.keys, counted(report.writes(), "key"));
    if !error.is(Error::NoSpace) {
        let failure = request.failure(error, "read and write");
        return failure.map_text(|text| format!("{text}; {state}, and a run with {selection} writes the rest"));
    }
    without_room(client, report, &format!("{error}; {state}"))
}

/// Says `what` has happened, and how to make room. The advice must never cost the values that are still to be written.
fn without_room(client: &GrpcClient, report: &UndeleteReport<'_>, what: &str) -> Failure {
    let (request, selection) = (report.request, report.source.selection());
    if !request.from.is_empty() {
        return Failure::error(format!(
            "{what}: make room with `reclaim`, which drops the cluster's history and leaves --from as it is, \
             and then run this again with {selection}"
        ));
    }
    // The file of an earlier rescue may be the only copy of other values.
    let mut files = std::iter::once("rescue.db".to_owned()).chain((2..).map(|number| format!("rescue-{number}.db")));
    let file = files.find(|file| !client.rt().exists(file.as_ref()).unwrap_or(false)).expect("the names never end");
    if !request.is_json {
        let url = client.endpoint().map_or(&request.options.endpoints[0], |endpoint| &endpoint.text);
        say!("\n{}", report.rescue(&file, url));
    }
    Failure::error(format!(
        "{what}. Do not compact yet, because the history may be the only copy: first `snapshot save {file}`, \
         then `reclaim`, then run this again with --from {file} {selection}"
    ))
}
