//! Formats responses with keys and values, for the commands `get`, `put`, `del`, `txn`, `watch`, `lock` and `elect`.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::json::{Json, Object, json};
use super::{Fields, Printable, to_json};

/// Keys that were read.
#[derive(Clone, Debug)]
pub struct RangeOutput {
    /// The response.
    pub response: RangeResponse,
    /// Whether the form `simple` prints only the values, without the keys.
    pub values_only: bool,
}

/// Decodes a key-value pair, which messages contain in encoded form. An absent pair decodes as an empty pair.
pub fn decoded(encoded: &Bytes) -> KeyValue {
    KeyValue::decode(encoded.clone()).unwrap_or_default()
}

/// The event's name.
pub fn event_name(event: &Event) -> &'static str {
    if event.r#type == EventType::Put as i32 { "PUT" } else { "DELETE" }
}

fn add_pair(text: &mut Vec<u8>, encoded: &Bytes, hex: bool, values_only: bool) {
    let pair = decoded(encoded);
    let mut add = |bytes: &[u8]| {
        if hex {
            bytes.iter().for_each(|byte| text.extend(format!("\\x{byte:02x}").as_bytes()));
        } else {
            text.extend(bytes);
        }
        text.push(b'\n');
    };
    if !values_only {
        add(&pair.key);
    }
    add(&pair.value);
}

