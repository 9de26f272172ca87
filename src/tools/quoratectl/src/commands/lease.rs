//! The command `lease`: grants, revokes, renews and shows leases.

use std::time::Duration;

use quorate_client::KeepAliveStream;
use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use quorate_types::Error;

use super::execute;
use crate::cli::{Command, Invocation, command, group};
use crate::client::{CallError, GrpcClient, with_client};
use crate::failure::{Exit, Failure};
use crate::holder::now;
use crate::options::GlobalOptions;
use crate::output::{Confirmation, OutputForm, TimeToLiveOutput};
use crate::screen::say;
use crate::text::parse_int;

static KEYS: Flag<bool> = Flag::switch("keys", "Get keys attached to this lease");
static ONCE: Flag<bool> =
    Flag::switch("once", "Resets the keep-alive time to its original value and exits immediately");

/// `lease`
pub static LEASE: Command =
    group!("lease", "Lease related commands", &[&GRANT, &KEEP_ALIVE, &LIST, &REVOKE, &TIME_TO_LIVE]);

static GRANT: Command = command("grant", "<ttl> [flags]", "Creates leases", grant);

static KEEP_ALIVE: Command = Command {
    flags: &[&ONCE.definition],
    ..command("keep-alive", "[options] <leaseID> [flags]", "Keeps leases alive (renew)", keep_alive)
};

static LIST: Command = command("list", "[flags]", "List all active leases", list);

static REVOKE: Command = command("revoke", "<leaseID> [flags]", "Revokes leases", revoke);

static TIME_TO_LIVE: Command = Command {
    flags: &[&KEYS.definition],
    ..command("timetolive", "<leaseID> [options] [flags]", "Get lease information", time_to_live)
};

/// The only argument, a lease's id in hex.
fn only_id(invocation: &Invocation, otherwise: &str) -> Result<i64, Failure> {
    invocation.require_arguments(1, otherwise)?;
    parse_int(&invocation.text(0), 16)
        .map_err(|reason| Failure::arguments(format!("bad lease ID arg ({reason}), expecting ID in Hex")))
}

fn grant(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(1, "lease grant command needs TTL argument")?;
    let ttl = parse_int(&invocation.text(0), 10);
    let ttl = ttl.map_err(|reason| Failure::arguments(format!("bad TTL ({reason})")))?;
    execute(invocation, async |client| {
        let granted = client.write(async |link| link.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await).await;
        let failed = |error| Failure::from(error).map_text(|text| format!("failed to grant lease ({text})"));
        granted.map_err(failed)
    })
}

fn revoke(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation, "lease revoke command needs 1 argument")?;
    execute(invocation, async |client| {
        let revoked = client.write(async |link| link.lease().lease_revoke(LeaseRevokeRequest { id }).await).await;
        let failed = |error| Failure::from(error).map_text(|text| format!("failed to revoke lease ({text})"));
        Ok(Confirmation { header: revoked.map_err(failed)?.header, text: format!("lease {id:016x} revoked") })
    })
}

fn bad_connection(error: CallError) -> Failure {
    Failure::from(error).with_exit(Exit::BadConnection)
}

fn time_to_live(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation, "lease timetolive command needs lease ID as argument")?;
    let with_keys = invocation.flag(&KEYS);
    execute(invocation, async |client| {
        let request = LeaseTimeToLiveRequest { id, keys: with_keys };
        let response = client.read(async |link| link.lease().lease_time_to_live(request).await).await;
        Ok(TimeToLiveOutput { response: response.map_err(bad_connection)?, with_keys })
    })
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    execute(invocation, async |client| {
        let leases = client.read(async |link| link.lease().lease_leases(LeaseLeasesRequest {}).await).await;
        leases.map_err(bad_connection)
    })
}

fn keep_alive(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation, "lease keep-alive command needs lease ID as argument")?;
    let options = GlobalOptions::read(invocation)?;
    let printer = options.printer;
    with_client(&options, async |client| {
        if invocation.flag(&ONCE) {
            let renewed = renew(&client, id).await.map_err(bad_connection)?;
            let Some((renewed, _)) = renewed else {
                return Err(Failure::Text(Exit::BadConnection, Error::LeaseNotFound.message().into()));
            };
            return printer.print(&renewed);
        }
        // Scripts take this command's end for the end of the lease. So it waits for no response beyond the TTL.
        let failed = |error| match error {
            CallError::TimedOut(_) => bad_connection(error)
                .map_text(|text| format!("lease {id:016x} was not renewed, and may have expired ({text})")),
            CallError::Status(_) => bad_connection(error),
        };
        let mut limit = None;
        while let Some((renewed, sent_at)) = renew(&client.within(limit), id).await.map_err(failed)? {
            let (ttl, pause) = (Duration::from_secs(renewed.ttl.unsigned_abs()), pause_between_renewals(renewed.ttl));
            printer.print(&renewed)?;
            client.rt().sleep((sent_at + pause).saturating_sub(now())).await;
            limit = Some((sent_at + ttl).saturating_sub(now()));
        }
        if printer.form == OutputForm::Simple {
            say!("lease {id:016x} expired or revoked.");
        }
        Ok(())
    })
}

/// The pause between two renewals of a lease: a third of its time to live.
fn pause_between_renewals(ttl: i64) -> Duration {
    Duration::from_secs(ttl.unsigned_abs().max(1)) / 3
}

/// Renews a lease; `None` if it does not exist. A renewal is safe to repeat, so it is sent again if the connection
/// breaks. Also returns when the served attempt was sent, on the clock of [`now`].
pub async fn renew(client: &GrpcClient, id: i64) -> Result<Option<(LeaseKeepAliveResponse, Duration)>, CallError> {
    let renewed = client
        .read(async |link| {
            let sent_at = now();
            let mut stream = KeepAliveStream::with_lease(link.connection(), id).await?;
            let response = stream.next().await?.ok_or_else(|| tonic::Status::unavailable("the stream has ended"))?;
            Ok(tonic::Response::new((response, sent_at)))
        })
        .await?;
    Ok(Some(renewed).filter(|(response, _)| response.ttl > 0))
}
