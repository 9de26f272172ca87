//! Finds out why a call has timed out, by one question to its server.

use std::time::Duration;

use quorate_client::Connection;
use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use quorate_types::Error;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

/// How long the question may take. The user has already waited for the call.
const LIMIT: Duration = Duration::from_millis(500);

/// A member with more committed entries than this that are not applied is behind.
const BEHIND_ENTRIES: u64 = 1000;

/// What the server says about itself.
pub enum Slowness {
    /// Something is wrong with it.
    Cause(String),
    /// It responds, and has a leader.
    Well,
    /// It cannot be asked.
    Unknown,
}

/// Asks the server for its status. `connecting` makes the connection.
pub async fn examine(rt: &Rt, connecting: impl Future<Output = Result<Connection, String>>) -> Slowness {
    let mut is_connected = false;
    let asking = async {
        let connection = connecting.await.ok()?;
        is_connected = true;
        // With this header a member without a leader says so, even before it asks for a login.
        let mut request = Request::new(StatusRequest {});
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        Some(MaintenanceClient::with_origin(connection.clone(), connection.origin()).status(request).await)
    };
    let asked = timeout(&**rt, LIMIT, asking).await;
    let cause = match asked {
        Err(_) if is_connected => {
            "it accepts connections, but does not respond: it hangs, or it has started and waits for its cluster".into()
        }
        Ok(Some(Err(status))) if status.message() == Error::NoLeader.message() => {
            "the member has no leader: it reaches less than a majority of the voters, or they are electing one".into()
        }
        Ok(Some(Ok(response))) => {
            match response.get_ref().raft_index.saturating_sub(response.get_ref().raft_applied_index) {
                behind if behind > BEHIND_ENTRIES => format!("the member has {behind} entries still to apply"),
                _ => return Slowness::Well,
            }
        }
        Ok(Some(Err(status))) if status.code() != Code::Unavailable => return Slowness::Well,
        _ => return Slowness::Unknown,
    };
    Slowness::Cause(cause)
}
