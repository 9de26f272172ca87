//! Formats the responses of the command `lease`. In JSON, the fields of the header are not nested: they stand beside
//! the other fields.

use prost::Message;
use quorate_proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveResponse,
    ResponseHeader,
};

use super::json::{Object, json};
use super::{Fields, Printable};

/// How long a lease will last.
#[derive(Clone, Debug)]
pub struct TimeToLiveOutput {
    /// The response.
    pub response: LeaseTimeToLiveResponse,
    /// Whether the user has asked for the lease's keys (`--keys`).
    pub with_keys: bool,
}

fn line(text: String) -> Vec<u8> {
    (text + "\n").into_bytes()
}

fn with_header<'a>(out: &'a mut String, header: Option<&ResponseHeader>) -> Object<'a> {
    let header = header.copied().unwrap_or_default();
    let object = Object::new(out).field("cluster_id", &header.cluster_id).field("member_id", &header.member_id);
    object.field("revision", &header.revision).field("raft_term", &header.raft_term)
}

impl Printable for LeaseGrantResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        line(format!("lease {:016x} granted with TTL({}s)", self.id, self.ttl))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        fields.lease("ID", self.id);
        fields.value("TTL", self.ttl);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        let object = with_header(&mut text, self.header.as_ref());
        object.always("ID", &self.id).always("TTL", &self.ttl).always("Error", &self.error).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for LeaseKeepAliveResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        line(format!("lease {:016x} keepalived with TTL({})", self.id, self.ttl))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        fields.lease("ID", self.id);
        fields.value("TTL", self.ttl);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        let object = with_header(&mut text, self.header.as_ref());
        object.always("ID", &self.id).always("TTL", &self.ttl).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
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

impl Printable for LeaseLeasesResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        let ids = self.leases.iter().map(|lease| format!("\n{:016x}", lease.id));
        line(format!("found {} leases{}", self.leases.len(), ids.collect::<String>()))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        self.leases.iter().for_each(|lease| fields.lease("ID", lease.id));
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        with_header(&mut text, self.header.as_ref()).always("leases", &self.leases).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

json! {
    LeaseStatus { id "id" }
}
