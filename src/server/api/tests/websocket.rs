//! Tests the gateway over WebSockets, message by message, and its errors for invalid clients.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use quorate_http_server::server::{ServerOptions, serve_each};
use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_runtime::net::{Address, BoxStream, ListenOptions};
use quorate_runtime::spawn::spawn_with_result;
use quorate_runtime::sync::watch;
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

use super::served::{ServedMember, plain, with_member};

/// The key in the standard's example, and the server's response to it.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const ACCEPTED: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

/// The client's end of a WebSocket.
struct WebSocketClient<'a> {
    served: &'a ServedMember,
    /// The head of the server's response to the handshake.
    head: String,
    socket: WebSocketStream<BoxStream>,
}

impl ServedMember {
    /// Sends a request for an upgrade. Returns the connection and the head of the response.
    async fn shake_hands(&self, request: &str) -> (BoxStream, String) {
        self.shake_hands_at(&self.address, request).await
    }

    async fn shake_hands_at(&self, address: &Address, request: &str) -> (BoxStream, String) {
        let mut stream = self.rt.connect(address.clone()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(self.within("a response", stream.read_u8()).await.unwrap());
        }
        (stream, String::from_utf8(head).unwrap())
    }

    async fn websocket(&self, path: &str) -> WebSocketClient<'_> {
        self.websocket_with(path, "").await
    }

    async fn websocket_with(&self, path: &str, headers: &str) -> WebSocketClient<'_> {
        let (stream, head) = self.shake_hands(&handshake(path, headers)).await;
        assert!(head.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{head}");
        let config = WebSocketConfig::default().max_message_size(None).max_frame_size(None);
        let socket = WebSocketStream::from_raw_socket(stream, Role::Client, Some(config)).await;
        WebSocketClient { served: self, head, socket }
    }
}

fn handshake(path: &str, further: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: h\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {KEY}\r\n{further}\r\n"
    )
}

impl WebSocketClient<'_> {
    async fn send(&mut self, text: impl Into<String>) {
        self.socket.send(Message::text(text.into())).await.unwrap();
    }

    /// The next frame. `None` at the end of the connection.
    async fn frame(&mut self) -> Option<Message> {
        let served = self.served;
        served.within("a frame", self.socket.next()).await.map(|frame| frame.unwrap())
    }

    /// The next frame, which must be a text message with JSON.
    async fn next(&mut self) -> Value {
        match self.frame().await {
            Some(Message::Text(text)) => serde_json::from_str(text.as_str()).unwrap(),
            other => panic!("no message but {other:?}"),
        }
    }

    /// Checks that the server sends a close frame with `code` and then ends the connection.
    async fn expect_close(&mut self, code: CloseCode) {
        match self.frame().await {
            Some(Message::Close(Some(frame))) => assert_eq!(frame.code, code),
            other => panic!("no close but {other:?}"),
        }
        assert!(self.frame().await.is_none(), "the connection has ended");
    }
}

/// The types and values of a watch response's events.
fn events<'a>(response: &'a Value) -> Vec<(&'a str, &'a str)> {
    let events = response["result"]["events"].as_array().map(Vec::as_slice).unwrap_or_default();
    let told = |value: &'a Value, otherwise: &'static str| value.as_str().unwrap_or(otherwise);
    events.iter().map(|event| (told(&event["type"], "PUT"), told(&event["kv"]["value"], ""))).collect()
}

