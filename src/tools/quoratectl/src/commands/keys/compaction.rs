//! The command `compaction`: removes old revisions of all keys.

use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::CompactionRequest;

use crate::cli::{Command, Invocation, command};
use crate::client::with_client;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::text::parse_int;

static PHYSICAL: Flag<bool> =
    Flag::switch("physical", "'true' to wait for compaction to physically remove all old revisions");

/// `compaction`
pub static COMPACTION: Command = Command {
    flags: &[&PHYSICAL.definition],
    ..command("compaction", "[options] <revision> [flags]", "Compacts the event history in etcd", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(1, "compaction command needs 1 argument")?;
    let revision = parse_int(&invocation.text(0), 10).map_err(Failure::error)?;
    let request = CompactionRequest { revision, physical: invocation.flag(&PHYSICAL) };
    with_client(&GlobalOptions::read(invocation)?, async |client| {
        Ok(client.write(async |link| link.kv().compact(request).await).await?)
    })?;
    say!("compacted revision {revision}");
    Ok(())
}
