//! The command `del`: deletes keys.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use quorate_command_line::flag::{Flag, Values};
use quorate_proto::etcdserverpb::DeleteRangeRequest;

use crate::cli::{Body, Command, Invocation};
use crate::commands::execute;
use crate::commands::keys::get;
use crate::failure::Failure;
use crate::text::quoted;

static FROM_KEY: Flag<bool> =
    Flag::switch("from-key", "delete keys that are greater than or equal to the given key using byte compare");
static PREFIX: Flag<bool> = Flag::switch("prefix", "delete keys with matching prefix");
static PREV_KV: Flag<bool> = Flag::switch("prev-kv", "return deleted key-value pairs");
static RANGE: Flag<bool> = Flag::switch("range", "delete range of keys");

/// The pause before a range is deleted, in which the user can interrupt the command.
const WARNING: Duration = Duration::from_secs(2);

/// `del`
pub static DEL: Command = Command {
    name: "del",
    usage: "[options] <key> [range_end] [flags]",
    short: "Removes the specified key or range of keys [key, range_end)",
    flags: &[&FROM_KEY.definition, &PREFIX.definition, &PREV_KV.definition, &RANGE.definition],
    body: Body::Run(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let request = request(&invocation.flags, &invocation.arguments)?;
    execute(invocation, async |client| {
        Ok(client.write(async |link| link.kv().delete_range(request.clone()).await).await?)
    })
}

/// Builds the request for these flags and arguments. If the arguments have a range end and `--range` was not given,
/// this first prints a warning and waits.
pub fn request(flags: &Values, arguments: &[Bytes]) -> Result<DeleteRangeRequest, Failure> {
    let (key, end) = match arguments {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            return Err(Failure::arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    let (is_prefix, is_from_key) = (flags.get(&PREFIX), flags.get(&FROM_KEY));
    if is_prefix && is_from_key {
        return Err(Failure::arguments("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    let (key, range_end) = get::range(key, end, is_prefix, is_from_key)?;
    if end.is_some() && !flags.get(&RANGE) {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.",
            quoted(&key),
            quoted(&range_end)
        );
        thread::sleep(WARNING);
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.get(&PREV_KV) })
}