#[test]
fn a_websocket_closes_after_the_response_of_a_unary_call() {
    with_member(plain, 2, async |served| {
        let mut put = served.websocket("/v3/kv/put").await;
        assert!(
            put.head.contains(ACCEPTED) && !put.head.to_ascii_lowercase().contains("access-control"),
            "{}",
            put.head
        );
        put.send(r#"{"key":"Zm9v","value":"YmFy"}"#).await;
        assert_eq!(put.next().await["header"]["revision"], "2");
        put.expect_close(CloseCode::Normal).await;

        let mut range = served.websocket("/v3beta/kv/range").await;
        range.socket.send(Message::binary(&br#"{"key":"Zm9v"}"#[..])).await.unwrap();
        assert_eq!(range.next().await["kvs"][0]["value"], "YmFy");
        range.expect_close(CloseCode::Normal).await;

        let mut empty = served.websocket("/v3/maintenance/status").await;
        empty.send("").await;
        assert_eq!(empty.next().await["version"], "3.7.1");
        empty.expect_close(CloseCode::Normal).await;
    });
}

/// etcd's proxy for WebSockets passes only a few headers to the gateway. The time limit is not among them.
#[test]
fn a_websocket_has_no_time_limit() {
    with_member(plain, 2, async |served| {
        let mut watch = served.websocket_with("/v3/watch", "Grpc-Timeout: 50m\r\n").await;
        watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
        assert_eq!(watch.next().await["result"]["created"], true);
        // A call over HTTP begins later with the same time limit. When it has ended, the limit would also have ended
        // the WebSocket.
        let (_, lines) = served.call_json("/v3/watch", "50m", r#"{"create_request":{"key":"YQ=="}}"#).await;
        assert!(lines.ends_with("{\"error\":{\"code\":4,\"message\":\"context deadline exceeded\"}}\n"), "{lines}");
        served.put("a", "1").await;
        assert_eq!(events(&watch.next().await), [("PUT", "MQ==")]);
    });
}

#[test]
fn a_websocket_gets_errors_as_messages() {
    with_member(plain, 1, async |served| {
        for (path, message, expected) in [
            ("/v3/kv/put", "{}", json!({"code": 3, "message": "etcdserver: key is not provided"})),
            ("/v3/watch", "{\"create_request\":7}", json!(3)),
            ("/v3/kv/range", "no JSON", json!(3)),
        ] {
            let mut client = served.websocket(path).await;
            client.send(message).await;
            let response = client.next().await;
            let error = if response["error"].is_object() { &response["error"] } else { &response };
            assert!(*error == expected || error["code"] == expected, "{path}: {response}");
            client.expect_close(CloseCode::Normal).await;
        }
        let mut nowhere = served.websocket("/v3/nowhere").await;
        assert_eq!(nowhere.next().await, json!({"code": 5, "message": "Not Found"}));
        nowhere.expect_close(CloseCode::Normal).await;
    });
}

#[test]
fn a_websocket_carries_requests_and_responses_of_a_watch_stream() {
    with_member(plain, 2, async |served| {
        let mut watch = served.websocket("/v3/watch").await;
        // One JSON object in two messages. One of them is binary.
        watch.send(r#"{"create_request":{"key":"YQ==","#).await;
        watch.socket.send(Message::binary(&br#""watch_id":"7"}}"#[..])).await.unwrap();
        let created = watch.next().await;
        assert_eq!((&created["result"]["created"], &created["result"]["watch_id"]), (&json!(true), &json!("7")));
        served.put("a", "1").await;
        assert_eq!(events(&watch.next().await), [("PUT", "MQ==")]);
        // Two objects in one message, and then a ping.
        watch.send(r#"{"create_request":{"key":"Yg=="}}{"create_request":{"key":"Yw=="}}"#).await;
        watch.socket.send(Message::Ping("ping".into())).await.unwrap();
        let (mut pongs, mut created) = (0, 0);
        while (pongs, created) != (1, 2) {
            match watch.frame().await {
                Some(Message::Pong(data)) => {
                    assert_eq!(data, "ping");
                    pongs += 1;
                }
                Some(Message::Text(_)) => created += 1,
                other => panic!("{other:?}"),
            }
        }
        served.put("c", "2").await;
        assert_eq!(events(&watch.next().await), [("PUT", "Mg==")]);
        watch.send(r#"{"cancel_request":{"watch_id":"7"}}"#).await;
        assert_eq!(watch.next().await["result"]["canceled"], true);
        // The client closes. The server responds to the close and ends the call.
        watch.socket.close(None).await.unwrap();
        assert!(matches!(watch.frame().await, Some(Message::Close(None)) | None));
        assert!(watch.frame().await.is_none());
    });
}

#[test]
fn a_websocket_renews_leases() {
    with_member(plain, 1, async |served| {
        let mut grant = served.websocket("/v3/lease/grant").await;
        grant.send(r#"{"TTL":600,"ID":"7"}"#).await;
        assert_eq!(grant.next().await["TTL"], "600");
        let mut alive = served.websocket("/v3/lease/keepalive").await;
        for _ in 0..3 {
            alive.send(r#"{"ID":"7"}"#).await;
            let renewed = alive.next().await;
            assert_eq!((&renewed["result"]["ID"], &renewed["result"]["TTL"]), (&json!("7"), &json!("600")));
        }
    });
}

#[test]
fn an_invalid_websocket_frame_gets_the_matching_close_code() {
    with_member(plain, 1, async |served| {
        // An unmasked message, invalid UTF-8, and the header of a message beyond the limit.
        let unmasked: &[u8] = &[0x81, 2, b'{', b'}'];
        let no_text: &[u8] = &[0x81, 0x82, 0, 0, 0, 0, 0xc3, 0x28];
        let too_large: &[u8] = &[0x81, 0xff, 0, 0, 0, 0, 0x40, 0, 0, 0, 0, 0, 0, 0];
        for (frame, code) in [(unmasked, 1002_u16), (no_text, 1007), (too_large, 1009)] {
            for path in ["/v3/watch", "/v3/kv/range"] {
                let (mut stream, _) = served.shake_hands(&handshake(path, "")).await;
                stream.write_all(frame).await.unwrap();
                stream.flush().await.unwrap();
                let mut close = [0; 4];
                served.within("a close", stream.read_exact(&mut close)).await.unwrap();
                let [high, low] = code.to_be_bytes();
                assert_eq!(close, [0x88, 2, high, low], "{path}: {frame:?}");
            }
        }
    });
}

#[test]
fn an_invalid_handshake_is_refused() {
    with_member(plain, 1, async |served| {
        let good = handshake("/v3/watch", "");
        for (request, status) in [
            (good.replace("GET", "POST"), "405 Method Not Allowed"),
            (good.replace("Version: 13", "Version: 8"), "400 Bad Request"),
            (good.replace(KEY, "short"), "400 Bad Request"),
        ] {
            let (_, head) = served.shake_hands(&request).await;
            assert!(head.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{head}");
            assert!(head.to_ascii_lowercase().contains("sec-websocket-version: 13\r\n"), "{head}");
        }
        // This path does not belong to the gateway, so the upgrade is ignored.
        let (_, head) = served.shake_hands(&handshake("/version", "")).await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        let (_, head) = served.shake_hands(&handshake("/v3/watch", "Sec-WebSocket-Protocol: Bearer, abc\r\n")).await;
        assert!(head.to_ascii_lowercase().contains("sec-websocket-protocol: bearer\r\n"), "{head}");
    });
}

#[test]
fn a_websocket_client_that_reads_late_gets_all_events() {
    const PUTS: usize = 60;
    with_member(plain, 2, async |served| {
        let mut watch = served.websocket("/v3/watch").await;
        watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
        watch.next().await;
        // More than the sockets, queues and buffers of one stream can hold.
        for number in 0..PUTS {
            served.put("a", vec![number as u8; 1 << 20]).await;
        }
        let mut seen = 0;
        while seen < PUTS {
            let response = watch.next().await;
            for (kind, value) in events(&response) {
                // A value is 1 MiB of the same byte, so the first letter of its base64 tells which value it is.
                let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
                let first = letters[seen >> 2];
                assert_eq!((kind, value.len(), value.as_bytes()[0]), ("PUT", (1_usize << 20).div_ceil(3) * 4, first));
                seen += 1;
            }
        }
    });
}

#[test]
fn a_server_that_drains_closes_its_websockets() {
    with_member(plain, 2, async |served| {
        let mut watch = served.websocket("/v3/watch").await;
        watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
        watch.next().await;
        let mut silent = served.websocket("/v3/kv/range").await;
        served.service.drain();
        served.shutdown.send_replace(true);
        assert_eq!(watch.next().await["error"]["message"], "etcdserver: server stopped");
        watch.expect_close(CloseCode::Away).await;
        silent.expect_close(CloseCode::Away).await;
    });
}

#[test]
fn shutdown_cuts_off_a_websocket_that_does_not_end_in_time() {
    with_member(plain, 1, async |served| {
        let any_port = Address::Tcp(([127, 0, 0, 1], 0).into());
        let listener = served.rt.listen(any_port, ListenOptions::default()).await.unwrap();
        let address = listener.local_address();
        let (shutdown, asked) = watch::channel(false);
        let service = served.service.clone();
        let grace = Duration::from_millis(200);
        let options = ServerOptions { grace, ..Default::default() };
        let make = move |_: &Address| service.clone();
        let ended = spawn_with_result(&*served.rt, serve_each(served.rt.clone(), listener, make, asked, options));
        let (mut stream, head) = served.shake_hands_at(&address, &handshake("/v3/watch", "")).await;
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        // Once the first response arrives, the watch exists.
        let create = br#"{"create_request":{"key":"YQ=="}}"#;
        stream.write_all(&[&[0x81, 0x80 | create.len() as u8, 0, 0, 0, 0], &create[..]].concat()).await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(served.within("a message", stream.read_u8()).await.unwrap(), 0x81);
        // The service does not drain, so nothing asks the stream to end.
        let asked_at = served.rt.mono_now();
        shutdown.send_replace(true);
        served.within("the end of the server", ended).await.unwrap();
        assert!(served.rt.mono_now() - asked_at >= grace, "the server waits for a WebSocket as for any connection");
        let mut rest = Vec::new();
        served.within("the end of the connection", stream.read_to_end(&mut rest)).await.unwrap();
    });
}

#[test]
fn a_large_response_is_one_message_unless_its_client_is_in_the_way_of_others() {
    with_member(
        |config, _| config.inflight_bytes_max = 1 << 20,
        2,
        async |served| {
            // More than the buffers of a socket take.
            for number in 0..12 {
                served.put(&format!("a{number}"), vec![b'v'; 1 << 20]).await;
            }
            let all = json!({"key": "YQ==", "range_end": "Yg=="}).to_string();
            let mut stalled = served.websocket("/v3/kv/range").await;
            stalled.send(&all).await;
            served.within("the response", stalled.socket.get_mut().read_u8()).await.unwrap();
            let mut reader = served.websocket("/v3/kv/range").await;
            reader.send(&all).await;
            assert_eq!(reader.next().await["kvs"].as_array().unwrap().len(), 12);
            let mut rest = Vec::new();
            // The server closes with the code 1008, in the middle of the message.
            while !rest.ends_with(b"\x88\x02\x03\xf0") {
                assert!(served.within("more", stalled.socket.get_mut().read_buf(&mut rest)).await.unwrap() > 0);
            }
        },
    );
}
