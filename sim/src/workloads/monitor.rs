//! The workload `monitor`: a monitoring system or a kubelet asks a member for its pages. A page that says that it is JSON must
//! be so, and a member that calls itself healthy or ready must have every write that was acknowledged before it was asked.

use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::calling::gateway;
use super::{SimClient, Workload};

/// The pages that succeed only after a linearizable read.
const CLAIMS: [&str; 4] = ["/health", "/health?exclude=NOSPACE", "/readyz?verbose", "/readyz/linearizable_read"];

const OTHERS: [&str; 14] = [
    "/health?serializable=true",
    "/livez",
    "/readyz?exclude=linearizable_read",
    "/metrics",
    "/version",
    "/debug/vars",
    "/debug/usage",
    "/debug/hashkv",
    "/v2/members",
    "/v2/stats/self",
    "/v2/stats/leader",
    "/v2/stats/store",
    "/v2/keys/?recursive=true&sorted=true",
    "/v2/auth/enable",
];

/// Asks for pages.
pub struct Monitor {
    /// The percentage of requests that ask for one of [`CLAIMS`].
    claims: u64,
}

impl Workload for Monitor {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self { claims: *rng.pick(&[30, 80]) }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            let key = client.key();
            client.read(key, Default::default()).await;
            client.think().await;
            let is_claim = client.rng.percent(self.claims);
            let target = *client.rng.pick(if is_claim { &CLAIMS[..] } else { &OTHERS[..] });
            let Some(connection) = client.connection().await else { continue };
            let (machine, acknowledged) = (client.linked_machine(), client.newest_revision());
            let process = machine.starts();
            let asking = Box::pin(gateway::page(&connection, target, None));
            let Some(Ok(page)) = clock::within(client.options.timeout, asking).await else { continue };
            let is_json = page.headers().get("content-type").is_some_and(|kind| kind == "application/json");
            if is_json && serde_json::from_slice::<serde_json::Value>(page.body()).is_err() {
                client.complain(format!("{target} of {} is no JSON: {page:?}", machine.name));
            }
            let revision = machine.member().filter(|_| machine.starts() == process).map(|it| it.view().revision().0);
            let is_behind = revision.is_some_and(|own| own < acknowledged) && !client.may_have_lost_revisions();
            if is_claim && page.status().is_success() && is_behind {
                client.complain(format!("{target} of {} succeeds without revision {acknowledged}", machine.name));
            }
        }
    }
}
