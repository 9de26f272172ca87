//! Finds the series that has a wanted state. It refuses, and does not guess, if two logs could be meant, or if the archive
//! cannot show that a state is the wanted one.

use std::collections::BTreeMap;

use quorate_runtime::invariant_in_tests;
use quorate_types::{ClusterId, Quoted};

use crate::archive::Archive;
use crate::catalog::{Catalog, Moment, Series};
use crate::error::ArchiveError;
use crate::flaws::{self, Flaw};
use crate::owner::{Identity, Owner};
use crate::times::Utc;

/// A wanted state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// The last state. It is refused if the archive shows that the cluster had later ones.
    Latest,
    /// The last state that can be restored, even if the cluster had later ones.
    LastWhole,
    /// The state before the first entry that is later than this, in milliseconds since 1970.
    Time(u64),
    /// The last state with this revision.
    Revision(i64),
    /// The state after this entry.
    Index(u64),
}

impl Point {
    /// True if `moment` is not after this point.
    pub fn includes(self, moment: Moment) -> bool {
        match self {
            Self::Latest | Self::LastWhole => true,
            Self::Time(time_ms) => moment.time_ms <= time_ms,
            Self::Revision(revision) => moment.revision <= revision,
            Self::Index(index) => moment.index <= index,
        }
    }

    /// True if `moment` has the revision or the entry that is wanted.
    pub fn is_at(self, moment: Moment) -> bool {
        self == Self::Revision(moment.revision) || self == Self::Index(moment.index)
    }

    fn text(self) -> String {
        match self {
            Self::Latest | Self::LastWhole => "its last state".to_owned(),
            Self::Time(time_ms) => Utc(time_ms).to_string(),
            Self::Revision(revision) => format!("revision {revision}"),
            Self::Index(index) => format!("entry {index}"),
        }
    }
}

/// A stretch of a series.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    series: &'a Series,
    start: Moment,
    end: Moment,
}

impl Catalog {
    /// The series that has `point`. `named` is the id or the number of the only series to consider, or the id of a cluster.
    /// If it is empty and there is a `cluster`, only the series of that cluster are considered.
    ///
    /// Also returns the point to replay to. That is `point`, unless abandoned entries have its revision too.
    pub async fn choose(
        &self,
        archive: &Archive,
        point: Point,
        named: &str,
        cluster: Option<ClusterId>,
    ) -> Result<(&Series, Point), ArchiveError> {
        let mut wanted = self.wanted(named, cluster).map_err(ArchiveError::Refused)?;
        let unnamed = || self.series.iter().filter(|series| !series.is_named());
        let refusal = |series: &Series| ArchiveError::Refused(Flaw::Unnamed { series: series.id }.to_string());
        // A series without a name may be of any cluster, so it is taken only if it is asked for.
        wanted.retain(|series| series.is_named() || !named.is_empty());
        if wanted.is_empty() {
            return Err(refusal(unnamed().next_back().expect("only such series were left out")));
        }
        wanted = flaws::without_undone(archive, wanted).await?;
        let is_by_time = !matches!(point, Point::Revision(_) | Point::Index(_));
        if is_by_time && wanted.len() > 1 {
            keep_the_owners(archive, &mut wanted, point).await?;
            refuse_several_clusters(&wanted, point)?;
        }
        let stretches = wanted.iter().flat_map(|series| series.stretches().into_iter().map(move |one| (*series, one)));
        let all: Vec<_> = stretches.map(|(series, (start, end))| Candidate { series, start, end }).collect();
        if all.is_empty() {
            let none = "the archive has no complete snapshot, so nothing can be restored: a running member writes one";
            return Err(ArchiveError::Refused(none.to_owned()));
        }
        let begun = || all.iter().filter(|candidate| point.includes(candidate.start));
        let has_point = |Candidate { end, .. }: &&Candidate| {
            !point.includes(*end) || point.is_at(*end) || point == Point::Time(end.time_ms)
        };
        let chosen = begun().filter(has_point).max_by_key(|candidate| candidate.end.index).or_else(|| {
            let last = begun().max_by_key(|candidate| candidate.end.index)?;
            // A stretch that has ended before the time has the state of that time if nothing has changed in between.
            let is_resumed = |next: &Candidate| {
                let is_same = (next.series.cluster, next.start.index) == (last.series.cluster, last.end.index);
                is_same && !point.includes(next.start)
            };
            match point {
                Point::Latest | Point::LastWhole => Some(last),
                Point::Time(_) => all.iter().any(is_resumed).then_some(last),
                Point::Revision(_) | Point::Index(_) => None,
            }
        });
        let chosen = chosen.ok_or_else(|| ArchiveError::Refused(lacking(&all, point)))?;
        invariant_in_tests!(point.includes(chosen.start), "a restore begins with a snapshot from before its point");
        invariant_in_tests!(
            is_by_time || !point.includes(chosen.end) || point.is_at(chosen.end),
            "a restore reaches the revision or the entry that was asked for"
        );
        for other in begun().filter(|other| other.series.id != chosen.series.id) {
            let competes = if is_by_time { !was_forced_from(archive, chosen, other).await? } else { has_point(&other) };
            if competes && !chosen.series.shares_log_with(other.series, archive).await? {
                return Err(several_clusters(&[chosen.series, other.series], ""));
            }
        }
        let is_later = |series: &&Series| {
            series.reached().is_some_and(|end| end.index > chosen.end.index || !chosen.series.is_after(series))
        };
        let is_of_a_cluster =
            chosen.series.is_named() && (named.is_empty() || named == chosen.series.cluster.to_string());
        if let Some(later) = unnamed().rfind(is_later).filter(|_| is_of_a_cluster)
            && matches!(point, Point::Latest | Point::LastWhole)
        {
            return Err(refusal(later));
        }
        let mut ends = Vec::new();
        for newer in wanted.iter().copied().chain(unnamed().filter(|_| is_of_a_cluster)) {
            let may_be_newer = newer.id != chosen.series.id && !chosen.series.is_after(newer);
            let may_be_own = newer.cluster == chosen.series.cluster || !newer.is_named();
            if may_be_newer && may_be_own && newer.differs_from(chosen.series, archive).await? {
                ends.extend(refuse_abandoned(archive, chosen, newer, point).await?);
            }
        }
        let exact = ends.into_iter().min().map_or(point, Point::Index);
        invariant_in_tests!(
            !matches!(exact, Point::Index(index) if index < chosen.start.index),
            "a replay ends after its snapshot"
        );
        if point == Point::Latest {
            let flaws = flaws::of_cluster(wanted.iter().copied().filter(|one| one.cluster == chosen.series.cluster));
            if let Some(flaw) = flaws.iter().find(|flaw| matches!(flaw, Flaw::LostEnd { .. } | Flaw::Cut { .. })) {
                return Err(ArchiveError::Refused(format!("{flaw}: to take that state, ask for its revision")));
            }
            for newer in wanted.iter().filter(|series| !chosen.series.is_after(series)) {
                let flaw = Flaw::Useless { series: newer.id };
                if flaws.contains(&flaw) {
                    return Err(ArchiveError::Refused(format!(
                        "{flaw}; the last state before it is {}: to take that state, ask for its revision",
                        chosen.end
                    )));
                }
            }
        }
        Ok((chosen.series, exact))
    }

