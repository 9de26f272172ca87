//! Formats the responses of the command `lease`. In JSON, the fields of the header are not nested: they stand beside
//! the other fields.

use prost::Message;
use quorate_proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveResponse,
    ResponseHeader,
};

use super::json::{Object, json};
use super::{Fields, Printable};

/// A new lease.
#[derive(Clone, Debug)]
pub struct LeaseGrantOutput(pub LeaseGrantResponse);

/// A lease that was renewed.
#[derive(Clone, Debug)]
pub struct LeaseRenewalOutput(pub LeaseKeepAliveResponse);

/// How long a lease will last.
#[derive(Clone, Debug)]
pub struct TimeToLiveOutput {
    /// The response.
    pub response: LeaseTimeToLiveResponse,
    /// Whether the user has asked for the lease's keys (`--keys`).
    pub with_keys: bool,
}

/// All leases.
#[derive(Clone, Debug)]
pub struct LeaseListOutput(pub LeaseLeasesResponse);

fn line(text: String) -> Vec<u8> {
    (text + "\n").into_bytes()
}

fn with_header<'a>(out: &'a mut String, header: Option<&ResponseHeader>) -> Object<'a> {
    let header = header.copied().unwrap_or_default();
    let object = Object::new(out).field("cluster_id", &header.cluster_id).field("member_id", &header.member_id);
    object.field("revision", &header.revision).field("raft_term", &header.raft_term)
}

impl Printable for LeaseGrantOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        line(format!("lease {:016x} granted with TTL({}s)", self.0.id, self.0.ttl))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.0.header.as_ref(), hex);
        fields.lease("ID", self.0.id);
        fields.value("TTL", self.0.ttl);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        let object = with_header(&mut text, self.0.header.as_ref());
        object.always("ID", &self.0.id).always("TTL", &self.0.ttl).always("Error", &self.0.error).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}

impl Printable for LeaseRenewalOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        line(format!("lease {:016x} keepalived with TTL({})", self.0.id, self.0.ttl))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.0.header.as_ref(), hex);
        fields.lease("ID", self.0.id);
        fields.value("TTL", self.0.ttl);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        let object = with_header(&mut text, self.0.header.as_ref());
        object.always("ID", &self.0.id).always("TTL", &self.0.ttl).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}

impl Printable for TimeToLiveOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, .. } = self.response;
        if granted_ttl == 0 && ttl == -1 {
            return line(format!("lease {id:016x} already expired"));
        }
        let mut text = format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)").into_bytes();
        if self.with_keys {
            text.extend(b", attached keys([");
            text.extend(self.response.keys.join(&b' '));
            text.extend(b"])");
        }
        text.push(b'\n');
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.response.header.as_ref(), hex);
        fields.lease("ID", self.response.id);
        fields.value("TTL", self.response.ttl);
        fields.value("GrantedTTL", self.response.granted_ttl);
        self.response.keys.iter().for_each(|key| fields.text("Key", key));
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        let response = &self.response;
        let object =
            with_header(&mut text, response.header.as_ref()).always("id", &response.id).always("ttl", &response.ttl);
        let keys = (!response.keys.is_empty()).then_some(&response.keys);
        object.always("granted-ttl", &response.granted_ttl).always("keys", &keys).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Printable for LeaseListOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        let ids = self.0.leases.iter().map(|lease| format!("\n{:016x}", lease.id));
        line(format!("found {} leases{}", self.0.leases.len(), ids.collect::<String>()))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.0.header.as_ref(), hex);
        self.0.leases.iter().for_each(|lease| fields.lease("ID", lease.id));
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        with_header(&mut text, self.0.header.as_ref()).always("leases", &self.0.leases).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}

json! {
    LeaseStatus { id "id" }
}
