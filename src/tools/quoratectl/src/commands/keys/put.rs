//! The command `put`: stores a value.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_command_line::flag::{Flag, Values};
use quorate_proto::etcdserverpb::PutRequest;

use crate::cli::{Body, Command, Invocation};
use crate::client::GrpcLink;
use crate::commands::execute;
use crate::failure::Failure;
use crate::text::parse_int;

static IGNORE_LEASE: Flag<bool> = Flag::switch("ignore-lease", "updates the key using its current lease");
static IGNORE_VALUE: Flag<bool> = Flag::switch("ignore-value", "updates the key using its current value");
static LEASE: Flag<String> = Flag::text("lease", "0", "lease ID (in hexadecimal) to attach to the key");
static PREV_KV: Flag<bool> = Flag::switch("prev-kv", "return the previous key-value pair before modification");

/// `put`
pub static PUT: Command = Command {
    name: "put",
    usage: "[options] <key> <value> (<value> can also be given from stdin) [flags]",
    short: "Puts the given key into the store",
    long: "Puts the given key into the store.

Without <value>, the value is read from standard input:

  cat file | {program} put <key>

A value that begins with '-' looks like a flag. Put '--' before it:

  {program} put <key> -- <value>
",
    flags: &[&IGNORE_LEASE.definition, &IGNORE_VALUE.definition, &LEASE.definition, &PREV_KV.definition],
    body: Body::Run(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let from_input = || {
        let mut value = Vec::new();
        io::stdin().lock().read_to_end(&mut value).ok().filter(|_| !value.is_empty())?;
        Some(value.into())
    };
    let request = request(&invocation.flags, &invocation.arguments, from_input)?;
    let call = async |link: GrpcLink| {
        link.check_size(&request)?;
        link.kv().put(request.clone()).await
    };
    execute(invocation, async |client| Ok(client.write(call).await?))
}

/// The request for these flags and arguments. If the arguments have no value, `otherwise` supplies the value.
pub fn request(
    flags: &Values,
    arguments: &[Bytes],
    otherwise: impl FnOnce() -> Option<Bytes>,
) -> Result<PutRequest, Failure> {
    let too_few = || Failure::arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let key = arguments.first().ok_or_else(too_few)?.clone();
    let ignore_value = flags.get(&IGNORE_VALUE);
    let value = match (arguments.get(1), ignore_value) {
        (Some(_), true) => {
            return Err(Failure::arguments("put command needs only 1 argument when 'ignore-value' is set"));
        }
        (None, true) => Bytes::new(),
        (Some(value), false) => value.clone(),
        (None, false) => otherwise().ok_or_else(too_few)?,
    };
    let lease = parse_int(&flags.get(&LEASE), 16)
        .map_err(|reason| Failure::arguments(format!("bad lease ID ({reason}), expecting ID in Hex")))?;
    Ok(PutRequest {
        key,
        value,
        lease,
        prev_kv: flags.get(&PREV_KV),
        ignore_value,
        ignore_lease: flags.get(&IGNORE_LEASE),
    })
}
