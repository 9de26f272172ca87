//! The command `undelete`: finds the source, makes the plan with `quorate_undelete`, asks the user, and writes.

use std::io::{self, IsTerminal as _};

use quorate_archive::Point;
use quorate_runtime::{Rt, select, spawn};
use quorate_undelete::{Deletion, Live, Past, Plan, Rules, Span, UndeleteError, Wanted, Written, last_deletion};
use quorate_utl::terminal::counted;
use quorate_utl::{ArchivedPast, Origin, PastCopy, parse_time};

use super::report::{Report, Source};
use super::{FROM, IDENTITY, PREFIX, Request, SERIES};
use crate::cli::flag::Flag;
use crate::cli::{Body, Command, Invocation};
use crate::client::{GrpcClient, with_client};
use crate::failure::Failure;
use crate::screen::say;
use crate::signals::Interrupt;

pub(super) static AT: Flag<String> = Flag::text("at", "", "the keys of this time; needs an archive");
pub(super) static REV: Flag<i64> = Flag::int("rev", "0", "the keys of this revision");
pub(super) static OVERWRITE: Flag<bool> = Flag::switch("overwrite", "also replace values that differ now");
pub(super) static DROP_LEASES: Flag<bool> = Flag::switch("drop-leases", "write keys whose lease has ended, without it");
static DRY_RUN: Flag<bool> = Flag::switch("dry-run", "only show the plan");
static YES: Flag<bool> = Flag::switch("yes", "write without asking");

/// `undelete`
pub static UNDELETE: Command = Command {
    name: "undelete",
    usage: "<key> | --prefix <prefix> [flags]",
    short: "Writes deleted keys back",
    long: "Writes the keys of the last deletion back, as new writes. With --rev or --at it\n\
           writes the missing keys of that moment. They come from the cluster's history,\n\
           or --from an archive or a snapshot file, which gives its last state.\n\n\
           It shows its plan and asks first. It can be run again after an interruption.",
    examples: "  {program} undelete --prefix /app/\n  {program} undelete --prefix /app/ --from /mnt/archive --at \"10m ago\"",
    flags: &[
        &AT.definition,
        &DROP_LEASES.definition,
        &DRY_RUN.definition,
        &FROM.definition,
        &IDENTITY.definition,
        &OVERWRITE.definition,
        &PREFIX.definition,
        &REV.definition,
        &SERIES.definition,
        &YES.definition,
    ],
    body: Body::Run(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let request = Request::read(invocation, "undelete")?;
    let (has_time, has_revision) = (invocation.flags.has(&AT.definition), invocation.flags.has(&REV.definition));
    if has_revision && (has_time || invocation.flag(&REV) < 1) {
        return Err(Failure::arguments("give either --at, or --rev with a revision from 1 on"));
    }
    with_client(&request.options, async |client| {
        let rt = client.rt().clone();
        let point = match (has_time, has_revision) {
            (true, _) => Point::Time(parse_time(&rt, &invocation.flag(&AT)).map_err(Failure::arguments)?),
            (_, true) => Point::Revision(invocation.flag(&REV)),
            _ => Point::Latest,
        };
        let rules = Rules { overwrites: invocation.flag(&OVERWRITE), drops_leases: invocation.flag(&DROP_LEASES) };
        let undeleter = Undeleter { rt, request: &request, cluster: Live(client), rules };
        let (source, plan) = Box::pin(undeleter.plan(point)).await?;
        Box::pin(undeleter.carry_out(&source, plan)).await
    })
}

struct Undeleter<'a> {
    rt: Rt,
    request: &'a Request<'a>,
    cluster: Live<GrpcClient>,
    rules: Rules,
}

