//! The command `du`: shows keys, living bytes and history by prefix.
//!
//! A Quorate counts by itself. An etcd cannot, so its snapshot is counted here: that is exact, and much less work for
//! it than a watch through its whole history.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_command_line::files::{Files, nameless_file};
use quorate_command_line::flag::Flag;
use quorate_command_line::terminal::{shell_word, shell_word_of_escaped};
use quorate_proto::etcdserverpb::StatusResponse;
use quorate_runtime::Rt;
use quorate_types::usage::{Amount, LimitedPrefix, Usage, UsageQuery, UsageTally};
use quorate_types::{Error, HumanBytes, escaped_key};
use serde_json::{Value, json};

use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcClient, with_runtime};
use crate::commands::endpoint::status_of;
use crate::commands::recovery::IDENTITY;
use crate::commands::snapshot::download;
use crate::failure::{Exit, Failure};
use crate::layout::{self, NextCommand, paragraph};
use crate::options::GlobalOptions;
use crate::screen::{print, say};

static DEPTH: Flag<u64> = Flag::uint("depth", "2", "number of prefix levels to show");
static FROM: Flag<String> =
    Flag::text("from", "", "read this snapshot file, or the data directory of a stopped member");
static LIMIT: Flag<u64> = Flag::uint("limit", "15", "number of prefixes to show");

/// `du`
pub static DU: Command = Command {
    long: "Shows the largest key prefixes. For each prefix it prints the number of keys,
the size of the live data, and the size of the history that a compaction would
remove. The command needs the root role, and prints no values.

If the server is etcd, the command downloads a snapshot into $TMPDIR, and
leaves no file behind.
",
    flags: &[&DEPTH.definition, &FROM.definition, &IDENTITY.definition, &LIMIT.definition],
    ..command("du", "[prefix] [flags]", "Shows the space usage of the database by key prefix", run)
};

const NEEDS_ROOT: &str = "du needs the role root: give --user=root, or count the keys that you may read with `get PREFIX --prefix --count-only -w fields`";

fn run(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.arguments.len() > 1 {
        return Err(Failure::arguments("du takes at most one prefix"));
    }
    let within = |flag: &Flag<u64>, max: usize| {
        let value = usize::try_from(invocation.flag(flag)).ok().filter(|value| (1..=max).contains(value));
        value.ok_or_else(|| Failure::arguments(format!("--{} must be from 1 to {max}", flag.definition.name)))
    };
    let query = UsageQuery {
        prefix: invocation.arguments.first().map(|prefix| prefix.to_vec()).unwrap_or_default(),
        depth: within(&DEPTH, UsageQuery::DEPTH_MAX)?,
        limit: within(&LIMIT, UsageQuery::LIMIT_MAX)?,
    };
    let options = GlobalOptions::read(invocation)?;
    let is_json = layout::wants_json(&options)?;
    let from = invocation.flags.has(&FROM.definition).then(|| invocation.flag(&FROM));
    let (files, identity) = (invocation.files, invocation.flag(&IDENTITY));
    let (usage, status) = with_runtime(async |rt| match &from {
        Some(path) => {
            let tally = files.usage(&rt, Path::new(path), &identity, query.clone()).await;
            Ok((tally.map_err(Failure::error)?.finish(), None))
        }
        None => Box::pin(of_cluster(&rt, files, &options, &query)).await.map(|(usage, status)| (usage, Some(status))),
    })?;
    let next = next(&usage, &query, status.as_ref(), from.as_deref().map(|path| (path, &*identity)));
    if is_json {
        let mut json = json!(usage);
        json["size_bytes"] = json!(status.as_ref().map(|status| status.db_size));
        json["used_bytes"] = json!(status.as_ref().map(|status| status.db_size_in_use));
        json["next"] = json!(layout::next_lines(invocation, &next));
        say!("{json}");
    } else {
        print((text(&usage, &query, status.as_ref()) + &layout::next(invocation, &next)).as_bytes());
    }
    Ok(())
}

