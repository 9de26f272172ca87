//! Encodes a large response as a list of parts, so that its rows are not copied into one huge buffer, and need not have
//! been read yet.
//!
//! The parts in their order are the bytes of [`frame::encode`].

use std::any::Any;
use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use quorate_http_server::grpc::frame;
use quorate_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, RangeStreamResponse, TxnResponse};
use quorate_runtime::tunable;
use quorate_store::{KeyResponse as _, ResponseMut, RowList};
use tonic::Status;

/// A shorter row is copied: a part of its own would cost more than that.
const SHARED_ROW_BYTES: usize = 512;

/// Copied bytes become a part at this size, so that their memory is free once they are sent.
const COPIED_BYTES_MAX: usize = 60 << 10;

/// The tag of a field that has a length. Its number must be below 16.
const fn tag(number: u8) -> u8 {
    number << 3 | 2
}

/// The length of such a field with `len` bytes of content.
pub fn field_bytes(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// A part of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Bytes(Bytes),
    /// The place of the next `count` listed rows, each in a field with this tag.
    Rows {
        tag: u8,
        count: usize,
    },
}

impl Part {
    /// The bytes that the part has already.
    pub fn encoded_bytes(&self) -> usize {
        if let Self::Bytes(bytes) = self { bytes.len() } else { 0 }
    }
}

/// Collects parts.
#[derive(Default)]
struct Parts {
    parts: VecDeque<Part>,
    copied: Vec<u8>,
    /// The size of the response so far, without `copied`.
    size_bytes: usize,
}

impl Parts {
    /// Appends bytes. Many are shared, and few are copied.
    fn bytes(&mut self, bytes: Bytes) {
        if bytes.len() >= tunable!("shared-row-bytes", SHARED_ROW_BYTES, 1..=512) {
            return self.push(bytes.len(), Part::Bytes(bytes));
        }
        quorate_runtime::work::on_bytes(bytes.len());
        self.copied.extend_from_slice(&bytes);
        if self.copied.len() >= COPIED_BYTES_MAX {
            self.flush();
        }
    }

    /// Appends a field with a row.
    fn row(&mut self, tag: u8, row: Bytes) {
        self.field_head(tag, row.len());
        self.bytes(row);
    }

    fn field_head(&mut self, tag: u8, len: usize) {
        self.copied.put_u8(tag);
        encode_varint(len as u64, &mut self.copied);
    }

    fn push(&mut self, size_bytes: usize, part: Part) {
        self.flush();
        self.size_bytes += size_bytes;
        self.parts.push_back(part);
    }

    fn flush(&mut self) {
        if !self.copied.is_empty() {
            self.size_bytes += self.copied.len();
            self.parts.push_back(Part::Bytes(std::mem::take(&mut self.copied).into()));
        }
    }

    /// Appends a field with a message.
    fn nest(&mut self, tag: u8, mut nested: Self) {
        nested.flush();
        self.field_head(tag, nested.size_bytes);
        self.flush();
        self.size_bytes += nested.size_bytes;
        self.parts.append(&mut nested.parts);
    }
}

/// The bytes of `parts`, none of which may be the place of a row.
pub fn all_bytes(parts: VecDeque<Part>) -> VecDeque<Bytes> {
    let bytes = |part| if let Part::Bytes(bytes) = part { bytes } else { unreachable!("no row is listed") };
    parts.into_iter().map(bytes).collect()
}

/// A response with its prefix.
pub struct InParts {
    pub parts: VecDeque<Part>,
    /// The size of the message, without its prefix.
    pub size_bytes: usize,
    /// The encoded response without rows, for the log of slow calls and the audit log.
    pub outline: Bytes,
}

/// Encodes `response`, with places for the rows that it lacks.
pub fn encode<M: Message + 'static>(mut response: M, listed: Option<&RowList>) -> Result<InParts, Status> {
    let is_of_stream = (&response as &dyn Any).is::<RangeStreamResponse>();
    let Some(keyed) = key_response(&mut response) else {
        let whole = frame::encode(&response)?;
        let size_bytes = whole.len() - frame::PREFIX_BYTES;
        return Ok(InParts { outline: whole.clone(), parts: [Part::Bytes(whole)].into(), size_bytes });
    };
    let mut lengths = listed.into_iter().flat_map(RowList::lengths);
    let mut message = Encoder { listed, lengths: &mut lengths, operation: 0 }.encode(keyed);
    if is_of_stream {
        let range = std::mem::take(&mut message);
        message.nest(tag(1), range);
    }
    message.flush();
    let Parts { mut parts, size_bytes, .. } = message;
    parts.push_front(Part::Bytes(Bytes::copy_from_slice(&frame::prefix(size_bytes)?)));
    Ok(InParts { parts, size_bytes, outline: frame::encode(&response)? })
}

fn key_response(response: &mut dyn Any) -> Option<ResponseMut<'_>> {
    if response.is::<RangeResponse>() {
        response.downcast_mut().map(ResponseMut::Range)
    } else if response.is::<RangeStreamResponse>() {
        response.downcast_mut::<RangeStreamResponse>()?.range_response.as_mut().map(ResponseMut::Range)
    } else if response.is::<PutResponse>() {
        response.downcast_mut().map(ResponseMut::Put)
    } else if response.is::<DeleteRangeResponse>() {
        response.downcast_mut().map(ResponseMut::Delete)
    } else {
        response.downcast_mut().map(ResponseMut::Txn)
    }
}

