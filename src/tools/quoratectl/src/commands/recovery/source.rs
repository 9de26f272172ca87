//! Finds what `undelete` is to write back: in the cluster's history, in a snapshot or in an archive. It notes what else
//! that source shows, and what it cannot show.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_archive::Point;
use quorate_runtime::Rt;
use quorate_undelete::{
    ArchivedPast, Deletion, Deletions, EarlyDeletions, Live, Origin, Past, Plan, Rules, Span, StoredPast, Teardown,
    UndeleteError, Wanted,
};

use super::{Request, revisions};
use crate::client::GrpcClient;
use crate::failure::Failure;

const LIVE: &str = "the cluster's history";
const SNAPSHOT: &str = "the snapshot";
const ARCHIVE: &str = "the archive";
const NEEDS_FROM: &str = "earlier ones need --from with a snapshot or an archive";

/// What the operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The last deletion.
    Last,
    /// What these revisions have deleted. `i64::MAX` is no end.
    Deleted(i64, i64),
    /// The keys of a moment.
    Moment(Point),
}

/// Where the earlier values are from.
#[derive(Default)]
pub(super) struct Source {
    pub place: &'static str,
    /// The revision of the values, or the one before the deletion.
    pub revision: i64,
    pub deletion: Option<Deletion>,
    /// The deletion of the namespace began after `revision`.
    pub is_before_teardown: bool,
    /// The namespace also gets the objects that these revisions have deleted before it.
    pub early: Option<(i64, i64)>,
    /// The other deletions that were seen and are not undone, the oldest first.
    pub others: Vec<Other>,
    /// The revisions that were searched.
    pub searched: Option<Span>,
    /// The deletion may have begun before them.
    pub may_begin_earlier: bool,
    /// The values are from a file without a checksum.
    pub is_unchecked: bool,
    pub origins: BTreeMap<i64, Origin>,
    /// What the archive lacks, and where it ends.
    pub notes: Vec<String>,
}

/// A deletion that is not a part of the plan.
pub(super) struct Other {
    pub deletion: Deletion,
    /// Those of its keys that are missing in the cluster, and were not deleted again later.
    pub missing: Vec<Bytes>,
}

impl Source {
    /// The flag that chooses the same values again, whatever happens meanwhile.
    pub fn selection(&self) -> String {
        match self.deletion.as_ref().map(|deletion| (deletion.first, deletion.last)).or(self.early) {
            Some((first, last)) => format!("--deleted {}", revisions(first, last)),
            None => format!("--rev {}", self.revision),
        }
    }
}

/// A deletion in one stretch of history.
enum Find {
    Keys(Deletion, Deletions),
    Namespace(Teardown, EarlyDeletions),
}

impl Find {
    /// Its last known revision.
    fn revision(&self) -> Option<i64> {
        match self {
            Self::Keys(deletion, _) => Some(deletion.last),
            Self::Namespace(Teardown::At { revision, .. }, _) => Some(*revision),
            Self::Namespace(..) => None,
        }
    }
}

pub(super) struct Finder<'a> {
    pub rt: &'a Rt,
    pub request: &'a Request<'a>,
    pub cluster: &'a Live<GrpcClient>,
    pub choice: Choice,
    pub rules: Rules,
}

