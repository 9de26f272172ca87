//! `archive verify`: imports every snapshot of an archive, and applies every entry after it, in a temporary directory.

use std::time::Duration;

use quorate_archive::{Archive, ArchiveError, Catalog, Flaw, Moment, Point, Series};
use quorate_command_line::terminal::{command, counted, shell_word, wrapped};
use quorate_runtime::Rt;
use serde_json::json;

use super::OpenArchive;
use super::list::{flaw_json, moment_json};
use super::replay::Replay;
use super::scratch::Scratch;
use crate::cli::Values;
use crate::convert::Say;
use crate::failure::{Failure, Outcome};
use crate::output::Format;

/// How often a series is verified anew because the retention has shortened it meanwhile.
const REPEATS: usize = 3;

/// What was found in one series.
#[derive(Default)]
struct Verdict {
    /// The first and the last state of each stretch that can be restored.
    whole: Vec<(Moment, Moment)>,
    faults: Vec<String>,
}

/// Verifies all series, or those that `--series` names. Fails if something is wrong.
pub async fn run(rt: &Rt, location: &str, values: &Values, say: Say<'_>) -> Outcome {
    let (format, age_max) = (values.format()?, values.duration("max-age")?);
    let now_ms = rt.wall_now().unix_millis();
    let age = |moment: Moment| Duration::from_millis(now_ms.abs_diff(moment.time_ms));
    let OpenArchive { archive, catalog, word } = OpenArchive::open(rt, location, &values.text("identity")).await?;
    let catalog = catalog.only(&values.text("series"))?;
    let flaws = catalog.all_flaws(&archive, None).await?;
    let chosen = catalog.choose(&archive, Point::LastWhole, "", None).await;
    let current = chosen.as_ref().ok().map(|(series, _)| series.cluster);
    let conflict = match chosen {
        // Damage is found below.
        Err(error) if !error.is_damage() => Some(error.to_string()),
        _ => None,
    };
    let conflict = conflict.filter(|conflict| flaws.iter().all(|flaw| flaw.to_string() != *conflict));
    let (mut fault_count, mut all, mut last) = (usize::from(conflict.is_some()), Vec::new(), None::<Moment>);
    for series in &catalog.series {
        let Verdict { whole, faults } = verify_live(rt, &archive, series).await?;
        fault_count += faults.len();
        let end = whole.last().map(|(_, end)| *end).filter(|_| current.is_none_or(|cluster| cluster == series.cluster));
        last = last.into_iter().chain(end).max_by_key(|end| end.index);
        if format != Format::Json {
            say(format!("Series {} of cluster {}", series.id, series.cluster))?;
            if series.snapshots.is_empty() {
                say("  has no complete snapshot".to_owned())?;
            }
            whole.iter().try_for_each(|(start, end)| say(format!("  whole from {start}\n          to {end}")))?;
            series.clock_fault().iter().try_for_each(|fault| say(wrapped(&format!("CLOCK: {fault}"))))?;
            faults.iter().try_for_each(|fault| say(wrapped(&format!("FAULT: {fault}"))))?;
        }
        let whole: Vec<_> =
            whole.into_iter().map(|(from, to)| json!({ "from": moment_json(from), "to": moment_json(to) })).collect();
        all.push(json!({ "id": series.id.to_string(), "clusterId": series.cluster.to_string(), "whole": whole, "faults": faults, "clockFault": series.clock_fault(), "hasHead": series.head.is_some() }));
    }
    // A gap stays for the whole retention, and nobody can repair it. A regular job must be able to succeed again.
    let is_old = |flaw: &Flaw| whole_since(&catalog, flaw).zip(age_max).is_some_and(|(since, max)| age(since) > max);
    let stale = last.zip(age_max).filter(|(last, max)| age(*last) > *max).map(|(last, _)| {
        format!(
            "the last state is {} s old: see quorate_archive_lag_seconds and the members' logs",
            age(last).as_secs()
        )
    });
    fault_count += flaws.iter().filter(|flaw| !is_old(flaw)).count() + usize::from(stale.is_some());
    if format == Format::Json {
        let (flaws, age_secs): (Vec<_>, _) =
            (flaws.iter().map(flaw_json).collect(), last.map(|last| age(last).as_secs()));
        say(json!({
            "ok": fault_count == 0, "series": all, "conflict": conflict, "flaws": flaws, "ageSeconds": age_secs, "stale": stale,
        })
        .to_string())?;
    } else {
        flaws
            .iter()
            .try_for_each(|flaw| say(wrapped(&format!("{}: {flaw}", if is_old(flaw) { "OLD" } else { "FAULT" }))))?;
        conflict.iter().chain(&stale).try_for_each(|fault| say(wrapped(&format!("FAULT: {fault}"))))?;
        // 0.2.0 wrote no heads, and a member may be killed before its first check. So this is no fault.
        let has_head =
            catalog.series.iter().rfind(|series| series.span().is_some()).is_some_and(|last| last.head.is_some());
        let verdict = match fault_count == 0 && flaws.is_empty() {
            true if has_head => "The archive is whole. ",
            true => {
                "The archive is whole up to its last piece. NOT CHECKED: whether later pieces\nare lost, because the last series has no head.\n"
            }
            false => "",
        };
        let end = last.map(|last| format!("The last whole state is {} s old.\n", age(last).as_secs()));
        say(format!("\n{verdict}{}To restore a state that is whole:", end.unwrap_or_default()))?;
        let mut parts = vec!["quorateutl snapshot restore".to_owned(), format!("--archive {word}")];
        for (flag, value) in ["identity", "series"].map(|flag| (flag, values.text(flag))) {
            parts.extend((!value.is_empty()).then(|| format!("--{flag} {}", shell_word(value))));
        }
        parts.extend(["--to-revision REVISION", "--data-dir DIR"].map(str::to_owned));
        say(command(&parts))?;
    }
    match fault_count {
        0 => Ok(()),
        count => Err(Failure::new(format!("the archive has {}", counted(count, "fault")))),
    }
}

