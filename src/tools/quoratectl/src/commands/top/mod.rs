//! The command `top`: shows who uses the cluster, and for which keys.
//!
//! `members` lets all members count for an interval, `summary` adds their counts up, and `lines` makes the tables.
//! They are printed once, or `live` shows them again and again on the `terminal`. `json` is the form for scripts.

mod json;
mod lines;
mod live;
mod members;
mod summary;
pub mod terminal;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use quorate_command_line::flag::Flag;
use quorate_types::{GoDuration, Quoted};

use self::members::{Members, Question};
use self::summary::{Order, Summary};
use crate::cli::{Command, Invocation, command};
use crate::client::with_runtime;
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::output::OutputForm;
use crate::screen::{print, say};

static DEPTH: Flag<u64> = Flag::uint("depth", "2", "number of path segments after PREFIX by which keys are grouped");
static INTERVAL: Flag<GoDuration> = Flag::duration("interval", "2s", "length of each sampling interval");
static LIMIT: Flag<u64> = Flag::uint("limit", "8", "maximum number of rows in each printed table (0: all)");
static ONCE: Flag<bool> = Flag::switch("once", "sample one interval, print all tables, and exit");
static SORT: Flag<String> =
    Flag::text("sort", "load", "sort order: load, calls, bytes, watchers or time").choices(&Order::NAMES);

/// What members accept.
const PREFIX_BYTES_MAX: usize = 160;
const DEPTH_MAX: u64 = 16;
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Over a shorter interval, rates say little.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// `top`
pub static TOP: Command = Command {
    long: "Shows requests, bytes, watchers and time for the whole cluster, grouped by key
prefix, client and user. Kubernetes keys are also grouped by resource and
namespace. With a PREFIX, only requests for keys under that prefix are counted.
The command needs the root role, prints no values, and does not work with etcd.

Without a terminal, or with --write-out json, the command behaves as with
--once.
",
    examples: "  {program} top\n  {program} top --once --sort bytes /registry/pods/",
    flags: &[&DEPTH.definition, &INTERVAL.definition, &LIMIT.definition, &ONCE.definition, &SORT.definition],
    ..command("top", "[PREFIX] [flags]", "Shows the busiest clients and the hot keys", top)
};

fn top(invocation: &Invocation) -> Result<(), Failure> {
    let (question, sort) = (question(invocation)?, invocation.flag(&SORT));
    let wrong_order =
        || Failure::arguments(format!("--sort must be one of {}, not {}", Order::NAMES.join(", "), Quoted(&sort)));
    let order = Order::named(&sort).ok_or_else(wrong_order)?;
    let options = GlobalOptions::read(invocation)?;
    let form = options.printer.form;
    if matches!(form, OutputForm::Fields | OutputForm::Protobuf) {
        return Err(Failure::Text(Exit::BadFeature, "top has the output formats simple and json".into()));
    }
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    let is_live = has_terminal && form != OutputForm::Json && !invocation.flag(&ONCE);
    let limit = match invocation.flag(&LIMIT) {
        0 => usize::MAX,
        _ if form == OutputForm::Json && !invocation.flags.has(&LIMIT.definition) => usize::MAX,
        rows => usize::try_from(rows).unwrap_or(usize::MAX),
    };
    with_runtime(async |rt| {
        let mut members = Members::find(&rt, &options).await?;
        if is_live {
            return live::run(&rt, &invocation.program, members, question, order).await;
        }
        let summary = Summary::of(question.clone(), members.ask(&question).await);
        summary.require_a_response()?;
        if form == OutputForm::Json {
            say!("{}", json::of(&summary, &invocation.program, order, limit));
        } else {
            print(lines::report(&summary, &invocation.program, order, limit).as_bytes());
        }
        Ok(())
    })
}

fn question(invocation: &Invocation) -> Result<Question, Failure> {
    let prefix = match &invocation.arguments[..] {
        [] => Vec::new(),
        [prefix] if prefix.len() <= PREFIX_BYTES_MAX => prefix.to_vec(),
        [_] => {
            return Err(Failure::arguments(format!(
                "members count by the first {PREFIX_BYTES_MAX} bytes of keys: shorten the prefix"
            )));
        }
        _ => return Err(Failure::arguments("top takes at most one argument, a prefix")),
    };
    let interval = invocation.flag(&INTERVAL).positive().filter(|it| (INTERVAL_MIN..=INTERVAL_MAX).contains(it));
    let interval = interval.ok_or_else(|| Failure::arguments("--interval must be from 100ms to 1m"))?;
    match invocation.flag(&DEPTH) {
        depth @ 1..=DEPTH_MAX => Ok(Question { prefix, depth, interval }),
        _ => Err(Failure::arguments(format!("--depth must be from 1 to {DEPTH_MAX}"))),
    }
}
