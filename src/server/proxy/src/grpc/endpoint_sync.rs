//! Periodically replaces the proxy's endpoints with the client URLs of the members (`--endpoints-auto-sync-interval`).
//! An empty list never replaces them.

use std::sync::Arc;

use quorate_client::Endpoint;
use quorate_http_server::Method;
use quorate_proto::etcdserverpb::{MemberListRequest, MemberListResponse};

use super::call::{Caller, Repeats};
use super::state::Proxy;

/// Starts the task that updates the endpoints, if the operator has set an interval.
pub fn begin(proxy: &Arc<Proxy>) {
    let Some(interval) = proxy.options.sync_interval else { return };
    let (proxy, rt) = (Arc::clone(proxy), proxy.upstream.rt.clone());
    rt.clone().spawn(Box::pin(async move {
        let mut synced = Vec::new();
        loop {
            rt.sleep(interval).await;
            let (nobody, request) = (Caller::default(), MemberListRequest::default());
            match proxy.upstream.ask_for(Method::MemberList, &nobody, &request, Repeats::Yes).await {
                Ok(listed) => {
                    let found = endpoints(listed);
                    // If no member has a usable client URL, the present endpoints stay.
                    if !found.is_empty() && found != synced {
                        let endpoints: Vec<&str> = found.iter().map(|endpoint| endpoint.text.as_str()).collect();
                        tracing::info!(?endpoints, "set etcd endpoints by autoSync");
                        synced.clone_from(&found);
                        proxy.upstream.members.replace(found);
                    }
                }
                Err(error) => tracing::info!(%error, "Auto sync endpoints failed."),
            }
        }
    }));
}

/// The addresses of all voting members that have started.
fn endpoints(listed: MemberListResponse) -> Vec<Endpoint> {
    let members = listed.members.into_iter().filter(|member| !member.name.is_empty() && !member.is_learner);
    members.flat_map(|member| member.client_ur_ls).filter_map(|url| Endpoint::parse(&url).ok()).collect()
}
