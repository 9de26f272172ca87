//! The command `watch`: prints the changes of keys, and can run a program for each change.
//!
//! The key comes from the arguments or from `ETCDCTL_WATCH_KEY`. With `-i`, each line of standard input creates a
//! watch, and all of them run at the same time.

use std::io::{self, BufRead};
use std::{env, thread};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_command_line::command::HELP;
use quorate_command_line::flag::{Flag, Values};
use quorate_command_line::words;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_runtime::sync::{mpsc, watch};
use quorate_runtime::{Rt, select};
use quorate_types::{Error, Quoted};

use crate::cli::{Body, Command, Invocation};
use crate::client::with_client;
use crate::commands::keys::txn;
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::output::{Printer, decoded, event_name};
use crate::screen::say;
use crate::text::{prefix_end, quoted};
use crate::watcher::Watcher;
use crate::{child, client};

static INTERACTIVE: Flag<bool> = Flag::switch("interactive", "Interactive mode").letter('i');
static PREFIX: Flag<bool> = Flag::switch("prefix", "Watch on a prefix if prefix is set");
static PREV_KV: Flag<bool> = Flag::switch("prev-kv", "get the previous key-value pair before the event happens");
static PROGRESS_NOTIFY: Flag<bool> =
    Flag::switch("progress-notify", "get periodic watch progress notification from server");
static REV: Flag<i64> = Flag::int("rev", "0", "Revision to start watching");

/// `watch`
pub static WATCH: Command = Command {
    name: "watch",
    usage: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...] [flags]",
    short: "Watches events stream on keys or prefixes",
    flags: &[
        &INTERACTIVE.definition,
        &PREFIX.definition,
        &PREV_KV.definition,
        &PROGRESS_NOTIFY.definition,
        &REV.definition,
    ],
    body: Body::Run(run),
    ..Command::EMPTY
};

const TOO_FEW: &str = "bad number of arguments";

/// A watch with the command that runs for each of its events.
#[derive(Clone, Debug, PartialEq)]
struct WatchWithCommand {
    request: WatchCreateRequest,
    command: Vec<Bytes>,
}

/// The keys that the environment names.
#[derive(Clone, Debug, Default)]
struct EnvironmentKeys(Vec<Bytes>);

impl EnvironmentKeys {
    fn read() -> Result<Self, Failure> {
        let [key, end] =
            ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"].map(|name| env::var(name).unwrap_or_default());
        if key.is_empty() && !end.is_empty() {
            let text = format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}", Quoted(&end));
            return Err(Failure::arguments(text));
        }
        Ok(Self([key, end].into_iter().filter(|text| !text.is_empty()).map(Bytes::from).collect()))
    }
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let named = EnvironmentKeys::read()?;
    if invocation.flag(&INTERACTIVE) {
        let options = GlobalOptions::read(invocation)?;
        return with_client(&options, async |client| interactive(&client, options.printer, &named).await);
    }
    let wanted = wanted(&invocation.flags, &invocation.arguments, invocation.before_dashes, &named);
    let wanted = wanted.map_err(Failure::arguments)?;
    let options = GlobalOptions::read(invocation)?;
    with_client(&options, async |client| {
        follow(client.rt(), Watcher::new(&client, wanted.request), &wanted.command, options.printer, None).await?;
        Err(Failure::Text(Exit::Interrupted, "watch is canceled by the server".into()))
    })
}

/// The watch for these flags and arguments. The command stands after `--`.
fn wanted(
    flags: &Values,
    arguments: &[Bytes],
    before_dashes: Option<usize>,
    EnvironmentKeys(named): &EnvironmentKeys,
) -> Result<WatchWithCommand, String> {
    let (keys, command) = arguments.split_at(before_dashes.unwrap_or(arguments.len()));
    if before_dashes.is_some() && command.is_empty() {
        return Err(format!("{TOO_FEW} (found separator --, but no commands)"));
    }
    if !keys.is_empty() && !named.is_empty() {
        return Err(format!("{TOO_FEW} (found conflicting environment key)"));
    }
    let keys = if named.is_empty() { keys } else { named };
    let key = keys.first().ok_or(TOO_FEW)?.clone();
    let is_prefix = flags.get(&PREFIX);
    let (key, range_end) = match (keys, is_prefix) {
        ([_, _], true) => return Err("`range_end` and `--prefix` are mutually exclusive".into()),
        ([_, end], false) => (key, end.clone()),
        (_, true) if key.is_empty() => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
        (_, true) => (key.clone(), prefix_end(&key).into()),
        _ => (key, Bytes::new()),
    };
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.get(&REV),
        progress_notify: flags.get(&PROGRESS_NOTIFY),
        prev_kv: flags.get(&PREV_KV),
        ..WatchCreateRequest::default()
    };
    Ok(WatchWithCommand { request, command: command.to_vec() })
}

/// Prints the events of a watch until the server cancels it. Each change of `progress` requests a progress notification
/// from the server.
async fn follow(
    rt: &Rt,
    mut watcher: Watcher,
    command: &[Bytes],
    printer: Printer,
    mut progress: Option<watch::Receiver<()>>,
) -> Result<(), Failure> {
    loop {
        let asked = async {
            match &mut progress {
                // The sender lives as long as the watches.
                Some(progress) => drop(progress.changed().await),
                None => std::future::pending().await,
            }
        };
        let response = select! {
            response = watcher.next() => response?,
            () = asked => {
                watcher.request_progress();
                continue;
            }
        };
        if response.canceled {
            eprintln!("watch was canceled ({})", reason(&response));
        } else if response.events.is_empty() {
            say!("progress notify: {}", response.header.unwrap_or_default().revision);
        }
        printer.print(&response)?;
        run_command(rt, command, &response).await?;
        if response.canceled {
            return Ok(());
        }
    }
}

