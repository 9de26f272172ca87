//! Makes the proxy known to other proxies with the same `--resolver-prefix`.
//!
//! Each proxy has a key below the prefix, with a lease that it keeps alive. The values are those of etcd's library for
//! endpoints (`client/v3/naming/endpoints`), so etcd's proxies and clients can read them.
//!
//! `start` in the parent module begins the registration, and `cluster` reads the list of registered proxies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest,
    RangeResponse,
};
use quorate_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::call::{Caller, Repeats};
use super::state::Proxy;

/// The pause before a failed registration is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The value of a proxy's key.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ProxyRegistration {
    /// 0 for an endpoint that exists.
    op: u8,
    addr: String,
    /// JSON within JSON, as etcd's proxy writes it.
    metadata: String,
}

#[derive(Deserialize, Serialize)]
struct Metadata {
    name: String,
}

/// Registers the proxy if the operator wants that, and keeps it registered.
pub fn begin(proxy: &Arc<Proxy>) {
    let Some((prefix, ttl_secs)) = proxy.options.registry.clone() else { return };
    let (proxy, rt) = (Arc::clone(proxy), proxy.upstream.rt.clone());
    rt.clone().spawn(Box::pin(async move {
        loop {
            match register(&proxy, &prefix, ttl_secs).await {
                Ok(lease) => {
                    tracing::info!(
                        addr = proxy.options.advertised,
                        lease_ttl = ttl_secs,
                        "registered session with lease"
                    );
                    keep_alive(&proxy, lease, ttl_secs).await;
                    tracing::warn!("session expired; possible network partition or server restart");
                    tracing::warn!("creating a new session to rejoin");
                }
                Err(error) => tracing::warn!(%error, "failed to create a session"),
            }
            rt.sleep(RETRY_PAUSE).await;
        }
    }));
}

async fn register(proxy: &Arc<Proxy>, prefix: &str, ttl: i64) -> Result<i64, Status> {
    let nobody = Caller::default();
    let grant = LeaseGrantRequest { ttl, id: 0 };
    let granted: LeaseGrantResponse = proxy.upstream.ask_for(Method::LeaseGrant, &nobody, &grant, Repeats::No).await?;
    let (addr, name) = (proxy.options.advertised.clone(), proxy.options.host_name.clone());
    let json = |error: serde_json::Error| Status::internal(error.to_string());
    let metadata = serde_json::to_string(&Metadata { name }).map_err(json)?;
    let key = format!("{prefix}/{addr}");
    let value = serde_json::to_string(&ProxyRegistration { op: 0, addr, metadata }).map_err(json)?;
    let put = PutRequest { key: key.into(), value: value.into(), lease: granted.id, ..Default::default() };
    Arc::clone(proxy).put(nobody, put.encode_to_vec().into()).await?;
    Ok(granted.id)
}

/// Returns when the lease has expired, or may have.
async fn keep_alive(proxy: &Arc<Proxy>, id: i64, ttl_secs: i64) {
    let ttl = Duration::from_secs(u64::try_from(ttl_secs).unwrap_or(1));
    let mut renewed_at = proxy.upstream.rt.mono_now();
    while proxy.upstream.rt.mono_now().since(renewed_at) < ttl {
        proxy.upstream.rt.sleep(ttl / 3).await;
        let request = LeaseKeepAliveRequest { id };
        let renewed: Result<LeaseKeepAliveResponse, _> =
            proxy.upstream.ask_for(Method::LeaseKeepAlive, &Caller::default(), &request, Repeats::Yes).await;
        match renewed {
            Ok(response) if response.ttl <= 0 => return,
            Ok(_) => renewed_at = proxy.upstream.rt.mono_now(),
            Err(error) => tracing::debug!(%error, "failed to renew the lease of the registration"),
        }
    }
}

/// The names and addresses of all registered proxies.
pub async fn registered(proxy: &Proxy) -> Vec<(String, String)> {
    let Some((prefix, _)) = &proxy.options.registry else { return Vec::new() };
    // `0` is the byte after `/`, so this range has all keys below the prefix.
    let (key, range_end) = (Bytes::from(format!("{prefix}/")), Bytes::from(format!("{prefix}0")));
    let request = RangeRequest { key, range_end, serializable: true, ..Default::default() };
    let read = proxy.read(&Caller::default(), request).await;
    let found = read.and_then(|response| frame::decode::<RangeResponse>(response.slice(PREFIX_BYTES..)));
    match found {
        Ok(found) => found.kvs.iter().filter_map(address).collect(),
        Err(error) => {
            tracing::warn!(%error, "cannot read the registered proxies");
            Vec::new()
        }
    }
}

/// The name and address in a row. `None` if the value does not have the format of a proxy's registration.
fn address(row: &Bytes) -> Option<(String, String)> {
    let row = KeyValue::decode(row.clone()).ok()?;
    let endpoint: ProxyRegistration = serde_json::from_slice(&row.value).ok()?;
    let Metadata { name } = serde_json::from_str(&endpoint.metadata).ok()?;
    Some((name, endpoint.addr))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_has_the_form_of_etcds_library() {
        let endpoint = ProxyRegistration { op: 0, addr: "h:1".into(), metadata: r#"{"name":"n"}"#.into() };
        let text = serde_json::to_string(&endpoint).unwrap();
        assert_eq!(text, r#"{"Op":0,"Addr":"h:1","Metadata":"{\"name\":\"n\"}"}"#);
        let row = KeyValue { key: "p/h:1".into(), value: text.into(), ..Default::default() };
        assert_eq!(address(&row.encode_to_vec().into()), Some(("n".into(), "h:1".into())));
    }
}
