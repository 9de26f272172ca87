//! `snapshot restore --archive`: makes the data directory of a new cluster's member from any state in an archive.
//!
//! The restored state is a part of the token from which the ids are computed. So members that were restored to different
//! states refuse each other, and no member of the old cluster is accepted.

use quorate_archive::times::Utc;
use quorate_archive::{Point, Series};
use quorate_command_line::terminal::{command, shell_word, wrapped};
use quorate_command_line::time::parse_time;
use quorate_member::offline::begin_restored_lineage;
use quorate_runtime::Rt;
use serde_json::json;

use super::replay::Replay;
use super::{OpenArchive, bad_arguments};
use crate::cli::Values;
use crate::convert::Say;
use crate::directory::new_dir::NewDir;
use crate::failure::Outcome;
use crate::output::Format;
use crate::snapshot::restore::{self, RestoreOptions};

/// The flags that mean something only with `--archive`.
pub const FLAGS: [&str; 4] = ["to-time", "to-revision", "to-index", "series"];

/// Restores a member. After an error nothing is left of the new directory.
pub async fn run(rt: &Rt, values: &Values, options: &RestoreOptions, say: Say<'_>) -> Outcome {
    let (point, format) = (point(rt, values)?, values.format()?);
    let mut config = restore::member_config(rt, options)?;
    restore::plan(rt, &config).await?;
    NewDir::check(rt, &config)?;
    let (identity, location) = (&options.identity, options.archive.as_ref().expect("the caller has chosen by it"));
    let OpenArchive { archive, catalog, word } = OpenArchive::open(rt, location, identity).await?;
    let (series, point) = catalog.choose(&archive, point, &values.text("series"), None).await?;

    let in_new_dir = config.clone();
    let new = NewDir::begin(rt, &in_new_dir)?;
    let mut replay = Replay::before(rt, &archive, series, point, Some(&config.snap_dir())).await?;
    replay.reach(series, point).await?;
    let reached = replay.reached;
    let (store, _) = replay.finish()?;
    let flaws =
        Vec::from_iter(catalog.all_flaws(&archive, Some(series.cluster)).await?.iter().map(ToString::to_string));
    let exported = config.snap_dir().join(restore::EXPORTED);
    crate::snapshot::write(rt, store.reader().view().snapshot_source(), &exported, "writing")?;
    drop(store);
    let bump = options.revision_bump.unwrap_or(0);
    config.initial_cluster_token = format!("{}/{}/{}/{bump}", options.initial_cluster_token, series.id, reached.index);
    let bootstrap = restore::plan(rt, &config).await?;
    let (owner, parent) = ((bootstrap.own, bootstrap.cluster_id), archive.lineage(series.id).await?.id());
    begin_restored_lineage(rt, &config, owner, parent)
        .map_err(crate::failure::Failure::io("write in", &config.member_dir()))?;
    let highest = catalog.series.iter().filter_map(Series::reached).fold(0, |most, end| most.max(end.revision));
    let revision = restore::write_member(rt, &config, &bootstrap, new, &exported, options.revision_bump, highest)?;

    let mut exact = vec![format!("--series {}", series.id), format!("--to-index {}", reached.index)];
    exact.extend(options.revision_bump.map(|bump| format!("--bump-revision {bump}")));
    if format == Format::Json {
        return say(json!({
            "series": series.id.to_string(), "index": reached.index, "revision": reached.revision,
            "time": Utc(reached.time_ms).to_string(), "newRevision": revision.0, "bumpRevision": bump,
            "clusterId": bootstrap.cluster_id.to_string(), "dataDir": options.data_dir.to_string_lossy(), "flaws": flaws,
        })
        .to_string());
    }
    let flag = |name: &str, value: &str| format!("--{name} {}", shell_word(value));
    let data_dir = flag("data-dir", &options.data_dir.to_string_lossy());
    say(wrapped(&format!("Restored {reached}, from series {}.", series.id)))?;
    let then = match options.revision_bump {
        Some(0) => "keeps the revision".to_owned(),
        Some(_) if highest < revision.0 => format!("begins with revision {revision} or a higher one"),
        _ => "raises the revision at its first start".to_owned(),
    };
    say(format!("The new cluster {} {then}.", bootstrap.cluster_id))?;
    flaws.iter().try_for_each(|flaw| say(wrapped(&format!("Note: {flaw}."))))?;
    if config.initial_cluster.len() > 1 {
        say("\nRestore the same state on each other member:".to_owned())?;
        let mut program = vec!["quorateutl snapshot restore".to_owned(), format!("--archive {word}")];
        program.extend((!identity.is_empty()).then(|| flag("identity", identity)));
        let cluster = [
            flag("initial-cluster", &options.initial_cluster),
            flag("initial-cluster-token", &options.initial_cluster_token),
        ];
        let own = ["--name NAME", "--initial-advertise-peer-urls URL", "--data-dir DIR"].map(str::to_owned);
        say(command(&[&program[..], &exact, &cluster, &own].concat()))?;
    }
    say("\nThen start this member with its usual flags; in a drill, without --archive:".to_owned())?;
    let wal_dir = options.wal_dir.iter().map(|dir| flag("wal-dir", &dir.to_string_lossy()));
    let start = ["quorate".to_owned(), flag("name", &options.name), data_dir].into_iter().chain(wal_dir);
    say(command(&start.collect::<Vec<_>>()))
}

fn point(rt: &Rt, values: &Values) -> Outcome<Point> {
    let time = values.is_given("to-time").then(|| parse_time(rt, &values.text("to-time"))).transpose();
    let revision = values.number("to-revision").map(|revision| i64::try_from(revision).unwrap_or(i64::MAX));
    let points = [
        time.map_err(bad_arguments)?.map(Point::Time),
        revision.map(Point::Revision),
        values.number("to-index").map(Point::Index),
    ];
    match points.into_iter().flatten().collect::<Vec<_>>()[..] {
        [] => Ok(Point::Latest),
        [point] => Ok(point),
        _ => Err(bad_arguments("give only one of --to-time, --to-revision and --to-index")),
    }
}
