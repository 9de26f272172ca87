//! Calls of operators to the maintenance and cluster services of a member. [`operate`] sends them over a connection
//! (full depth), and [`handle`] gives them to the member's [`Api`] (core depth). The link of a client (`link`) chooses
//! between the two. The operator of `faults::membership` always uses a connection.

use std::sync::Arc;

use quorate_api::Api;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{DowngradeRequest, StatusRequest};
use quorate_runtime::witness;
use quorate_sim_oracle::history::operator::{OperatorRequest, OperatorResponse};
use tonic::Status;

use crate::cluster::MemberMachine;
use crate::workloads::calling::connection::Connection;

/// Calls the member of `machine` over `connection`, which must lead to it.
pub async fn operate(
    connection: &Connection,
    machine: &MemberMachine,
    request: OperatorRequest,
) -> Result<OperatorResponse, Status> {
    let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
    let mut cluster = ClusterClient::with_origin(connection.clone(), connection.origin());
    Ok(match request {
        OperatorRequest::Status => {
            OperatorResponse::Status(Box::new(maintenance.status(StatusRequest {}).await?.into_inner()))
        }
        OperatorRequest::HashKv(asked) => OperatorResponse::HashKv(maintenance.hash_kv(asked).await?.into_inner()),
        OperatorRequest::MoveLeader(asked) => {
            let asked_in = term(machine);
            maintenance.move_leader(asked).await?;
            moved(asked_in)
        }
        OperatorRequest::Downgrade(asked) => {
            OperatorResponse::Downgrade(maintenance.downgrade(asked).await?.into_inner())
        }
        OperatorRequest::List(asked) => {
            OperatorResponse::Members(cluster.member_list(asked).await?.into_inner().members)
        }
        OperatorRequest::Add(asked) => OperatorResponse::Members(cluster.member_add(asked).await?.into_inner().members),
        OperatorRequest::Remove(asked) => {
            OperatorResponse::Members(cluster.member_remove(asked).await?.into_inner().members)
        }
        OperatorRequest::Update(asked) => {
            OperatorResponse::Members(cluster.member_update(asked).await?.into_inner().members)
        }
        OperatorRequest::Promote(asked) => {
            OperatorResponse::Members(cluster.member_promote(asked).await?.into_inner().members)
        }
    })
}

/// Calls `api`, which must belong to the member of `machine`.
pub async fn handle(
    api: Arc<Api>,
    machine: Arc<MemberMachine>,
    request: OperatorRequest,
) -> Result<OperatorResponse, Status> {
    api.admit_call(request == OperatorRequest::Status)?;
    Ok(match request {
        OperatorRequest::Status => OperatorResponse::Status(Box::new(api.status(StatusRequest {}).await?)),
        OperatorRequest::HashKv(asked) => OperatorResponse::HashKv(api.hash_kv(asked).await?),
        OperatorRequest::MoveLeader(asked) => {
            let asked_in = term(&machine);
            api.move_leader(asked, None).await?;
            moved(asked_in)
        }
        OperatorRequest::Downgrade(asked) => OperatorResponse::Downgrade(api.downgrade(asked).await?),
        OperatorRequest::List(asked) => OperatorResponse::Members(api.member_list(asked).await?.members),
        OperatorRequest::Add(asked) => OperatorResponse::Members(api.member_add(asked).await?.members),
        OperatorRequest::Remove(asked) => OperatorResponse::Members(api.member_remove(asked).await?.members),
        OperatorRequest::Update(asked) => OperatorResponse::Members(api.member_update(asked).await?.members),
        OperatorRequest::Promote(asked) => OperatorResponse::Members(api.member_promote(asked).await?.members),
    })
}

/// The raft term of the member, as far as it knows, or 0 if it does not run.
fn term(machine: &MemberMachine) -> u64 {
    machine.member().map_or(0, |member| member.raft_status().term.0)
}

fn moved(asked_in: u64) -> OperatorResponse {
    OperatorResponse::MoveLeader(witness::leaders_since(asked_in).into_values().collect())
}

/// A request that validates, starts or cancels a downgrade of the cluster to `version`.
pub(crate) fn downgrade(
    action: quorate_proto::etcdserverpb::downgrade_request::DowngradeAction,
    version: &str,
) -> OperatorRequest {
    OperatorRequest::Downgrade(DowngradeRequest { action: action.into(), version: version.to_owned() })
}
