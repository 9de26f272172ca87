//! The command `exec-watch`: runs a program for each change of a key.

use quorate_runtime::Rt;

use super::watch::{AFTER_INDEX, Events};
use crate::child;
use crate::client::with_runtime;
use crate::failure::Failure;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command};
use crate::v2::client::V2HttpClient;
use crate::v2::failure::{V2Exit, failed, plain};
use crate::v2::options::V2GlobalOptions;

static RECURSIVE: Flag = Flag::switch(&["recursive", "r"], "watch all values for key and child keys");

/// `exec-watch`
pub static EXEC_WATCH: Command = Command {
    flags: &[&AFTER_INDEX, &RECURSIVE],
    ..command("exec-watch", "<key> <command> [args...]", "watch a key for changes and exec an executable", exec_watch)
};

fn exec_watch(call: &Call) -> Result<(), Failure> {
    with_runtime(async |rt: Rt| {
        let options = V2GlobalOptions::read(&rt, call).await?;
        let client = V2HttpClient::connect(&rt, options).await?;
        let missing = || failed(V2Exit::Arguments, "key and command to exec required");
        let (key, command) = call.arguments.split_first().ok_or_else(missing)?;
        let command = match command {
            [first, rest @ ..] if &first[..] == b"--" => rest,
            all => all,
        };
        if command.is_empty() {
            return Err(missing());
        }
        let recursive = call.flags.switch(&RECURSIVE);
        let mut events = Events::new(client, key.clone(), recursive, call.flags.int(&AFTER_INDEX))?;
        loop {
            let event = events.next().await?;
            if event.node.dir {
                eprintln!("Ignored dir {} change", event.node.key);
                continue;
            }
            let variables = [
                ("ETCD_WATCH_ACTION", event.action),
                ("ETCD_WATCH_MODIFIED_INDEX", event.node.modified_index.to_string()),
                ("ETCD_WATCH_KEY", event.node.key),
                ("ETCD_WATCH_VALUE", event.node.value),
            ];
            let ended = child::start(&rt, command, &variables).map_err(|failure| plain(failure.text()))?;
            // The watch does not wait for the command to end, and ignores its exit status.
            rt.spawn(Box::pin(async move { drop(ended.await) }));
        }
    })
}
