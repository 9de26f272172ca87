//! The command `defrag`: lets members give free space in their databases back to the disk.

use quorate_proto::etcdserverpb::DefragmentRequest;
use quorate_types::GoDuration;

use super::endpoint::{CLUSTER, for_each_endpoint};
use crate::cli::{Command, Invocation, command};
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;

/// `defrag`
pub static DEFRAG: Command = Command {
    flags: &[&CLUSTER.definition],
    ..command("defrag", "[flags]", "Defragments the storage of the etcd members with given endpoints", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let options = GlobalOptions::read(invocation)?;
    let mut has_failed = false;
    for_each_endpoint(&options, async |rt, client, endpoint| {
        let started = rt.mono_now();
        let done = client.write(async |link| link.maintenance().defragment(DefragmentRequest {}).await).await;
        let took = GoDuration::from(rt.mono_now().since(started));
        match done {
            Ok(_) => say!("Finished defragmenting etcd member[{endpoint}]. took {took}"),
            Err(error) => {
                has_failed = true;
                let text = error.text();
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({text})");
            }
        }
    })?;
    if has_failed { Err(Failure::Printed(Exit::Error as u8)) } else { Ok(()) }
}