impl Undeleter<'_> {
    async fn plan(&self, point: Point) -> Result<(Source, Plan), Failure> {
        let Request { from, keys, invocation, .. } = self.request;
        let is_snapshot = !from.is_empty() && PastCopy::is_snapshot(&self.rt, from);
        if matches!(point, Point::Time(_)) && (from.is_empty() || is_snapshot) {
            return Err(Failure::arguments(
                "only an archive knows times: give it with --from, or use --rev with a revision that `history` shows",
            ));
        }
        let cluster_id = self.cluster.header(keys).await.map_err(|error| self.unread(&error))?.cluster_id;
        let revision = if let Point::Revision(revision) = point { Some(revision) } else { None };
        if is_snapshot {
            let copy = PastCopy::of_snapshot(&self.rt, from.as_ref()).map_err(Failure::error)?;
            return self.plan_at(&copy, revision.unwrap_or(copy.revision()), "the snapshot").await;
        }
        if from.is_empty() {
            let place = "the cluster's history";
            return match revision {
                Some(revision) => self.plan_at(&self.cluster, revision, place).await,
                None => match self.search(&self.cluster).await? {
                    (_, Some(deletion)) => self.plan_before(&self.cluster, deletion, place, None).await,
                    (span, None) => {
                        Err(self.no_deletion(place, span, "earlier ones need --from with a snapshot or an archive"))
                    }
                },
            };
        }
        let archive = ArchivedPast::open_with(
            &self.rt,
            from,
            &invocation.flag(&IDENTITY),
            point,
            &invocation.flag(&SERIES),
            Some(cluster_id),
        )
        .await
        .map_err(Failure::error)?;
        if point == Point::Latest {
            return self.plan_from_archive(&archive).await;
        }
        let copy = archive.at(point).await.map_err(Failure::error)?;
        let (source, plan) = self.plan_at(&copy, copy.revision(), "the archive").await?;
        Ok((Source { origin: origin_of(&archive, source.revision).await?, ..source }, plan))
    }

    /// Reads further and further back, until it has the whole of a deletion.
    async fn plan_from_archive(&self, archive: &ArchivedPast) -> Result<(Source, Plan), Failure> {
        let (mut oldest, mut found) = (i64::MAX, None);
        for window in archive.windows() {
            let copy = archive.history(window).await.map_err(Failure::error)?;
            let (span, deletion) = self.search(&copy).await?;
            oldest = oldest.min(span.oldest);
            // An earlier series may end before the deletion that a later one has.
            let is_last = |deletion: &Deletion| {
                found.as_ref().is_none_or(|(_, known): &(PastCopy, Deletion)| deletion.last >= known.last)
            };
            let is_whole = |deletion: &Deletion| deletion.first > window.first_revision() || oldest <= 1;
            match deletion.filter(is_last) {
                Some(deletion) if is_whole(&deletion) => {
                    found = Some((copy, deletion));
                    break;
                }
                Some(deletion) => found = Some((copy, deletion)),
                None if found.is_some() => break,
                None => {}
            }
        }
        let Some((copy, deletion)) = found else {
            let span = Span { oldest, newest: archive.end().revision };
            return Err(self.no_deletion("the archive", span, "--rev or --at give the keys of any moment in it"));
        };
        let origin = origin_of(archive, deletion.last).await?;
        self.plan_before(&copy, deletion, "the archive", origin).await
    }

    async fn search(&self, past: &impl Past) -> Result<(Span, Option<Deletion>), Failure> {
        let keys = &self.request.keys;
        let span = past.span(keys).await.map_err(|error| self.unread(&error))?;
        Ok((span, last_deletion(past, keys, span).await.map_err(|error| self.unread(&error))?))
    }

    async fn plan_at(&self, past: &impl Past, revision: i64, place: &'static str) -> Result<(Source, Plan), Failure> {
        let plan = Plan::make(past, &self.cluster, &self.request.keys, Wanted::At(revision), self.rules).await;
        let plan = plan.map_err(|error| self.unread(&error))?;
        if plan.keys.is_empty() {
            let subject = self.request.subject();
            return Err(Failure::error(format!(
                "at revision {revision}, {place} has no {subject}: `history` shows when it had"
            )));
        }
        Ok((Source { place, revision, deletion: None, origin: None }, plan))
    }

    async fn plan_before(
        &self,
        past: &impl Past,
        deletion: Deletion,
        place: &'static str,
        origin: Option<Origin>,
    ) -> Result<(Source, Plan), Failure> {
        let plan = Plan::make(past, &self.cluster, &self.request.keys, Wanted::Before(&deletion), self.rules).await;
        let source = Source { place, revision: deletion.first - 1, deletion: Some(deletion), origin };
        Ok((source, plan.map_err(|error| self.unread(&error))?))
    }

    fn no_deletion(&self, place: &str, Span { oldest, newest }: Span, advice: &str) -> Failure {
        let advice = if oldest > 1 { advice } else { "check the spelling, or see `history`" };
        let subject = self.request.subject();
        Failure::error(format!("{place} has no deletion of {subject} in the revisions {oldest} to {newest}: {advice}"))
    }

    fn unread(&self, error: &UndeleteError) -> Failure {
        self.request.failure(error, "read and write")
    }

    async fn carry_out(&self, source: &Source, plan: Plan) -> Result<(), Failure> {
        let Request { invocation, is_json, .. } = self.request;
        let report = Report::new(self.request, source, &plan);
        let (count, is_dry_run) = (report.writes, invocation.flag(&DRY_RUN));
        let asks = count > 0 && !is_dry_run && !invocation.flag(&YES);
        match (is_json, asks) {
            (false, _) => say!("{}", report.plan),
            (true, true) => eprintln!("{}", report.plan),
            (true, false) => {}
        }
        if count == 0 || is_dry_run {
            report.finish(None);
            return Ok(());
        }
        if asks {
            self.ask(count).await?;
        }
        let interrupt = Interrupt::catch().map_err(|error| Failure::error(format!("cannot catch signals: {error}")))?;
        let mut written = Written::default();
        let done = select! {
            biased;
            done = plan.write(&self.cluster, &mut written) => done.map_err(|error| self.unread(&error)),
            () = interrupt.came() => Err(Failure::error("interrupted")),
        };
        // A time like `10m ago` would be another moment in the next run.
        let exact =
            invocation.flags.has(&AT.definition).then(|| format!(" with --rev {} in place of --at", source.revision));
        let (count, exact) = (counted(count, "key"), exact.unwrap_or_default());
        let rest = format!(
            "; {} of {count} are known to be written, and the same command{exact} writes the rest",
            written.keys
        );
        done.map_err(|failure| failure.map_text(|text| text + &rest))?;
        report.finish(Some(written));
        Ok(())
    }

    async fn ask(&self, count: usize) -> Result<(), Failure> {
        if !io::stdin().is_terminal() {
            return Err(Failure::error("nothing was changed: without a terminal, add --yes to write these keys"));
        }
        eprint!("\nWrite {}? [y/N] ", counted(count, "key"));
        let answer = spawn::run_on(&*self.rt.worker("question"), || io::stdin().lines().next()).await;
        match answer {
            Ok(Some(Ok(line))) if ["y", "yes"].contains(&line.trim().to_lowercase().as_str()) => Ok(()),
            _ => Err(Failure::error("nothing was changed")),
        }
    }
}

async fn origin_of(archive: &ArchivedPast, revision: i64) -> Result<Option<Origin>, Failure> {
    Ok(archive.origins(&[revision].into()).await.map_err(Failure::error)?.remove(&revision))
}
