//! The command `elect`: campaigns in an election, or follows its leaders.

use bytes::Bytes;
use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest};
use quorate_proto::mvccpb::event::EventType;
use quorate_runtime::select;

use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcClient, with_client};
use crate::failure::Failure;
use crate::holder::{self, QueuePlace};
use crate::options::GlobalOptions;
use crate::output::{Printer, RangeOutput, decoded};
use crate::signals::Interrupt;
use crate::text::prefix_end;
use crate::watcher::Watcher;

/// The time to live of a candidate's session, in seconds. A leader that does not renew its session in this time loses
/// its leadership.
const TTL: i64 = 60;

static LISTEN: Flag<bool> = Flag::switch("listen", "observation mode").letter('l');

/// `elect`
pub static ELECT: Command = Command {
    long: "Observes and participates in leader election.

With a proposal, it waits until it is elected, prints its key and the proposal, and leads until it is interrupted.

A command after '--' runs while it leads. When the command ends, it resigns, and has the command's exit status:

  {program} elect <election-name> <proposal> -- <command>

If the leadership cannot be renewed in time, it stops the command with its children, and fails.

With -l it prints each new leader instead.
",
    flags: &[&LISTEN.definition],
    ..command("elect", "<election-name> [proposal] [flags]", "Observes and participates in leader election", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let arguments = &invocation.arguments;
    let (arguments, command) = arguments.split_at(invocation.before_dashes.unwrap_or(arguments.len()));
    let listens = invocation.flag(&LISTEN);
    let wrong = match (arguments, listens) {
        ([_], false) => "no proposal argument but -l not set",
        ([_, _], true) => "proposal given but -l is set",
        ([_] | [_, _], _) => "",
        _ => "elect takes one election name argument and an optional proposal argument",
    };
    if !wrong.is_empty() {
        return Err(Failure::arguments(wrong));
    }
    let options = GlobalOptions::read(invocation)?;
    let interrupt = Interrupt::catch().map_err(|error| Failure::error(error.to_string()))?;
    with_client(&options, async |client| match arguments {
        [name, proposal] => campaign(&client, name, proposal, command, &interrupt, options.printer).await,
        _ => {
            let name = [&arguments[0][..], b"/"].concat();
            select! {
                () = interrupt.came() => Ok(()),
                failed = observe(&client, &name, options.printer) => failed,
            }
        }
    })
}

async fn campaign(
    client: &GrpcClient,
    name: &Bytes,
    proposal: &Bytes,
    command: &[Bytes],
    interrupt: &Interrupt,
    printer: Printer,
) -> Result<(), Failure> {
    let place = QueuePlace::take(client, name, proposal.clone(), TTL).await?;
    let revision = place.wait(interrupt).await?;
    if command.is_empty() {
        return holder::hold(&place, printer, interrupt).await;
    }
    let key = String::from_utf8_lossy(&place.key).into_owned();
    let variables = [("ETCD_ELECT_KEY", key), ("ETCD_ELECT_REV", revision.to_string())];
    holder::run(&place, command, &variables, interrupt.came()).await
}

/// Prints each new leader, and each new proposal of a leader.
async fn observe(client: &GrpcClient, prefix: &[u8], printer: Printer) -> Result<(), Failure> {
    let show = |header: Option<ResponseHeader>, pair: Bytes| {
        let response = RangeResponse { header, kvs: vec![pair], ..RangeResponse::default() };
        printer.print(&RangeOutput { response, values_only: false })
    };
    let range_end: Bytes = prefix_end(prefix).into();
    loop {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(prefix),
            range_end: range_end.clone(),
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        };
        let response = client.read(async |link| link.kv().range(request.clone()).await).await?;
        let revision = response.header.unwrap_or_default().revision;
        // If there is no leader, the first new key under the prefix will lead. Otherwise only the leader's key matters.
        let watched = match response.kvs.first() {
            None => WatchCreateRequest { key: request.key.clone(), range_end: range_end.clone(), ..Default::default() },
            Some(leader) => {
                show(response.header, leader.clone())?;
                WatchCreateRequest { key: decoded(leader).key, ..Default::default() }
            }
        };
        let has_leader = watched.range_end.is_empty();
        let mut watcher = Watcher::new(client, WatchCreateRequest { start_revision: revision + 1, ..watched });
        'watch: loop {
            let response = watcher.next().await?;
            if response.canceled {
                break;
            }
            for event in response.events {
                if !has_leader || event.r#type == EventType::Delete as i32 {
                    break 'watch;
                }
                show(response.header, event.kv)?;
            }
        }
    }
}