    /// Only the series that `named` means, as in [`Catalog::choose`].
    pub fn only(&self, named: &str) -> Result<Self, ArchiveError> {
        Ok(Self { series: self.wanted(named, None).map_err(ArchiveError::Refused)?.into_iter().cloned().collect() })
    }

    fn wanted(&self, named: &str, cluster: Option<ClusterId>) -> Result<Vec<&Series>, String> {
        let Some(newest) = self.series.last() else {
            return Err("there is no archive at this place: give what the members have as --archive".to_owned());
        };
        let is_wanted = |series: &&Series| match named {
            "" => cluster.is_none_or(|cluster| cluster == series.cluster),
            _ => [series.id.to_string(), series.id.number.to_string(), series.cluster.to_string()]
                .contains(&named.into()),
        };
        let wanted: Vec<_> = self.series.iter().filter(is_wanted).collect();
        if !wanted.is_empty() {
            return Ok(wanted);
        }
        Err(match cluster.filter(|_| named.is_empty()) {
            Some(_) if !newest.is_named() => Flaw::Unnamed { series: newest.id }.to_string(),
            Some(cluster) => format!(
                "the archive is of cluster {}, and this is cluster {cluster}: to use it all the same, add --series {}",
                newest.cluster, newest.id
            ),
            None => format!("the archive has no series {}: its newest is {}", Quoted(named), newest.id),
        })
    }
}

/// Fails if `newer`, which is of another log, has abandoned the state that `chosen` has at `point`. Returns the last entry
/// that may be replayed, if the point must end there.
async fn refuse_abandoned(
    archive: &Archive,
    chosen: &Candidate<'_>,
    newer: &Series,
    point: Point,
) -> Result<Option<u64>, ArchiveError> {
    let has_begun = newer.stamps().any(|stamp| point.includes(stamp.into()));
    let is_abandoned = match point {
        Point::Latest | Point::LastWhole => true,
        // Before the rollback, that was the cluster's state.
        Point::Time(_) => has_begun,
        Point::Revision(_) | Point::Index(_) => {
            let shared = chosen.series.last_shared(newer, archive).await?;
            match shared.filter(|shared| shared.index >= chosen.start.index) {
                Some(shared) if !point.includes(shared) => return Ok(None),
                // Abandoned changes of users, leases or v2 keys may follow.
                Some(shared) if point.is_at(shared) => return Ok(Some(shared.index)),
                _ => {}
            }
            // After a rollback the cluster uses each later revision again, whether the archive has seen that or not.
            let id = archive.lineage(newer.id).await?.id();
            let is_rollback = id == archive.lineage(chosen.series.id).await?.id() && (id != 0 || shared.is_some());
            is_rollback || (has_begun && newer.reached().is_some_and(|end| !point.includes(end) || point.is_at(end)))
        }
    };
    if !is_abandoned {
        return Ok(None);
    }
    let (old, bare) =
        (chosen.series.id, if newer.snapshots.is_empty() { ", and has no complete snapshot yet" } else { "" });
    Err(ArchiveError::Refused(format!(
        "series {} has left the history of series {old}, as after a rollback{bare}: to take {} from the abandoned history, \
         which ends with {}, add --series {old}",
        newer.id,
        point.text(),
        chosen.end
    )))
}