async fn of_cluster(
    rt: &Rt,
    files: &dyn Files,
    options: &GlobalOptions,
    query: &UsageQuery,
) -> Result<(Usage, StatusResponse), Failure> {
    let explained = |failure: Failure| {
        let is_refused =
            [Error::PermissionDenied, Error::UserEmpty].iter().any(|it| failure.text().contains(it.message()));
        // etcd refuses a snapshot with the texts of its package `auth`.
        let is_refused = is_refused || failure.text().contains("desc = auth: ");
        if is_refused { Failure::error(NEEDS_ROOT) } else { failure.with_exit(Exit::Error) }
    };
    let client = GrpcClient::start(rt, options, &options.endpoints).await?;
    let status = status_of(&client).await.map_err(|error| explained(error.into()))?;
    let UsageQuery { prefix, depth, limit } = query;
    let path = format!("/debug/usage?prefix={}&depth={depth}&limit={limit}", URL_SAFE_NO_PAD.encode(prefix));
    let patient = client.within(options.has_command_timeout.then_some(options.limits.command));
    let visit = patient.visit(&path).await;
    match visit.page {
        Ok(page) if page.status() == 200 => {
            let usage = serde_json::from_str(&page.body);
            return Ok((
                usage.map_err(|error| Failure::error(format!("the member's response is not valid: {error}")))?,
                status,
            ));
        }
        Ok(page) if page.status() == 401 => return Err(Failure::error(NEEDS_ROOT)),
        Ok(page) if page.status() == 409 => return Err(Failure::error(layout::harmless(page.body.trim()))),
        Err(_) if visit.is_silent => return Err(Failure::error("the member has not counted within --command-timeout")),
        // An etcd, or a port that serves only gRPC.
        _ => {}
    }
    let mut tally = of_snapshot(&client, files, options, query).await.map_err(explained)?;
    // The snapshot of an etcd lacks the keys of the v2 API. From 3.6 on it has none.
    if ["3.3.", "3.4.", "3.5."].iter().any(|release| status.version.starts_with(release))
        && let Ok(page) = client.visit("/v2/keys/?recursive=true").await.page
        && page.status() != 404
    {
        match serde_json::from_str::<Value>(&page.body) {
            Ok(json) if page.status() == 200 => count_v2(&mut tally, &json["node"]),
            _ => eprintln!("The keys of the v2 API are not counted: the member does not list them."),
        }
    }
    Ok((tally.finish(), status))
}

async fn of_snapshot(
    client: &GrpcClient,
    files: &dyn Files,
    options: &GlobalOptions,
    query: &UsageQuery,
) -> Result<UsageTally, Failure> {
    // The snapshot has all secrets of the cluster. Its file has no name, so that even `kill -9` leaves nothing.
    let (_file, path) = nameless_file(client.rt()).map_err(Failure::error)?;
    let advice = format!(
        "du keeps the snapshot of an etcd in {}: set TMPDIR to a folder with room",
        std::env::temp_dir().display()
    );
    let with_advice = |text: String| if text.starts_with("could not") { format!("{text}. {advice}") } else { text };
    let file = std::fs::OpenOptions::new().write(true).open(&path);
    let file = file.map_err(|error| Failure::error(format!("could not open {}: {error}. {advice}", path.display())))?;
    download(client, options, (&file, &path), None, "rescue").await.map_err(|failure| failure.map_text(with_advice))?;
    files.usage(client.rt(), &path, "", query.clone()).await.map_err(Failure::error)
}

/// Counts the files below a node of the v2 API. The parser of JSON limits the depth.
fn count_v2(tally: &mut UsageTally, node: &Value) {
    if let (Some(key), Some(value)) = (node["key"].as_str(), node["value"].as_str()) {
        tally.add_v2(key, (key.len() + value.len()) as u64);
    }
    node["nodes"].as_array().into_iter().flatten().for_each(|child| count_v2(tally, child));
}

