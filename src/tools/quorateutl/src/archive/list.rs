//! `archive list`: tells which states an archive has, by the names of its objects.

use quorate_archive::times::Utc;
use quorate_archive::{Flaw, Moment, Owner, Series};
use quorate_command_line::terminal::{command, counted, wrapped};
use quorate_runtime::Rt;
use serde_json::{Value, json};

use super::OpenArchive;
use crate::convert::Say;
use crate::failure::Outcome;
use crate::output::Format;

/// Prints each series, and what the archive lacks.
pub async fn run(rt: &Rt, location: &str, format: Format, say: Say<'_>) -> Outcome {
    let OpenArchive { archive, catalog, word } = OpenArchive::open(rt, location, "").await?;
    let flaws = catalog.all_flaws(&archive, None).await?;
    if format == Format::Json {
        let series: Vec<_> = catalog.series.iter().map(series_json).collect();
        return say(json!({ "series": series, "flaws": flaws.iter().map(flaw_json).collect::<Vec<_>>() }).to_string());
    }
    let mut identity = None;
    for series in &catalog.series {
        let (snapshots, pieces) = (counted(series.snapshots.len(), "snapshot"), counted(series.pieces.len(), "piece"));
        say(format!("Series {} of cluster {}: {snapshots}, {pieces}", series.id, series.cluster))?;
        match series.span() {
            Some((start, end)) => say(format!("  from {start}\n  to   {end}"))?,
            None => say("  has no complete snapshot".to_owned())?,
        }
        let lineage = archive.lineage(series.id).await?;
        match (lineage.id(), lineage.parent()) {
            (0, _) => {}
            (id, 0) => say(format!("  lineage {id:x}"))?,
            (id, parent) => say(format!("  lineage {id:x}, child of {parent:x}"))?,
        }
        series.clock_fault().iter().try_for_each(|fault| say(wrapped(&format!("CLOCK: {fault}"))))?;
        for (first, last) in series.holes() {
            say(format!("  MISSING: the entries {first} to {last}"))?;
        }
        if let Some(newest) = series.snapshots.last() {
            match archive.manifest_and_recipients(series.id, *newest).await {
                Ok((_, keys)) => {
                    identity = identity.or((!keys.is_empty()).then(|| "--identity FILE".to_owned()));
                    keys.split_terminator(',').try_for_each(|key| say(format!("  key  {key:.62}")))?
                }
                Err(error) => say(wrapped(&format!("FAULT: {error}")))?,
            }
        }
    }
    if let [.., before, last] = &catalog.series[..]
        && last.is_after(before)
    {
        say(format!("Series {} was written last.", last.id))?;
    }
    if let Some(owner) = Owner::read(&archive).await? {
        say(wrapped(&format!("The archive belongs to {owner}.")))?;
    }
    for flaw in &flaws {
        say(wrapped(&format!("{}: {flaw}", if flaw.loses_states() { "LOST" } else { "FAULT" })))?;
    }
    say("\nOnly names were read. To check the archive, or to restore its last state:".to_owned())?;
    let source = Vec::from_iter([format!("--archive {word}")].into_iter().chain(identity));
    say(command(&[&["quorateutl archive verify".to_owned()], &source[..]].concat()))?;
    say(command(&[&["quorateutl snapshot restore".to_owned()], &source[..], &["--data-dir DIR".to_owned()]].concat()))
}

pub(super) fn moment_json(Moment { index, revision, time_ms }: Moment) -> Value {
    json!({ "index": index, "revision": revision, "time": Utc(time_ms).to_string() })
}

pub(super) fn flaw_json(flaw: &Flaw) -> Value {
    let (kind, before, after) = match *flaw {
        Flaw::Gap { before, after, .. } => ("gap", Some(before), Some(after)),
        Flaw::LostEnd { before: last, .. } | Flaw::Cut { last, .. } => ("end", Some(last), None),
        Flaw::Useless { .. } => ("useless", None, None),
        Flaw::Unnamed { .. } => ("unnamed", None, None),
        Flaw::DamagedHead { .. } => ("head", None, None),
        Flaw::Fork { end, start, .. } => ("fork", Some(end), Some(start)),
    };
    json!({ "kind": kind, "text": flaw.to_string(), "before": before.map(moment_json), "after": after.map(moment_json) })
}

fn series_json(series: &Series) -> Value {
    json!({
        "id": series.id.to_string(),
        "clusterId": series.cluster.to_string(),
        "from": series.span().map(|(start, _)| moment_json(start)),
        "to": series.span().map(|(_, end)| moment_json(end)),
        "snapshots": series.snapshots.iter().map(|snapshot| moment_json((*snapshot).into())).collect::<Vec<_>>(),
        "clockFault": series.clock_fault(),
        "pieces": series.pieces.len(),
        "missing": series.holes().iter().map(|(first, last)| json!({ "first": first, "last": last })).collect::<Vec<_>>(),
    })
}