/// True if the cluster of `later` was forced from that of `earlier`, after that had ended, and has gone beyond it.
async fn was_forced_from(
    archive: &Archive,
    later: &Candidate<'_>,
    earlier: &Candidate<'_>,
) -> Result<bool, ArchiveError> {
    // Both ids are 0 in the archives of older releases.
    let (child, parent) = (archive.lineage(later.series.id).await?, archive.lineage(earlier.series.id).await?.id());
    let is_child = if parent == 0 { child.id() == 0 } else { child.parent() == parent };
    Ok(is_child
        && later.series.is_after(earlier.series)
        && earlier.end.index <= later.end.index
        && earlier.end.revision <= later.end.revision
        // Before there were owners, both could go on writing, and nothing recorded that. A wrong clock costs only a refusal.
        && earlier.end.time_ms <= later.start.time_ms)
}

/// Finds the last owner that had a state at `point`, and drops the series of the clusters before it.
async fn keep_the_owners(archive: &Archive, all: &mut Vec<&Series>, point: Point) -> Result<(), ArchiveError> {
    let Some(Owner { identity, mut former, .. }) = Owner::read(archive).await? else { return Ok(()) };
    former.extend(identity);
    let mut writers = BTreeMap::new();
    for series in all.iter() {
        writers
            .insert(series.id, Identity { cluster: series.cluster, lineage: archive.lineage(series.id).await?.id() });
    }
    while let Some(owner) = former.pop() {
        let is_of = |owner: &Identity, series: &Series| owner.may_be(writers[&series.id]);
        let has_begun = |series: &Series| series.span().is_some_and(|(start, _)| point.includes(start));
        if let Some(first) = all.iter().copied().find(|series| is_of(&owner, series) && has_begun(series)) {
            // A later series of an unknown cluster stays, so that the operator chooses.
            let is_superseded = |series: &Series| first.is_after(series) || former.iter().any(|it| is_of(it, series));
            all.retain(|series| is_of(&owner, series) || !is_superseded(series));
            break;
        }
    }
    Ok(())
}

/// Fails if more than one cluster had begun to write at `point`.
fn refuse_several_clusters(all: &[&Series], point: Point) -> Result<(), ArchiveError> {
    let has_begun = |series: &&&Series| {
        let first = series.snapshots.first().or(series.pieces.first().map(|piece| &piece.last));
        first.is_some_and(|first| point.includes((*first).into()))
    };
    let newest: BTreeMap<_, _> = all.iter().filter(has_begun).map(|series| (series.cluster, *series)).collect();
    let mut newest: Vec<_> = newest.into_values().collect();
    newest.sort_by_key(|series| series.turn);
    if newest.len() > 1 { Err(several_clusters(&newest, " and the cluster's id")) } else { Ok(()) }
}

fn several_clusters(all: &[&Series], how: &str) -> ArchiveError {
    let shown = |series: &&Series| {
        let end = series.reached().map(|end| format!(", up to {end}")).unwrap_or_default();
        format!("series {} (cluster {}{end})", series.id, series.cluster)
    };
    let last = all.iter().find(|last| all.iter().all(|other| other.id == last.id || last.is_after(other)));
    let last = last.map(|last| format!(". Series {} was written last", last.id)).unwrap_or_default();
    let (count, all) = (if all.len() == 2 { "two" } else { "several" }, all.iter().map(shown).collect::<Vec<_>>());
    let all = all.join(" and ");
    ArchiveError::Refused(format!(
        "{count} clusters have written to this archive, {all}: choose one with --series{how}{last}"
    ))
}

/// Says that no series has `point`, and names the nearest states.
fn lacking(all: &[Candidate<'_>], point: Point) -> String {
    let ends = all.iter().map(|candidate| candidate.end).filter(|end| point.includes(*end));
    let starts = all.iter().map(|candidate| candidate.start).filter(|start| !point.includes(*start));
    let wanted = point.text();
    match (ends.max_by_key(|end| (end.index, end.time_ms)), starts.min_by_key(|start| start.index)) {
        (Some(before), Some(after)) => {
            format!("the archive has a gap at {wanted}: the nearest states are {before} and {after}")
        }
        (None, Some(after)) => format!("the archive begins after {wanted}: its first state is {after}"),
        (Some(before), None) => format!("the archive ends before {wanted}: its last state is {before}"),
        (None, None) => unreachable!("a series that neither ends before a point nor begins after it has that point"),
    }
}