/// The first state after `flaw`, if the cluster has left that flaw behind.
fn whole_since(catalog: &Catalog, flaw: &Flaw) -> Option<Moment> {
    match *flaw {
        Flaw::Gap { after, .. } | Flaw::Fork { start: after, .. } => Some(after),
        Flaw::Useless { series } => {
            let useless = catalog.series.iter().find(|one| one.id == series)?;
            catalog.series.iter().filter(|later| later.is_after(useless)).find_map(|later| Some(later.span()?.0))
        }
        _ => None,
    }
}

/// Verifies a series from which members may be removing old states.
async fn verify_live(rt: &Rt, archive: &Archive, series: &Series) -> Outcome<Verdict> {
    let (mut verdict, mut first) = (verify(rt, archive, series).await?, series.snapshots.first().copied());
    for _ in 0..REPEATS {
        if verdict.faults.is_empty() {
            break;
        }
        let now = Catalog::read(archive).await?.series.into_iter().find(|now| now.id == series.id);
        let Some(now) = now.filter(|now| now.snapshots.first().copied() > first) else { break };
        (verdict, first) = (verify(rt, archive, &now).await?, now.snapshots.first().copied());
    }
    Ok(verdict)
}

async fn verify(rt: &Rt, archive: &Archive, series: &Series) -> Outcome<Verdict> {
    let mut verdict = Verdict::default();
    // The state that the entries have made at the next snapshot: its entry, and the hash of its keys.
    let mut made = None;
    for (at, snapshot) in series.snapshots.iter().enumerate() {
        let mut replay = match Replay::at(archive, series, *snapshot, Scratch::temporary(rt)?).await? {
            Ok(replay) => replay,
            Err(damage) => {
                verdict.note(damage)?;
                continue;
            }
        };
        if let Some((index, hash)) = made.take()
            && index == snapshot.index
            && hash != replay.hash()?
        {
            verdict.faults.push(format!("the entries up to {} make other keys than the snapshot has", snapshot.index));
        }
        // A restore passes over a damaged snapshot, so the entries are needed beyond it.
        let mut end = Point::Latest;
        for next in &series.snapshots[at + 1..] {
            if is_readable(archive, series, *next).await? {
                end = Point::Index(next.index);
                break;
            }
        }
        if let Err(damage) = replay.advance(end).await? {
            verdict.note(damage)?;
        }
        let known = series.end().filter(|end| end.index == replay.reached.index);
        replay.reached = known.unwrap_or(replay.reached);
        made = Some((replay.reached.index, replay.hash()?));
        match verdict.whole.last_mut() {
            Some((_, end)) if end.index == snapshot.index => *end = replay.reached,
            _ => verdict.whole.push(((*snapshot).into(), replay.reached)),
        }
        replay.finish()?.1.into_iter().try_for_each(|damage| verdict.note(damage))?;
    }
    Ok(verdict)
}

async fn is_readable(archive: &Archive, series: &Series, snapshot: quorate_archive::names::Stamp) -> Outcome<bool> {
    let read = async {
        for number in 0..archive.manifest(series.id, snapshot).await?.parts {
            archive.part(series.id, snapshot, number).await?;
        }
        Ok::<_, ArchiveError>(())
    };
    match read.await {
        Err(error) if !error.is_damage() => Err(error.into()),
        read => Ok(read.is_ok()),
    }
}

impl Verdict {
    /// Notes damage once. Any other error ends the command, because it says nothing about the archive.
    fn note(&mut self, error: ArchiveError) -> Outcome {
        if !error.is_damage() {
            return Err(error.into());
        }
        let fault = error.to_string();
        if !self.faults.contains(&fault) {
            self.faults.push(fault);
        }
        Ok(())
    }
}
