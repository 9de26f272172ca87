//! The Cluster service: lists the members, and adds, removes, updates and promotes them.
//!
//! Every response lists all members, sorted by id. Its header has no revision.
//!
//! If clients must log in, a change needs the role `root`.

use std::sync::Arc;

use quorate_http_server::grpc::status;
use quorate_proto::etcdserverpb::{
    self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    ResponseHeader,
};
use quorate_runtime::bug;
use quorate_store::Member;
use quorate_types::{Error, MemberId, Url};

use crate::services::Handled;
use crate::state::Api;

impl Api {
    /// Cluster.MemberAdd.
    pub fn member_add(self: Arc<Self>, request: MemberAddRequest) -> Handled<MemberAddResponse> {
        Box::pin(async move {
            let urls = Url::parse_all(&request.peer_ur_ls).map_err(|why| {
                tracing::debug!(peer_urls = ?request.peer_ur_ls, why, "the URLs of a new member are refused");
                status(Error::MemberBadUrls)
            })?;
            self.require_admin().await?;
            let peer_urls = urls.iter().map(Url::to_string).collect();
            let (member, members) = self.member.add_member(peer_urls, request.is_learner).await.map_err(status)?;
            let (header, members) = (self.cluster_header(), on_the_wire(&members));
            Ok(MemberAddResponse { header, member: Some(one_on_the_wire(&member)), members })
        })
    }

    /// Cluster.MemberRemove.
    pub fn member_remove(self: Arc<Self>, request: MemberRemoveRequest) -> Handled<MemberRemoveResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let members = self.member.remove_member(MemberId(request.id)).await.map_err(status)?;
            Ok(MemberRemoveResponse { header: self.cluster_header(), members: on_the_wire(&members) })
        })
    }

    /// Cluster.MemberUpdate. The URLs are not validated, as in etcd.
    pub fn member_update(self: Arc<Self>, request: MemberUpdateRequest) -> Handled<MemberUpdateResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let updated = self.member.update_member(MemberId(request.id), request.peer_ur_ls).await;
            let members = updated.map_err(status)?;
            Ok(MemberUpdateResponse { header: self.cluster_header(), members: on_the_wire(&members) })
        })
    }

    /// Cluster.MemberPromote.
    pub fn member_promote(self: Arc<Self>, request: MemberPromoteRequest) -> Handled<MemberPromoteResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let members = self.member.promote_member(&self.credentials, MemberId(request.id)).await.map_err(status)?;
            Ok(MemberPromoteResponse { header: self.cluster_header(), members: on_the_wire(&members) })
        })
    }

    /// Cluster.MemberList.
    pub fn member_list(self: Arc<Self>, request: MemberListRequest) -> Handled<MemberListResponse> {
        Box::pin(async move {
            if request.linearizable && !bug!("members-listed-from-an-old-state") {
                self.member.linearize().await.map_err(status)?;
            }
            self.require_login().await?;
            let members = on_the_wire(self.member.view().members());
            Ok(MemberListResponse { header: self.cluster_header(), members })
        })
    }

    fn cluster_header(&self) -> Option<ResponseHeader> {
        let mut header = ResponseHeader::default();
        self.fill_without_revision(&mut header);
        Some(header)
    }
}

fn on_the_wire(members: &[Member]) -> Vec<etcdserverpb::Member> {
    members.iter().map(one_on_the_wire).collect()
}

fn one_on_the_wire(member: &Member) -> etcdserverpb::Member {
    etcdserverpb::Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