impl Printable for RangeOutput {
    fn simple(&self, hex: bool) -> Vec<u8> {
        let mut text = Vec::new();
        self.response.kvs.iter().for_each(|pair| add_pair(&mut text, pair, hex, self.values_only));
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        range_fields(&mut fields, &self.response);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

fn range_fields(fields: &mut Fields, response: &RangeResponse) {
    fields.header(response.header.as_ref());
    response.kvs.iter().for_each(|pair| fields.key_value("", &decoded(pair)));
    fields.value("More", response.more);
    fields.value("Count", response.count);
}

impl Printable for PutResponse {
    fn simple(&self, hex: bool) -> Vec<u8> {
        let mut text = b"OK\n".to_vec();
        if !self.prev_kv.is_empty() {
            add_pair(&mut text, &self.prev_kv, hex, false);
        }
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        put_fields(&mut fields, self);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

fn put_fields(fields: &mut Fields, response: &PutResponse) {
    fields.header(response.header.as_ref());
    if !response.prev_kv.is_empty() {
        fields.key_value("Prev", &decoded(&response.prev_kv));
    }
}

impl Printable for DeleteRangeResponse {
    fn simple(&self, hex: bool) -> Vec<u8> {
        let mut text = format!("{}\n", self.deleted).into_bytes();
        self.prev_kvs.iter().for_each(|pair| add_pair(&mut text, pair, hex, false));
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        delete_fields(&mut fields, self);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

fn delete_fields(fields: &mut Fields, response: &DeleteRangeResponse) {
    fields.header(response.header.as_ref());
    fields.value("Deleted", response.deleted);
    response.prev_kvs.iter().for_each(|pair| fields.key_value("Prev", &decoded(pair)));
}

impl Printable for TxnResponse {
    fn simple(&self, hex: bool) -> Vec<u8> {
        let mut text = if self.succeeded { b"SUCCESS\n".to_vec() } else { b"FAILURE\n".to_vec() };
        for ResponseOp { response } in &self.responses {
            text.push(b'\n');
            text.extend(match response.clone() {
                Some(Response::ResponseRange(response)) => RangeOutput { response, values_only: false }.simple(hex),
                Some(Response::ResponsePut(response)) => response.simple(hex),
                Some(Response::ResponseDeleteRange(response)) => response.simple(hex),
                Some(Response::ResponseTxn(response)) => response.simple(hex),
                None => Vec::new(),
            });
        }
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        txn_fields(&mut fields, self);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

fn txn_fields(fields: &mut Fields, response: &TxnResponse) {
    fields.header(response.header.as_ref());
    fields.value("Succeeded", response.succeeded);
    for ResponseOp { response } in &response.responses {
        match response {
            Some(Response::ResponseRange(response)) => range_fields(fields, response),
            Some(Response::ResponsePut(response)) => put_fields(fields, response),
            Some(Response::ResponseDeleteRange(response)) => delete_fields(fields, response),
            Some(Response::ResponseTxn(response)) => txn_fields(fields, response),
            None => {}
        }
    }
}

impl Printable for WatchResponse {
    fn simple(&self, hex: bool) -> Vec<u8> {
        let mut text = Vec::new();
        for event in &self.events {
            text.extend(event_name(event).as_bytes());
            text.push(b'\n');
            if !event.prev_kv.is_empty() {
                add_pair(&mut text, &event.prev_kv, hex, false);
            }
            add_pair(&mut text, &event.kv, hex, false);
        }
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        for event in &self.events {
            fields.value("Type", event_name(event));
            if !event.prev_kv.is_empty() {
                fields.key_value("Prev", &decoded(&event.prev_kv));
            }
            fields.key_value("", &decoded(&event.kv));
        }
        Some(fields)
    }

    /// Writes the response with the structure that Go's client gives it, which differs from that of the message.
    fn json(&self, _: bool) -> String {
        let mut text = String::new();
        let events = (!self.events.is_empty()).then_some(&self.events);
        Object::new(&mut text)
            .always("Header", &self.header.unwrap_or_default())
            .always("Events", &events)
            .always("CompactRevision", &self.compact_revision)
            .always("Canceled", &self.canceled)
            .always("Created", &self.created)
            .always("CancelReason", &self.cancel_reason)
            .end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // Only the fields that Go's client keeps.
        let WatchResponse { header, events, compact_revision, canceled, created, .. } = self.clone();
        let kept = WatchResponse { header, events, compact_revision, canceled, created, ..WatchResponse::default() };
        Some(kept.encode_to_vec())
    }
}

/// An encoded key-value pair. It is decoded when it is written as JSON.
struct Pair<'a>(&'a Bytes);

impl Json for Pair<'_> {
    fn write(&self, out: &mut String) {
        decoded(self.0).write(out);
    }

    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }
}

fn pairs(encoded: &[Bytes]) -> Vec<Pair<'_>> {
    encoded.iter().map(Pair).collect()
}

json! {
    KeyValue {
        key "key" create_revision "create_revision" mod_revision "mod_revision" version "version" value "value" lease "lease"
    }
    TxnResponse { header "header" succeeded "succeeded" responses "responses" }
}

impl Json for RangeResponse {
    fn write(&self, out: &mut String) {
        let object = Object::new(out).field("header", &self.header).field("kvs", &pairs(&self.kvs));
        object.field("more", &self.more).field("count", &self.count).end();
    }
}

impl Json for PutResponse {
    fn write(&self, out: &mut String) {
        Object::new(out).field("header", &self.header).field("prev_kv", &Pair(&self.prev_kv)).end();
    }
}

impl Json for DeleteRangeResponse {
    fn write(&self, out: &mut String) {
        let object = Object::new(out).field("header", &self.header).field("deleted", &self.deleted);
        object.field("prev_kvs", &pairs(&self.prev_kvs)).end();
    }
}

impl Json for Event {
    fn write(&self, out: &mut String) {
        let object = Object::new(out).field("type", &self.r#type).field("kv", &Pair(&self.kv));
        object.field("prev_kv", &Pair(&self.prev_kv)).end();
    }
}

impl Json for ResponseOp {
    fn write(&self, out: &mut String) {
        Object::new(out).always("Response", &OperationJson(self.response.as_ref())).end();
    }
}

struct OperationJson<'a>(Option<&'a Response>);

impl Json for OperationJson<'_> {
    fn write(&self, out: &mut String) {
        let object = Object::new(out);
        match self.0 {
            Some(Response::ResponseRange(response)) => object.field("response_range", response),
            Some(Response::ResponsePut(response)) => object.field("response_put", response),
            Some(Response::ResponseDeleteRange(response)) => object.field("response_delete_range", response),
            Some(Response::ResponseTxn(response)) => object.field("response_txn", response),
            None => object,
        }
        .end();
    }
}