impl Finder<'_> {
    pub async fn plan(&self, cluster_id: u64) -> Result<(Source, Plan), Failure> {
        let from = &self.request.from;
        let point = if let Choice::Moment(point) = self.choice { point } else { Point::Latest };
        let is_snapshot = self.request.is_from_snapshot(self.rt);
        self.request.check_point(self.rt, point)?;
        if from.is_empty() {
            return self.plan_in(self.cluster, LIVE).await;
        }
        if is_snapshot {
            let copy = self.request.snapshot(self.rt)?;
            let (source, plan) = match self.choice == Choice::Last && !self.has_lost_namespace(&copy).await? {
                true => self.plan_last_state(&copy).await?,
                false => self.plan_in(&copy, SNAPSHOT).await?,
            };
            let notes = Vec::from_iter(copy.warning().map(str::to_owned));
            return Ok((Source { is_unchecked: copy.warning().is_some(), notes, ..source }, plan));
        }
        // What the archive lacks after its last whole state is judged by `later_deletion`.
        let opened_at = if point == Point::Latest { Point::LastWhole } else { point };
        let archive = self.request.archive(self.rt, opened_at, Some(cluster_id)).await?;
        let (mut source, plan) = if point == Point::Latest {
            self.plan_from_archive(&*archive, cluster_id).await?
        } else {
            let copy = archive.at(point).await.map_err(Failure::error)?;
            self.plan_at(&copy, copy.revisions().newest, ARCHIVE).await?
        };
        let shown =
            source.others.iter().map(|other| &other.deletion).rev().take(self.request.shown(super::SHOWN_DELETIONS));
        let mut timed: BTreeSet<_> = shown.chain(&source.deletion).map(|deletion| deletion.last).collect();
        timed.insert(source.revision + i64::from(source.is_before_teardown));
        source.origins = archive.origins(&timed).await.map_err(Failure::error)?;
        source.notes = archive.notes();
        Ok((source, plan))
    }

    /// The last state of a snapshot, with the deletions before it: the snapshot may have been saved after the mishap.
    async fn plan_last_state(&self, copy: &impl Past) -> Result<(Source, Plan), Failure> {
        let span = self.span(copy).await?;
        let (mut source, plan) = self.plan_at(copy, span.newest, SNAPSHOT).await?;
        if self.request.namespace.is_none() {
            let all = Deletions::read(copy, &self.request.keys, span).await.map_err(|error| self.unread(&error))?;
            source.others = self.others(&all, &plan).await.map_err(|error| self.unread(&error))?;
            source.searched = Some(span);
        }
        Ok((source, plan))
    }

    /// True if the namespace that is wanted is deleted in the snapshot's last state, or being deleted.
    async fn has_lost_namespace(&self, copy: &impl Past) -> Result<bool, Failure> {
        if self.request.namespace.is_none() {
            return Ok(false);
        }
        let found = self.search(copy, self.span(copy).await?).await?;
        Ok(!matches!(found, None | Some(Find::Namespace(Teardown::At { is_undone: true, .. }, _))))
    }

    async fn plan_in(&self, past: &impl Past, place: &'static str) -> Result<(Source, Plan), Failure> {
        if let Choice::Moment(Point::Revision(revision)) = self.choice {
            return self.plan_at(past, revision, place).await;
        }
        let span = self.span(past).await?;
        match self.search(past, span).await? {
            Some(found) => self.plan_before(past, span, found, place).await,
            None => Err(self.no_deletion(place, span, if place == LIVE { NEEDS_FROM } else { "try an earlier one" })),
        }
    }

    /// Reads further and further back, until it has the whole of a deletion.
    async fn plan_from_archive(&self, archive: &dyn ArchivedPast, cluster_id: u64) -> Result<(Source, Plan), Failure> {
        let (mut read, mut best) = (Vec::new(), None::<(Box<dyn StoredPast>, Span, Find)>);
        for window in archive.windows() {
            let copy = match archive.history(window).await {
                // The plan then says that the deletion may have begun earlier.
                Err(_) if best.is_some() => break,
                copy => copy.map_err(Failure::error)?,
            };
            let span = self.span(&copy).await?;
            read.push(span);
            let known = best.as_ref().map(|(.., known)| known.revision());
            // An earlier series may end before the deletion that a later one has.
            match self.search(&copy, span).await?.filter(|found| Some(found.revision()) >= known) {
                Some(found) if !self.needs_earlier(span, &found) => {
                    best = Some((copy, span, found));
                    break;
                }
                Some(found) => best = Some((copy, span, found)),
                None if known.is_some() || span.oldest <= 1 => break,
                None => {}
            }
        }
        let oldest = read.iter().map(|span| span.oldest).min().unwrap_or(1);
        archive.add_skipped(&mut read).await.map_err(Failure::error)?;
        let whole = Span { oldest, newest: archive.end().revision };
        let Some((copy, span, found)) = best else {
            let gaps =
                Span::gaps(&read).into_iter().map(|(first, last)| format!("It lacks the revisions {first} to {last}."));
            let notes = Vec::from_iter(gaps.chain(archive.notes())).join(" ");
            let failure = self.no_deletion(ARCHIVE, whole, "--rev or --at give the keys of any moment in it");
            return Err(failure.map_text(|text| format!("{text}. {notes}")));
        };
        let (source, plan) = self.plan_before(&copy, span, found, ARCHIVE).await?;
        if let Some(why) = self.later_deletion(archive, cluster_id, span, read).await? {
            let selection = source.selection();
            return Err(Failure::error(format!(
                "{why}. To take the last one before that all the same, give {selection}"
            )));
        }
        Ok((source, plan))
    }

    /// Says why a deletion that was found in `span` may not be the last one. `read` has all that was read of the archive.
    async fn later_deletion(
        &self,
        archive: &dyn ArchivedPast,
        cluster_id: u64,
        span: Span,
        mut read: Vec<Span>,
    ) -> Result<Option<String>, Failure> {
        if matches!(self.choice, Choice::Deleted(_, last) if last < i64::MAX) {
            return Ok(None);
        }
        let end = archive.end();
        // The revisions of another cluster say nothing about this archive.
        if archive.cluster_id() == cluster_id {
            let live = self.span(self.cluster).await?;
            let later = Span { oldest: live.oldest.max(span.newest), ..live };
            let last = Finder { choice: Choice::Last, ..*self };
            if later.oldest < later.newest
                && let Some(revision) = last.search(self.cluster, later).await?.and_then(|found| found.revision())
            {
                return Ok(Some(format!(
                    "{LIVE} has a later deletion than the archive, in revision {revision}: leave out --from. The archive \
                     ends with {end}"
                )));
            }
            read.push(live);
        }
        let known = archive.last_known_revision();
        read.push(Span { oldest: known, newest: known });
        let gap = Span::gaps(&read).into_iter().rfind(|(first, _)| *first > span.newest);
        Ok(gap.map(|(first, last)| {
            format!(
                "there is a gap: neither the archive nor {LIVE} has the revisions {first} to {last}, so the last deletion \
                 is unknown"
            )
        }))
    }

    async fn span(&self, past: &impl Past) -> Result<Span, Failure> {
        past.span(&self.request.keys).await.map_err(|error| self.unread(&error))
    }

    async fn search(&self, past: &impl Past, span: Span) -> Result<Option<Find>, Failure> {
        if let Some(namespace) = &self.request.namespace {
            let teardown = namespace.teardown(past, span).await.map_err(|error| self.unread(&error))?;
            let Teardown::At { revision, .. } = teardown else {
                return Ok((teardown == Teardown::Begun).then(|| Find::Namespace(teardown, EarlyDeletions::default())));
            };
            let chosen = if let Choice::Deleted(first, last) = self.choice { Some(first..=last) } else { None };
            let early = Box::pin(namespace.early_deletions(past, span, revision, chosen.clone())).await;
            let early = early.map_err(|error| self.unread(&error))?;
            let is_meant = chosen.is_none_or(|chosen| chosen.contains(&revision) || !early.objects.is_empty());
            return Ok(is_meant.then_some(Find::Namespace(teardown, early)));
        }
        let all = Deletions::read(past, &self.request.keys, span).await.map_err(|error| self.unread(&error))?;
        let deletion = match self.choice {
            Choice::Deleted(first, last) => all.between(first, last),
            _ => all.list().pop(),
        };
        Ok(deletion.map(|deletion| Find::Keys(deletion, all)))
    }

    /// True if the beginning of what was found may lie before `span`.
    fn needs_earlier(&self, span: Span, found: &Find) -> bool {
        match (found, self.choice) {
            (Find::Namespace(Teardown::Begun, _), _) => true,
            (_, Choice::Deleted(first, _)) => first <= span.oldest && span.oldest > 1,
            (Find::Namespace(_, early), _) => early.may_begin_earlier,
            (Find::Keys(deletion, all), _) => self.request.is_prefix && all.may_begin_earlier(deletion),
        }
    }

    async fn plan_at(&self, past: &impl Past, revision: i64, place: &'static str) -> Result<(Source, Plan), Failure> {
        self.plan_with(past, revision, &EarlyDeletions::default(), place).await
    }

    /// The keys at `revision`. A namespace also gets the objects of `early`.
    async fn plan_with(
        &self,
        past: &impl Past,
        revision: i64,
        early: &EarlyDeletions,
        place: &'static str,
    ) -> Result<(Source, Plan), Failure> {
        let Request { keys, namespace, .. } = self.request;
        let wanted =
            namespace.as_ref().map_or(Wanted::At(revision), |namespace| Wanted::Namespace(namespace, revision, early));
        let plan =
            Plan::make(past, self.cluster, keys, wanted, self.rules).await.map_err(|error| self.unread(&error))?;
        let subject = self.request.subject();
        if plan.keys.is_empty() {
            return Err(Failure::error(format!(
                "at revision {revision}, {place} has no {subject}: `history` shows when it had"
            )));
        }
        if let Some(namespace) = namespace {
            let own = plan.keys.iter().find(|planned| planned.pair.key == namespace.key());
            let own = own.expect("a plan with objects has their namespace");
            if own.is_terminating() {
                return Err(Failure::error(format!(
                    "at revision {revision}, Kubernetes was deleting {subject} already: choose an earlier moment, or none"
                )));
            }
            let is_ending = namespace.is_being_deleted(self.cluster, &own.pair).await;
            if is_ending.map_err(|error| self.unread(&error))? {
                return Err(Failure::error(format!(
                    "Kubernetes is still deleting {subject}, and would delete the objects again: wait until it is gone. If \
                     it hangs, remove the finalizers of the objects that are left"
                )));
            }
        }
        Ok((Source { place, revision, ..Source::default() }, plan))
    }

    async fn plan_before(
        &self,
        past: &impl Past,
        span: Span,
        found: Find,
        place: &'static str,
    ) -> Result<(Source, Plan), Failure> {
        let Span { oldest, newest } = span;
        let may_begin_earlier = self.needs_earlier(span, &found);
        if let Choice::Deleted(_, last) = self.choice
            && (may_begin_earlier || (place != LIVE && (newest + 1..i64::MAX).contains(&last)))
        {
            let advice = if place == LIVE { NEEDS_FROM } else { "take them first, and the others in a second run" };
            let known = revisions(oldest + 1, newest);
            return Err(Failure::error(format!(
                "without a gap, {place} has only the deletions of the revisions {known}: {advice}"
            )));
        }
        let (deletion, all) = match found {
            Find::Keys(deletion, all) => (deletion, all),
            Find::Namespace(Teardown::At { revision, .. }, early) => {
                let (source, plan) = Box::pin(self.plan_teardown(past, revision, &early, place)).await?;
                let searched = may_begin_earlier.then_some(span);
                return Ok((Source { is_before_teardown: true, searched, may_begin_earlier, ..source }, plan));
            }
            Find::Namespace(..) => {
                let advice =
                    if place == LIVE { "give --from with an archive or an earlier snapshot, or" } else { "choose" };
                return Err(Failure::error(format!(
                    "{place} has the revisions {oldest} to {newest}, and they do not show when the deletion of {} began: \
                     {advice} a moment before it with --rev or --at",
                    self.request.subject()
                )));
            }
        };
        let plan = Plan::make(past, self.cluster, &self.request.keys, Wanted::Before(&deletion), self.rules).await;
        let plan = plan.map_err(|error| self.unread(&error))?;
        let others = self.others(&all, &plan).await.map_err(|error| self.unread(&error))?;
        let (revision, deletion, searched) = (deletion.first - 1, Some(deletion), Some(span));
        Ok((Source { place, revision, deletion, others, searched, may_begin_earlier, ..Source::default() }, plan))
    }

    /// The namespace just before its `mark`. The objects of `early` are written if the operator has chosen them, and
    /// listed otherwise.
    async fn plan_teardown(
        &self,
        past: &impl Past,
        mark: i64,
        early: &EarlyDeletions,
        place: &'static str,
    ) -> Result<(Source, Plan), Failure> {
        if let Choice::Deleted(first, last) = self.choice {
            let (source, plan) = self.plan_with(past, mark - 1, early, place).await?;
            return Ok((Source { early: Some((first, last.min(mark))), ..source }, plan));
        }
        let (mut source, plan) = self.plan_at(past, mark - 1, place).await?;
        let keys = Vec::from_iter(early.objects.iter().map(|(_, pair)| &pair.key));
        let missing = BTreeSet::from_iter(self.cluster.missing(&keys).await.map_err(|error| self.unread(&error))?);
        for (revision, pair) in early.objects.iter().filter(|(_, pair)| missing.contains(&pair.key)) {
            let keys = [(pair.key.clone(), *revision)].into();
            let deletion = Deletion { keys, first: *revision, last: *revision, earlier: None };
            source.others.push(Other { deletion, missing: vec![pair.key.clone()] });
        }
        Ok((source, plan))
    }

    async fn others(&self, all: &Deletions, plan: &Plan) -> Result<Vec<Other>, UndeleteError> {
        let (mut others, mut known) =
            (Vec::new(), BTreeSet::from_iter(plan.keys.iter().map(|planned| planned.pair.key.clone())));
        for deletion in all.list().into_iter().rev() {
            let missing = deletion.keys.keys().filter(|key| known.insert((*key).clone())).cloned().collect();
            others.push(Other { deletion, missing });
        }
        let deleted: Vec<_> = others.iter().flat_map(|other| &other.missing).collect();
        let missing: BTreeSet<_> = self.cluster.missing(&deleted).await?.into_iter().cloned().collect();
        others.retain_mut(|other| {
            other.missing.retain(|key| missing.contains(key));
            !other.missing.is_empty()
        });
        others.reverse();
        Ok(others)
    }

    fn no_deletion(&self, place: &str, Span { oldest, newest }: Span, advice: &str) -> Failure {
        let (first, last) = if let Choice::Deleted(first, last) = self.choice { (first, last) } else { (1, i64::MAX) };
        let advice = if oldest > 1 && first <= oldest { advice } else { "check the spelling, or see `history`" };
        let asked = if self.choice == Choice::Last { String::new() } else { format!(" in {}", revisions(first, last)) };
        Failure::error(format!(
            "{place} has the revisions {oldest} to {newest}, and no deletion of {}{asked}: {advice}",
            self.request.subject()
        ))
    }

    fn unread(&self, error: &UndeleteError) -> Failure {
        self.request.failure(error, "read and write")
    }
}
