//! Proposes a write to the cluster and returns its response. The proposal names the caller, so that members can check
//! the caller's rights when they apply it.

use std::sync::Arc;

use prost::Message;
use quorate_member::ReadLength;
use quorate_proto::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, InternalRaftRequest, LeaseGrantResponse,
    LeaseRevokeResponse, PutResponse, ResponseHeader, TxnResponse,
};
use quorate_store::{KeyResponse, Response};
use tonic::Status;

use crate::limits::memory_budget::Reserved;
use crate::limits::turns::Client;
use crate::services::listing::Listing;
use crate::services::prefix_limits;
use crate::state::Api;

/// The response to one kind of proposal.
pub trait ProposalResponse: Sized {
    /// Extracts this kind of response.
    ///
    /// # Errors
    /// If `response` belongs to another kind of proposal. That would be a bug.
    fn from_store(response: Response) -> Result<Self, Status>;

    /// The header of the response, which the proposing member completes.
    fn header_mut(&mut self) -> &mut Option<ResponseHeader>;
}

macro_rules! proposal_responses {
    ($($variant:ident $type:ident $request:literal;)*) => {$(
        impl ProposalResponse for $type {
            fn from_store(response: Response) -> Result<Self, Status> {
                match response {
                    Response::$variant(response) => Ok(response),
                    other => Err(mismatch($request, &other)),
                }
            }

            fn header_mut(&mut self) -> &mut Option<ResponseHeader> {
                &mut self.header
            }
        }
    )*};
}

proposal_responses! {
    Put PutResponse "put";
    DeleteRange DeleteRangeResponse "delete";
    Txn TxnResponse "transaction";
    Compaction CompactionResponse "compaction";
    LeaseGrant LeaseGrantResponse "grant";
    LeaseRevoke LeaseRevokeResponse "revocation";
    Alarm AlarmResponse "alarm request";
}

/// The error for a response that belongs to another kind of request. That would be a bug.
pub(crate) fn mismatch(request: &str, response: &Response) -> Status {
    tracing::error!(request, ?response, "a proposal got the response of another kind of request");
    Status::internal(format!("a {request} got the response of another kind of request; this is a bug of the server"))
}

impl Api {
    /// Proposes `request`, waits until this member has applied it, and returns the response with a complete header.
    /// Frequent calls pass a box, which keeps their futures small.
    pub(crate) async fn propose<R: ProposalResponse>(
        &self,
        request: impl Into<Box<InternalRaftRequest>>,
    ) -> Result<R, Status> {
        let mut request = request.into();
        self.sign(&mut request).await?;
        let mut response = R::from_store(self.propose_in_span(request).await?)?;
        self.fill(response.header_mut());
        Ok(response)
    }

    /// As [`Api::propose`], for a write of keys, which the limits of its prefixes must admit. Many or large rows of its response are only listed.
    pub(crate) async fn propose_keys<R: ProposalResponse + KeyResponse + Message + Clone + 'static>(
        &self,
        client: &Client,
        mut request: Box<InternalRaftRequest>,
    ) -> Result<Reserved<R>, Status> {
        self.sign(&mut request).await?;
        let admitted = match self.member.prefix_limits() {
            // Boxed, because each write copies this future.
            Some(limits) => {
                Some(Box::pin(limits.admit(client.ticket(0).caller, &request)).await.map_err(prefix_limits::refusal)?)
            }
            None => None,
        };
        let propose = |request| self.member.propose_unread(client.ticket(0).caller, request);
        let (response, unread) = self.in_span(request, propose).await?;
        if let Some(admitted) = admitted {
            admitted.applied();
        }
        let mut response = R::from_store(response)?;
        self.fill(response.header_mut());
        let Some(unread) = unread else { return Ok(response.into()) };
        let length = if unread.is_small() { ReadLength::Short } else { ReadLength::Long };
        let listing = Listing { api: self, client, cost: unread.cost(), length, is_write: true };
        let unread = Arc::new(unread);
        let measured = Arc::clone(&unread);
        let list = move || {
            let mut response = response.clone();
            Ok(unread.list(&mut response).map(|rows| (response, rows))?)
        };
        // Boxed, because each call copies this future.
        Box::pin(listing.run(move || measured.key_bytes(), list)).await
    }
}