fn text(usage: &Usage, query: &UsageQuery, status: Option<&StatusResponse>) -> String {
    let all_bytes = usage.v3.bytes().saturating_add(usage.v2.bytes());
    let row = |amount: &Amount, mark: &str, name: String| {
        let [all, live, history] = [amount.bytes(), amount.live_bytes, amount.history_bytes].map(HumanBytes);
        let percent = amount.bytes() as f64 * 100.0 / all_bytes.max(1) as f64;
        vec![
            format!("{mark}{all}"),
            format!("{percent:.0}%"),
            amount.keys.to_string(),
            live.to_string(),
            history.to_string(),
            name,
        ]
    };
    let mut rows = vec![["SIZE", "", "KEYS", "LIVING", "HISTORY", "PREFIX"].map(str::to_owned).to_vec()];
    for it in &usage.prefixes {
        let name = format!(
            "{}{}{}",
            "  ".repeat(it.level.min(UsageQuery::DEPTH_MAX)),
            it.prefix,
            if it.is_v2 { " (v2)" } else { "" }
        );
        rows.push(row(&it.amount, if it.is_exact { "" } else { ">" }, name));
    }
    if usage.v2.keys > 0 {
        rows.push(row(&usage.v2, "", "total (v2)".into()));
    }
    rows.push(row(&usage.v3, "", "total".into()));
    let table = match all_bytes {
        0 if query.prefix.is_empty() => "There are no keys.\n".to_owned(),
        0 => paragraph("", &format!("No key begins with {}.", shell_word(&query.prefix))),
        _ => layout::table(">>>>><", 5, &rows),
    };
    let mut about = match usage.compact_revision {
        ..=0 => format!("The revision is {}, and there was never a compaction.", usage.revision),
        compacted => format!("The revision is {}, and the history begins at {compacted}.", usage.revision),
    };
    if let Some(status) = status {
        let [size, free] = [status.db_size.unsigned_abs(), free_bytes(status)].map(HumanBytes);
        let quota = u64::try_from(status.db_size_quota).ok().filter(|quota| *quota > 0);
        let quota = quota.map(|quota| format!(" The quota is {}.", HumanBytes(quota))).unwrap_or_default();
        about += &format!(" The database has {size}, of which a defragmentation frees {free}.{quota}");
    }
    format!("{table}\n{}{}", limits(&usage.limits), paragraph("", &about))
}

/// The table of limited prefixes, if there are any.
pub(in crate::commands) fn limits(limits: &[LimitedPrefix]) -> String {
    let mut rows = vec![["USED", "", "LIMIT", "LIMITED PREFIX"].map(str::to_owned).to_vec()];
    for it in limits {
        let percent = format!("{:.0}%", it.bytes as f64 * 100.0 / it.limit_bytes as f64);
        rows.push(vec![
            HumanBytes(it.bytes).to_string(),
            percent,
            HumanBytes(it.limit_bytes).to_string(),
            it.prefix.clone(),
        ]);
    }
    if limits.is_empty() { String::new() } else { layout::table(">>><", 3, &rows) + "\n" }
}

fn free_bytes(status: &StatusResponse) -> u64 {
    status.db_size.unsigned_abs().saturating_sub(status.db_size_in_use.unsigned_abs())
}

/// Looks into the largest prefix, and reclaims if that frees a tenth of the database.
fn next(
    usage: &Usage,
    query: &UsageQuery,
    status: Option<&StatusResponse>,
    from: Option<(&str, &str)>,
) -> Vec<NextCommand> {
    let mut next = Vec::new();
    let largest = usage.prefixes.iter().enumerate().take_while(|(at, it)| it.level == *at).map(|(_, it)| it);
    let folder = largest.filter(|it| it.prefix.ends_with('/') && it.prefix != escaped_key(&query.prefix)).last();
    let du = match from {
        Some((path, identity)) => {
            let flag = |name: &str, value: &str| format!("--{name}={}", shell_word(value));
            let du = NextCommand::own("du").word(flag("from", path));
            if identity.is_empty() { du } else { du.word(flag("identity", identity)) }
        }
        None => NextCommand::own("du"),
    };
    if let Some(folder) = folder {
        let du = if folder.prefix.starts_with('-') { du.clone().word("--".into()) } else { du.clone() };
        next.push(du.word(shell_word_of_escaped(&folder.prefix)));
    }
    if let Some(status) = status {
        let freed_bytes = usage.v3.history_bytes.saturating_add(free_bytes(status));
        if freed_bytes >= (status.db_size.unsigned_abs() / 10).max(100_000) {
            let remark = format!("drops all history, and frees about {}", HumanBytes(freed_bytes));
            next.push(NextCommand::own("reclaim").confirmed().remark(remark));
        }
    }
    if next.is_empty() {
        next.push(if status.is_some() && query.prefix.is_empty() {
            NextCommand::own("doctor")
        } else {
            du.word("--limit=100".into())
        });
    }
    next
}
