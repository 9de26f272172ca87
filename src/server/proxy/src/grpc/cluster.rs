//! Responds to Cluster.MemberList with the proxies in place of the members. So clients that take their endpoints from
//! this list keep using the proxies.

use std::sync::Arc;

use bytes::Bytes;
use quorate_http_server::grpc::frame;
use quorate_proto::etcdserverpb::{Member, MemberListResponse};
use tonic::Status;

use super::registration;
use super::state::Proxy;

impl Proxy {
    /// Cluster.MemberList: all registered proxies, or only this proxy if none is registered. `None` if this proxy
    /// advertises no address; then clients get the real members.
    pub async fn member_list(self: Arc<Self>) -> Option<Result<Bytes, Status>> {
        if self.options.advertised.is_empty() {
            return None;
        }
        let mut members = registration::registered(&self).await;
        if members.is_empty() {
            members.push((self.options.host_name.clone(), self.options.advertised.clone()));
        }
        let members = members
            .into_iter()
            .map(|(name, address)| Member { name, client_ur_ls: vec![address], ..Member::default() })
            .collect();
        Some(frame::encode(&MemberListResponse { header: None, members }))
    }
}
