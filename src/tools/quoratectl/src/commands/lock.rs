//! The command `lock`: holds a lock until a signal comes, or while a program runs.

use bytes::Bytes;
use quorate_command_line::flag::Flag;

use crate::cli::{Command, Invocation, command};
use crate::client::with_client;
use crate::failure::Failure;
use crate::holder::{self, QueuePlace};
use crate::options::GlobalOptions;
use crate::signals::Interrupt;

static TTL: Flag<i64> = Flag::int("ttl", "10", "timeout for session");

/// `lock`
pub static LOCK: Command = Command {
    flags: &[&TTL.definition],
    ..command("lock", "<lockname> [exec-command arg1 arg2 ...] [flags]", "Acquires a named lock", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let Some((name, command)) = invocation.arguments.split_first() else {
        return Err(Failure::arguments("lock takes a lock name argument and an optional command to execute"));
    };
    let ttl = invocation.flag(&TTL);
    let options = GlobalOptions::read(invocation)?;
    let interrupt = Interrupt::catch().map_err(|error| Failure::error(error.to_string()))?;
    with_client(&options, async |client| {
        let place = QueuePlace::take(&client, name, Bytes::new(), ttl).await?;
        let revision = place.wait(&interrupt).await?;
        if command.is_empty() {
            return holder::hold(&place, options.printer, &interrupt).await;
        }
        let key = String::from_utf8_lossy(&place.key).into_owned();
        let variables = [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision.to_string())];
        // As in etcdctl, the program decides what Ctrl-C means: the terminal sends the signal to it too.
        holder::run(&place, command, &variables, std::future::pending()).await
    })
}
