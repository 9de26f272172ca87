//! Locks and elections for a proxy with a namespace. Their names and keys are keys like all others, so they get the
//! prefix, too. Without a namespace these calls pass as they are.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use prost::Message;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

use super::call::{Caller, Repeats};
use super::namespace::Namespace;
use super::state::Proxy;

impl Proxy {
    /// Responds to a call of a lock or an election. `None` for other methods, and for Election.Observe.
    pub(crate) async fn lock_or_elect(
        self: Arc<Self>,
        method: Method,
        caller: &Caller,
        request: Bytes,
    ) -> Option<Result<Bytes, Status>> {
        Some(match method {
            Method::Lock => {
                let wrap = |names: &Namespace, lock: &mut LockRequest| names.wrap(&mut lock.name);
                let unwrap = |names: &Namespace, response: &mut LockResponse| unwrap_key(names, &mut response.key);
                self.relay(method, caller, request, wrap, unwrap).await
            }
            Method::Unlock => {
                let wrap = |names: &Namespace, unlock: &mut UnlockRequest| names.wrap(&mut unlock.key);
                self.relay(method, caller, request, wrap, |_, _: &mut UnlockResponse| ()).await
            }
            Method::Campaign => {
                let wrap = |names: &Namespace, campaign: &mut CampaignRequest| names.wrap(&mut campaign.name);
                let unwrap = |names: &Namespace, response: &mut CampaignResponse| {
                    if let Some(LeaderKey { name, key, .. }) = &mut response.leader {
                        [name, key].into_iter().for_each(|key| unwrap_key(names, key));
                    }
                };
                self.relay(method, caller, request, wrap, unwrap).await
            }
            Method::Proclaim => {
                let wrap = |names: &Namespace, proclaim: &mut ProclaimRequest| wrap_leader(names, &mut proclaim.leader);
                self.relay(method, caller, request, wrap, |_, _: &mut ProclaimResponse| ()).await
            }
            Method::Resign => {
                let wrap = |names: &Namespace, resign: &mut ResignRequest| wrap_leader(names, &mut resign.leader);
                self.relay(method, caller, request, wrap, |_, _: &mut ResignResponse| ()).await
            }
            Method::Leader => {
                let wrap = |names: &Namespace, leader: &mut LeaderRequest| names.wrap(&mut leader.name);
                let unwrap = |names: &Namespace, response: &mut LeaderResponse| names.unwrap_row(&mut response.kv);
                self.relay(method, caller, request, wrap, unwrap).await
            }
            _ => return None,
        })
    }

    /// Passes a call on. `wrap` adds the prefix to the keys of the request, and `unwrap` removes it from those of the
    /// response.
    async fn relay<Q: Message + Default + 'static, A: Message + Default + 'static>(
        &self,
        method: Method,
        caller: &Caller,
        request: Bytes,
        wrap: impl FnOnce(&Namespace, &mut Q),
        unwrap: impl FnOnce(&Namespace, &mut A),
    ) -> Result<Bytes, Status> {
        let mut request: Q = frame::decode(request)?;
        wrap(&self.namespace, &mut request);
        let response = self.upstream.ask(method, caller, request.encode_to_vec().into(), Repeats::No).await?;
        let mut response: A = frame::decode(response.slice(PREFIX_BYTES..))?;
        unwrap(&self.namespace, &mut response);
        frame::encode(&response)
    }

    /// Election.Observe.
    pub async fn observe(
        self: Arc<Self>,
        caller: &Caller,
        request: Bytes,
    ) -> Result<impl Stream<Item = Result<Bytes, Status>> + Send + 'static, Status> {
        let mut request: LeaderRequest = frame::decode(request)?;
        self.namespace.wrap(&mut request.name);
        let connection = self.upstream.connection(caller).await?;
        let mut client = ElectionClient::with_origin(connection.clone(), connection.origin());
        let leaders = client.observe(request).await?.into_inner();
        Ok(leaders.map(move |leader| {
            let mut leader = leader?;
            self.namespace.unwrap_row(&mut leader.kv);
            frame::encode(&leader)
        }))
    }
}

fn unwrap_key(names: &Namespace, key: &mut Bytes) {
    if let Some(inside) = names.unwrap(key) {
        *key = inside;
    }
}

fn wrap_leader(names: &Namespace, leader: &mut Option<LeaderKey>) {
    if let Some(LeaderKey { name, key, .. }) = leader {
        [name, key].into_iter().for_each(|key| names.wrap(key));
    }
}
