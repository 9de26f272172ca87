//! A client's puts, leases and locks.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::{etcdserverpb as pb, v3lockpb};
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::lock::{LockCallResponse, LockRequest};
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome, queue};
use quorate_sim_world::net::MachineId;

use super::{TimelineCaller, UNIQUE};
use crate::timeline::PutExtra;

impl TimelineCaller {
    pub(super) async fn put(
        &mut self,
        key: &str,
        value: &str,
        extra: Option<&PutExtra>,
        at: Option<MachineId>,
    ) -> Result<(), String> {
        let key = Bytes::from(key.to_owned());
        let mut value = format!("{value}{UNIQUE}{}", self.client.mark()).into_bytes();
        if let Some(PutExtra::Padding(bytes)) = extra {
            value.resize(value.len().max(*bytes as usize), b'.');
        }
        let put = pb::PutRequest { key: key.clone(), value: value.into(), ..Default::default() };
        let (compare, ops) = match extra {
            None | Some(PutExtra::Padding(_)) => return self.kv(KvRequest::Put(put), at).await.map(drop),
            Some(PutExtra::Owning(lock)) => {
                let own = self.locks.get(lock).ok_or_else(|| format!("this client has never had the lock {lock}"))?;
                (vec![queue::created(own, CompareResult::Greater, 0)], vec![Op::RequestPut(put)])
            }
            Some(PutExtra::Reading(revision)) => {
                let revision = i64::try_from(*revision).unwrap_or(i64::MAX);
                let read = pb::RangeRequest { key, revision, ..Default::default() };
                (Vec::new(), vec![Op::RequestPut(put), Op::RequestRange(read)])
            }
        };
        let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
        match self.kv(KvRequest::Txn(pb::TxnRequest { compare, success, failure: Vec::new() }), at).await? {
            KvResponse::Txn(response) if !response.succeeded => Err("the lock is lost".to_owned()),
            _ => Ok(()),
        }
    }

    /// Grants a lease, and attaches a new key to it.
    pub(super) async fn grant(&mut self, secs: u64, at: Option<MachineId>) -> Result<(), String> {
        let lease = self.lease(secs, at).await?;
        let client = self.client_for(at);
        let mark = client.mark();
        let (key, value) = (format!("leased/{lease:x}").into(), client.value(&mark, 0));
        self.kv(KvRequest::Put(pb::PutRequest { key, value, lease, ..Default::default() }), at).await.map(drop)
    }

    pub(super) async fn lock(&mut self, name: &str, secs: u64, at: Option<MachineId>) -> Result<(), String> {
        let lease = self.lease(secs, at).await?;
        let client = self.client_for(at);
        let request = LockRequest::Lock(v3lockpb::LockRequest { name: name.to_owned().into(), lease });
        let Outcome::Served(LockCallResponse::Lock(owned)) = client.lock(request, client.options.timeout).await else {
            return Err(client.last_error.clone());
        };
        self.locks.insert(name.to_owned(), owned.key);
        Ok(())
    }

    async fn lease(&mut self, secs: u64, at: Option<MachineId>) -> Result<i64, String> {
        let client = self.client_for(at);
        let ttl = i64::try_from(secs).unwrap_or(i64::MAX);
        match client.lease(LeaseRequest::Grant(pb::LeaseGrantRequest { ttl, id: 0 })).await {
            Outcome::Served(LeaseResponse::Grant(granted)) => Ok(granted.id),
            _ => Err(client.last_error.clone()),
        }
    }
}
