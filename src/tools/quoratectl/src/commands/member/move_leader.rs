//! The command `move-leader`: makes another member the leader.

use quorate_proto::etcdserverpb::MoveLeaderRequest;

use crate::cli::{Body, Command, Invocation};
use crate::client::{GrpcClient, with_runtime};
use crate::commands::endpoint::status_of;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::MoveLeaderOutput;
use crate::text::parse_id;

/// `move-leader`
pub static MOVE_LEADER: Command = Command {
    name: "move-leader",
    usage: "<transferee-member-id> [flags]",
    short: "Transfers leadership to another etcd cluster member.",
    body: Body::Run(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(1, "move-leader command needs 1 argument")?;
    let to = parse_id(&invocation.text(0)).map_err(Failure::arguments)?;
    let options = GlobalOptions::read(invocation)?;
    let moved = with_runtime(async |rt| {
        // Only the leader accepts the request.
        for endpoint in &options.endpoints {
            let client = GrpcClient::start(&rt, &options, std::slice::from_ref(endpoint)).await?;
            let status = status_of(&client).await?;
            let from = status.leader;
            if status.header.unwrap_or_default().member_id == from {
                let request = MoveLeaderRequest { target_id: to };
                let response = client.write(async |link| link.maintenance().move_leader(request).await).await?;
                return Ok(MoveLeaderOutput { from, to, response });
            }
        }
        Err(Failure::arguments(format!("no leader endpoint given at [{}]", options.endpoints.join(" "))))
    })?;
    options.printer.print(&moved)
}
