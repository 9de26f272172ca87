//! Fuzz target `grpc`: the frames of a call, also compressed, and transactions of any depth.

use std::io::Write as _;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message as _;
use quorate_api::fuzzing::{body, transaction};
use quorate_http_server::grpc::compression::Encoding;
use quorate_http_server::grpc::reader::MessageReader;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::Parser;
use crate::cost::Allowance;

const MESSAGE_BYTES_MAX: usize = 64 << 10;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "frames",
        run: |stream| assert_eq!(messages(stream, 3), messages(stream, stream.len().max(1))),
        examples: || {
            let mut packing = GzEncoder::new(Vec::new(), Compression::default());
            packing.write_all(&b"sesame".repeat(20)).expect("it is in memory");
            let packed = packing.finish().expect("it is in memory");
            vec![[b"\0\0\0\0\x02ab\0\0\0\0\0\x01\0\0\0", &[packed.len() as u8][..], &packed].concat()]
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a transaction",
        run: transaction,
        examples: || [1, 2, 52].map(|levels| txn(levels).encode_to_vec()).into(),
        // A request may have 2,000 elements, in several forms at a time.
        allowance: Allowance { fixed_bytes: 4 << 20, ..Allowance::PARSER },
    },
];

/// The length and the checksum of each message, and the error at the end.
fn messages(stream: &[u8], piece_bytes: usize) -> (Vec<(usize, u32)>, Option<String>) {
    let mut reader = MessageReader::new(body(stream, piece_bytes), Encoding::Gzip, MESSAGE_BYTES_MAX);
    let mut reading = pin!(async {
        let mut messages = Vec::new();
        loop {
            match reader.next().await {
                Ok(Some(message)) => messages.push((message.len(), crc32c::crc32c(&message))),
                end => return (messages, end.err().map(|status| status.to_string())),
            }
        }
    });
    loop {
        // Decompression pauses between its pieces.
        if let Poll::Ready(read) = reading.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return read;
        }
    }
}

/// A transaction with each kind of operation in its innermost level.
pub fn txn(levels: usize) -> TxnRequest {
    let op = |request| RequestOp { request: Some(request) };
    let put = op(Request::RequestPut(PutRequest { key: "a".into(), value: "v".into(), ..Default::default() }));
    let delete = DeleteRangeRequest { key: "b".into(), range_end: "d".into(), prev_kv: true };
    let innermost = TxnRequest {
        compare: vec![Compare { key: "a".into(), result: 1, ..Default::default() }],
        success: vec![put, op(Request::RequestDeleteRange(delete))],
        failure: vec![op(Request::RequestRange(RangeRequest { key: "a".into(), limit: 3, ..Default::default() }))],
    };
    (1..levels)
        .fold(innermost, |txn, _| TxnRequest { success: vec![op(Request::RequestTxn(txn))], ..Default::default() })
}