struct Encoder<'a> {
    listed: Option<&'a RowList>,
    /// The lengths of the listed rows that have no place yet.
    lengths: &'a mut dyn Iterator<Item = usize>,
    operation: u32,
}

impl Encoder<'_> {
    /// Takes the rows out of `response`. Fields are written in the order of their numbers.
    fn encode(&mut self, keyed: ResponseMut<'_>) -> Parts {
        let mut parts = Parts::default();
        match keyed {
            ResponseMut::Range(range) => {
                let rows = std::mem::take(&mut range.kvs);
                RangeResponse { header: range.header, ..Default::default() }.encode_raw(&mut parts.copied);
                self.rows(&mut parts, tag(2), rows);
                RangeResponse { header: None, ..range.clone() }.encode_raw(&mut parts.copied);
            }
            ResponseMut::Put(put) => {
                let row = Some(std::mem::take(&mut put.prev_kv)).filter(|row| !row.is_empty());
                put.encode_raw(&mut parts.copied);
                self.rows(&mut parts, tag(2), Vec::from_iter(row));
            }
            ResponseMut::Delete(delete) => {
                let rows = std::mem::take(&mut delete.prev_kvs);
                delete.encode_raw(&mut parts.copied);
                self.rows(&mut parts, tag(3), rows);
            }
            ResponseMut::Txn(txn) => {
                let mut operations = std::mem::take(&mut txn.responses);
                TxnResponse::encode_raw(txn, &mut parts.copied);
                for operation in &mut operations {
                    let mut outer = Parts::default();
                    if let Some(response) = &mut operation.response {
                        let keyed = response.as_response();
                        let number = match keyed {
                            ResponseMut::Range(_) => 1,
                            ResponseMut::Put(_) => 2,
                            ResponseMut::Delete(_) => 3,
                            ResponseMut::Txn(_) => 4,
                        };
                        outer.nest(tag(number), self.encode(keyed));
                    }
                    parts.nest(tag(3), outer);
                }
                txn.responses = operations;
            }
        }
        parts
    }

    /// Appends the rows of the next operation: those that it has, or the listed ones.
    fn rows(&mut self, parts: &mut Parts, tag: u8, rows: Vec<Bytes>) {
        rows.into_iter().for_each(|row| parts.row(tag, row));
        let count = self.listed.map_or(0, |listed| listed.count_of(self.operation));
        if count > 0 {
            parts.push(self.lengths.take(count).map(field_bytes).sum(), Part::Rows { tag, count });
        }
        self.operation += 1;
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::response_op::Response;
    use quorate_proto::etcdserverpb::{ResponseHeader, ResponseOp};

    use super::*;

    #[test]
    fn the_parts_are_the_encoded_message_and_share_its_large_rows() {
        let kvs = Vec::from([0, 20_000, 20_000, 7, 511, 512].map(|len| Bytes::from(vec![len as u8; len])));
        let header = Some(ResponseHeader { revision: 9, ..Default::default() });
        let range = RangeResponse { header, kvs: kvs.clone(), more: true, count: 77 };
        let InParts { parts, outline, .. } = encode(range.clone(), None).unwrap();
        let parts = Vec::from(all_bytes(parts));
        assert_eq!(parts.concat(), frame::encode(&range).unwrap());
        assert_eq!(parts[2].as_ptr(), kvs[1].as_ptr());
        assert_eq!(outline, frame::encode(&RangeResponse { kvs: Vec::new(), ..range.clone() }).unwrap());

        let streamed = RangeStreamResponse { range_response: Some(range.clone()) };
        let parts = Vec::from(all_bytes(encode(streamed.clone(), None).unwrap().parts));
        assert_eq!(parts.concat(), frame::encode(&streamed).unwrap());

        let txn = |responses: Vec<Option<Response>>| {
            let responses = responses.into_iter().map(|response| ResponseOp { response }).collect();
            TxnResponse { header, succeeded: true, responses }
        };
        let put = Response::ResponsePut(PutResponse { header, prev_kv: kvs[1].clone() });
        let delete = Response::ResponseDeleteRange(DeleteRangeResponse { header, deleted: 6, prev_kvs: kvs });
        let nested = Response::ResponseTxn(txn(vec![Some(put), None, Some(delete)]));
        let txn = txn(vec![Some(nested), Some(Response::ResponseRange(range))]);
        let InParts { parts, outline, .. } = encode(txn.clone(), None).unwrap();
        assert_eq!(Vec::from(all_bytes(parts)).concat(), frame::encode(&txn).unwrap());
        assert!(outline.len() < 200, "it has no row");
        let outline: TxnResponse = frame::decode(outline.slice(frame::PREFIX_BYTES..)).unwrap();
        assert!(matches!(&outline.responses[0].response, Some(Response::ResponseTxn(nested)) if nested.succeeded));
    }
}
