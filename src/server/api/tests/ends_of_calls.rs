//! Tests unusual ends of calls, which foreign clients cause: requests that end after their response, and thousands of
//! cancelled calls.

use bytes::Bytes;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, watch_request};
use quorate_runtime::io::AsyncWriteExt as _;

use crate::frames::{
    DATA, END_STREAM, Frame, Frames, GOAWAY, LOCALHOST, RST_STREAM, WINDOW_UPDATE, frame, headers, message,
};
use crate::served::{WATCHERS, plain, with_member};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The payload of a reset with the code CANCEL.
const CANCEL: &[u8] = b"\0\0\0\x08";

fn put_of(value: &'static str) -> Vec<u8> {
    message(&PutRequest { key: "k".into(), value: value.into(), ..Default::default() })
}

/// True if the server resets a stream or ends the connection.
fn breaks(frame: &Frame) -> bool {
    [RST_STREAM, GOAWAY].contains(&frame.kind)
}

#[test]
fn a_connection_survives_thousands_of_requests_that_end_after_their_response() {
    with_member(plain, 1, async |served| {
        let get = message(&RangeRequest { key: "k".into(), serializable: true, ..Default::default() });
        let nothing = message(&RangeRequest::default());
        // The first two are served. The third one is refused after its request was read, and the last one before.
        let calls = [(PUT, put_of("v")), (RANGE, get.clone()), (RANGE, nothing), ("/etcdserverpb.Auth/Nonsense", get)];
        let mut client = Frames::connect(&served.rt, served.address.clone()).await;
        // These are more errors than the HTTP library tolerates on one connection.
        for number in 0..3000 {
            let id = 2 * number + 1;
            let (path, message) = &calls[number as usize % calls.len()];
            client.send(&[headers(id, path, LOCALHOST), frame(DATA, 0, id, message)].concat()).await;
            let response = client.until(|frame| breaks(frame) || frame.stream == id && frame.ends_stream()).await;
            assert_eq!(response.iter().find(|frame| breaks(frame)), None, "call {number}");
            client.send(&frame(DATA, END_STREAM, id, &[])).await;
        }
        let rest = client.until_pong().await;
        assert!(!rest.iter().any(breaks), "{rest:?}");
    });
}

#[test]
fn a_request_that_goes_on_after_its_response_is_reset_after_a_mebibyte() {
    with_member(plain, 1, async |served| {
        let mut client = Frames::connect(&served.rt, served.address.clone()).await;
        client.send(&[headers(1, PUT, LOCALHOST), frame(DATA, 0, 1, &put_of("v"))].concat()).await;
        client.until(|frame| frame.stream == 1 && frame.ends_stream()).await;
        // The client sends as much as the stream's window allows, and the server opens the window again as it reads. At
        // first the window has HTTP/2's initial size, because this client does not acknowledge the server's settings.
        const PIECE_BYTES: usize = 16 << 10;
        let mut window_bytes = 65_535 - put_of("v").len();
        let last = loop {
            while window_bytes >= PIECE_BYTES {
                client.send(&frame(DATA, 0, 1, &[0; PIECE_BYTES])).await;
                window_bytes -= PIECE_BYTES;
            }
            let response = client.next().await;
            if breaks(&response) {
                break response;
            }
            if (response.kind, response.stream) == (WINDOW_UPDATE, 1) {
                window_bytes += u32::from_be_bytes(response.payload.try_into().unwrap()) as usize;
            }
        };
        assert_eq!(last, Frame { kind: RST_STREAM, flags: 0, stream: 1, payload: vec![0; 4] });
    });
}

/// After a pause, a server may find many calls that clients have begun and cancelled meanwhile.
#[test]
fn thousands_of_cancelled_calls_do_not_disturb_a_watch_on_their_connection() {
    with_member(plain, 1, async |served| {
        let mut client = Frames::connect(&served.rt, served.address.clone()).await;
        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let watch = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        client.send(&[headers(1, WATCH, LOCALHOST), frame(DATA, 0, 1, &message(&watch))].concat()).await;
        client.until(|frame| (frame.stream, frame.kind) == (1, DATA)).await;
        let given_up = (1..=2000).flat_map(|number| {
            let id = 2 * number + 1;
            let request = [headers(id, PUT, LOCALHOST), frame(DATA, END_STREAM, id, &put_of("given up"))].concat();
            [request, frame(RST_STREAM, 0, id, CANCEL)].concat()
        });
        client.send(&given_up.collect::<Vec<_>>()).await;
        let told = client.until_pong().await;
        assert!(!told.iter().any(breaks), "{:?}", told.iter().find(|frame| breaks(frame)));
        served.put("k", "the watch goes on").await;
        let goes_on = |frame: &Frame| frame.payload.windows(17).any(|text| text == b"the watch goes on");
        client.until(|frame| breaks(frame) || frame.stream == 1 && goes_on(frame)).await;
    });
}

#[test]
fn a_flood_of_resets_ends_its_connection() {
    with_member(plain, 1, async |served| {
        let mut client = Frames::connect(&served.rt, served.address.clone()).await;
        // These are not complete calls, only headers with a path of one letter.
        let flood = (0..10_000).flat_map(|number| {
            let id = 2 * number + 1;
            [frame(1, 0x4, id, b"\x83\x86\x84"), frame(RST_STREAM, 0, id, CANCEL)].concat()
        });
        let flood = flood.collect::<Vec<_>>();
        let told = client.until_goaway(&flood).await;
        assert!(told.payload.ends_with(b"too_many_resets"), "{told:?}");
        served.put("k", Bytes::from_static(b"others are served")).await;
    });
}

#[test]
fn a_watch_over_http1_ends_when_its_client_leaves() {
    with_member(plain, 2, async |served| {
        let mut client = served.rt.connect(served.address.clone()).await.unwrap();
        let body = r#"{"create_request":{"key":"YQ=="}}"#;
        let head = format!("POST /v3/watch HTTP/1.1\r\nhost: h\r\ncontent-length: {}\r\n\r\n", body.len());
        client.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
        served.until("one watcher", async || served.metric(WATCHERS) == 1.0).await;
        drop(client);
        served.until("no watcher", async || served.metric(WATCHERS) == 0.0).await;
    });
}
