//! The command `cluster-health`: asks each member whether it is healthy.

use std::time::Duration;

use quorate_runtime::Rt;

use crate::client::with_runtime;
use crate::failure::Failure;
use crate::screen::say;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command};
use crate::v2::client::V2HttpClient;
use crate::v2::client::members::Member;
use crate::v2::failure::{V2Exit, reported};
use crate::v2::options::V2GlobalOptions;

static FOREVER: Flag = Flag::switch(&["forever", "f"], "forever check the health every 10 second until CTRL+C");

/// `cluster-health`
pub static CLUSTER_HEALTH: Command =
    Command { flags: &[&FOREVER], ..command("cluster-health", " ", "check the health of the etcd cluster", check) };

const PAUSE: Duration = Duration::from_secs(10);

fn check(call: &Call) -> Result<(), Failure> {
    let forever = call.flags.switch(&FOREVER);
    if forever {
        super::watch::end_at_interrupt()?;
    }
    with_runtime(async |rt: Rt| {
        let mut client = V2HttpClient::new(&rt, V2GlobalOptions::read(&rt, call).await?)?;
        client.print_endpoints();
        let members = client.members().await.map_err(|error| {
            say!("cluster may be unhealthy: failed to list members");
            reported(V2Exit::Server, &error)
        })?;
        loop {
            let mut healthy = 0;
            for member in &members {
                healthy += usize::from(is_healthy(&client, member).await);
            }
            say!("cluster is {}", summary(healthy, members.len()));
            if !forever {
                return if healthy == members.len() { Ok(()) } else { Err(Failure::Printed(V2Exit::Unhealthy as u8)) };
            }
            say!("\nnext check after 10 second...\n");
            rt.sleep(PAUSE).await;
        }
    })
}

fn summary(healthy: usize, all: usize) -> &'static str {
    match healthy {
        count if count == all => "healthy",
        0 => "unavailable",
        _ => "degraded",
    }
}

/// Asks a member at its first URL that responds, and prints the result.
async fn is_healthy(client: &V2HttpClient, member: &Member) -> bool {
    let Member { id, client_urls, .. } = member;
    if client_urls.is_empty() {
        say!("member {id} is unreachable: no available published client urls");
        return false;
    }
    for url in client_urls {
        match client.health(url).await {
            Ok(is_good) => {
                let word = if is_good { "healthy" } else { "unhealthy" };
                say!("member {id} is {word}: got {word} result from {url}");
                return is_good;
            }
            Err(text) => say!("failed to check the health of member {id} on {url}: {text}"),
        }
    }
    say!("member {id} is unreachable: [{}] are all unreachable", client_urls.join(" "));
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_with_some_healthy_members_is_degraded() {
        assert_eq!([3, 2, 0].map(|healthy| summary(healthy, 3)), ["healthy", "degraded", "unavailable"]);
    }
}
