//! The command `endpoint`: shows the health, the status and the hash of members.

use futures_util::future::join_all;
use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::{HashKvRequest, MemberListRequest, RangeRequest, StatusRequest, StatusResponse};
use quorate_runtime::Rt;
use quorate_types::secrets::{shown_value, without_url_passwords};
use quorate_types::{Error, GoDuration};

use super::alarm::alarms;
use crate::cli::{Command, Invocation, command, group};
use crate::client::{CallError, GrpcClient, with_runtime};
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::output::{EndpointHash, EndpointHealth, EndpointStatus, alarm_name};

/// Whether a command goes to all members.
pub static CLUSTER: Flag<bool> = Flag::switch("cluster", "use all endpoints from the cluster member list");
static REV: Flag<i64> = Flag::int("rev", "0", "maximum revision to hash (default: latest revision)");

/// `endpoint`
pub static ENDPOINT: Command = Command {
    shared_flags: &[&CLUSTER.definition],
    ..group!("endpoint", "Endpoint related commands", &[&HASHKV, &HEALTH, &STATUS])
};

static HASHKV: Command = Command {
    flags: &[&REV.definition],
    ..command("hashkv", "[flags]", "Prints the KV history hash for each endpoint in --endpoints", hashkv)
};

static HEALTH: Command =
    command("health", "[flags]", "Checks the healthiness of endpoints specified in `--endpoints` flag", health);

static STATUS: Command = Command {
    long: "When --write-out is set to simple, this command prints a line for each endpoint with these items:
endpoint, ID, version, storage version, db size, size in use, percentage not in use, quota, is leader, is learner, raft
term, raft index, raft applied index, errors, downgrade target version, downgrade enabled.
",
    ..command("status", "[flags]", "Prints out the status of endpoints specified in `--endpoints` flag", status)
};

/// The endpoints to which a command goes: the user's endpoints, or with `--cluster` the client URLs of all members.
pub async fn endpoints(rt: &Rt, options: &GlobalOptions) -> Result<Vec<String>, Failure> {
    if !options.flags.get(&CLUSTER) {
        return Ok(options.endpoints.clone());
    }
    let client = GrpcClient::start(rt, options, &options.endpoints).await?;
    let list = async |linearizable| {
        client.read(async |link| link.cluster().member_list(MemberListRequest { linearizable }).await).await
    };
    let listed = match list(true).await {
        // Without a quorum the member's own list is the best that there is, and the operator needs it most.
        Err(CallError::TimedOut(_)) if client.endpoint().is_some() => list(false).await,
        listed => listed,
    };
    let members = listed.map_err(|error| {
        let failed = "failed to fetch endpoints from etcd cluster member list";
        Failure::from(error).map_text(|text| format!("{failed}: {text}"))
    })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

/// Runs `work` for each of the [`endpoints`] in turn, with a client for it and its name as it is shown.
pub fn for_each_endpoint(
    options: &GlobalOptions,
    mut work: impl AsyncFnMut(&Rt, GrpcClient, String),
) -> Result<(), Failure> {
    with_runtime(async |rt| {
        for endpoint in endpoints(&rt, options).await? {
            let client = GrpcClient::start(&rt, options, std::slice::from_ref(&endpoint)).await?;
            work(&rt, client, shown_value("", &endpoint)).await;
        }
        Ok(())
    })
}

/// Asks the client's server for its status.
pub async fn status_of(client: &GrpcClient) -> Result<StatusResponse, CallError> {
    client.read(async |link| link.maintenance().status(StatusRequest {}).await).await
}

fn status(invocation: &Invocation) -> Result<(), Failure> {
    let options = GlobalOptions::read(invocation)?;
    let mut found = Vec::new();
    let mut has_failed = false;
    for_each_endpoint(&options, async |_, client, endpoint| match status_of(&client).await {
        Ok(response) => found.push(EndpointStatus { endpoint, response }),
        Err(error) => {
            has_failed = true;
            eprintln!("Failed to get the status of endpoint {endpoint} ({})", error.text());
        }
    })?;
    options.printer.print(&found)?;
    if has_failed { Err(Failure::Printed(Exit::Error as u8)) } else { Ok(()) }
}

fn hashkv(invocation: &Invocation) -> Result<(), Failure> {
    let options = GlobalOptions::read(invocation)?;
    let request = HashKvRequest { revision: invocation.flag(&REV) };
    let mut found = Vec::new();
    let mut failure = None;
    for_each_endpoint(&options, async |_, client, endpoint| {
        match client.read(async |link| link.maintenance().hash_kv(request).await).await {
            Ok(response) => found.push(EndpointHash { endpoint, response }),
            Err(error) => {
                let text = error.text();
                eprintln!("Failed to get the hash of endpoint {endpoint} ({text})");
                failure = Some(Failure::error(text));
            }
        }
    })?;
    options.printer.print(&found)?;
    failure.map_or(Ok(()), Err)
}

fn health(invocation: &Invocation) -> Result<(), Failure> {
    let options = GlobalOptions::read(invocation)?;
    let found = with_runtime(async |rt| {
        let endpoints = endpoints(&rt, &options).await?;
        Ok(join_all(endpoints.into_iter().map(|endpoint| health_of(&rt, &options, endpoint))).await)
    })?;
    let is_unhealthy = found.iter().any(|health| !health.error.is_empty());
    options.printer.print(&found)?;
    if is_unhealthy { Err(Failure::error("unhealthy cluster")) } else { Ok(()) }
}

/// An endpoint is healthy if it serves a linearizable read, and no member has an alarm.
async fn health_of(rt: &Rt, options: &GlobalOptions, endpoint: String) -> EndpointHealth {
    let mut health = EndpointHealth {
        endpoint: shown_value("", &endpoint),
        is_healthy: false,
        took: String::new(),
        error: String::new(),
    };
    let client = match GrpcClient::start(rt, options, std::slice::from_ref(&endpoint)).await {
        Ok(client) => client,
        Err(failure) => {
            health.error = without_url_passwords(failure.text()).into_owned();
            return health;
        }
    };
    let started = rt.mono_now();
    let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
    let read = client.read(async |link| link.kv().range(request.clone()).await).await;
    health.took = GoDuration::from(rt.mono_now().since(started)).to_string();
    // `PermissionDenied` counts as a response: such a read has also gone through the cluster.
    match read {
        Err(error) if !error.is(Error::PermissionDenied) => health.error = error.text(),
        _ => match alarms(&client).await {
            Ok(response) if response.alarms.is_empty() => health.is_healthy = true,
            Ok(response) => {
                let names: String = response.alarms.iter().map(|alarm| alarm_name(alarm) + " ").collect();
                health.error = format!("Active Alarm(s): {names}");
            }
            Err(_) => health.error = "Unable to fetch the alarm list".into(),
        },
    }
    health
}