/// Why a watch was cancelled.
pub(in crate::commands) fn reason(response: &WatchResponse) -> String {
    if response.compact_revision != 0 {
        return Error::Compacted.message().into();
    }
    match response.cancel_reason.as_str() {
        // The server has refused to create the watch.
        reason if response.created && !reason.is_empty() => reason.into(),
        "" => Error::FutureRev.message().into(),
        reason => client::status_text(&tonic::Status::failed_precondition(reason)),
    }
}

/// Runs the command once for each event. Its environment variables hold the event's type, key and value in quotes.
async fn run_command(rt: &Rt, command: &[Bytes], response: &WatchResponse) -> Result<(), Failure> {
    if command.is_empty() {
        return Ok(());
    }
    for event in &response.events {
        let pair = decoded(&event.kv);
        let variables = [
            ("ETCD_WATCH_REVISION", response.header.unwrap_or_default().revision.to_string()),
            ("ETCD_WATCH_EVENT_TYPE", format!("\"{}\"", event_name(event))),
            ("ETCD_WATCH_KEY", quoted(&pair.key)),
            ("ETCD_WATCH_VALUE", quoted(&pair.value)),
        ];
        if let Err(failure) = child::run(rt, command, &variables).await {
            let words: Vec<String> = command.iter().map(|word| quoted(word)).collect();
            eprintln!("command [{}] error ({})", words.join(" "), failure.text());
            return Err(Failure::Printed(Exit::Error as u8));
        }
    }
    Ok(())
}

/// Creates a watch for each line of standard input.
async fn interactive(client: &client::GrpcClient, printer: Printer, named: &EnvironmentKeys) -> Result<(), Failure> {
    let mut lines = input_lines();
    let mut watches = FuturesUnordered::new();
    let progress = watch::Sender::new(());
    loop {
        let line = select! {
            line = lines.recv() => line,
            Some(ended) = watches.next(), if !watches.is_empty() => {
                let ended: Result<(), Failure> = ended;
                ended?;
                continue;
            }
        };
        let Some(line) = line else {
            return Err(Failure::Text(Exit::InvalidInput, "error reading watch request line: EOF".into()));
        };
        let words = txn::split(&line)?;
        match words.first().map(|word| &word[..]) {
            None => eprintln!("Invalid command: {line} (watch and progress supported)"),
            Some(b"watch") if words.len() < 2 && named.0.is_empty() => {
                eprintln!("Invalid command {line} (command type or key is not provided)");
            }
            Some(b"watch") => {
                let wanted = wanted_by_line(&words[1..], named).map_err(Failure::arguments)?;
                let (watcher, asked) = (Watcher::new(client, wanted.request), progress.subscribe());
                watches.push(async move { follow(client.rt(), watcher, &wanted.command, printer, Some(asked)).await });
            }
            Some(b"progress") => drop(progress.send(())),
            Some(_) => eprintln!("Invalid command {line} (only support watch)"),
        }
    }
}

fn wanted_by_line(given: &[Bytes], named: &EnvironmentKeys) -> Result<WatchWithCommand, String> {
    let known = words::Known([WATCH.flags, &[&HELP]].concat());
    let parsed = words::parse(given, &known)?;
    wanted(&parsed.flags, &parsed.arguments, parsed.before_dashes, named)
}

/// The lines of standard input. A thread reads them, and ends with the process.
fn input_lines() -> mpsc::UnboundedReceiver<String> {
    let (sender, receiver) = mpsc::unbounded_channel();
    thread::spawn(move || {
        let mut line = Vec::new();
        // A last line without a newline is ignored.
        while io::stdin().lock().read_until(b'\n', &mut line).is_ok() && line.pop() == Some(b'\n') {
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                return;
            }
            line.clear();
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str, key: &str) -> Result<WatchWithCommand, String> {
        let given = txn::split(line).unwrap();
        let named =
            EnvironmentKeys(if key.is_empty() { Vec::new() } else { vec![Bytes::copy_from_slice(key.as_bytes())] });
        wanted_by_line(&given, &named)
    }

    #[test]
    fn a_command_stands_after_two_dashes() {
        let wanted = parsed("a b --rev 3 -- sh -c x", "").unwrap();
        assert_eq!((&wanted.request.key[..], &wanted.request.range_end[..]), (&b"a"[..], &b"b"[..]));
        assert_eq!((wanted.request.start_revision, wanted.command), (3, vec!["sh".into(), "-c".into(), "x".into()]));
        let wanted = parsed("-- echo", "named").unwrap();
        assert_eq!((&wanted.request.key[..], wanted.command), (&b"named"[..], vec!["echo".into()]));
    }

    #[test]
    fn wrong_arguments_are_refused() {
        for (line, key, text) in [
            ("--rev 1", "", "bad number of arguments"),
            ("a --", "", "bad number of arguments (found separator --, but no commands)"),
            ("a", "named", "bad number of arguments (found conflicting environment key)"),
            ("a b --prefix", "", "`range_end` and `--prefix` are mutually exclusive"),
            ("a --rve 1", "", "unknown flag: --rve"),
        ] {
            assert_eq!(parsed(line, key), Err(text.into()), "{line}");
        }
    }
}
