//! Writes and reads single HTTP/2 frames, to imitate clients that behave differently from this project's client.

use quorate_runtime::io::{AsyncReadExt, AsyncWriteExt};
use quorate_runtime::net::{Address, BoxStream};
use quorate_runtime::{Rt, clock};

use crate::served::PATIENCE;

/// Types and flags of frames.
pub const DATA: u8 = 0x0;
pub const HEADERS: u8 = 0x1;
pub const RST_STREAM: u8 = 0x3;
pub const SETTINGS: u8 = 0x4;
pub const PING: u8 = 0x6;
pub const GOAWAY: u8 = 0x7;
pub const WINDOW_UPDATE: u8 = 0x8;
/// The number of a setting.
const INITIAL_WINDOW_SIZE: u8 = 0x4;
pub const END_STREAM: u8 = 0x1;
pub const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;

/// The header field `:authority: localhost`, encoded without indexing.
pub const LOCALHOST: &[u8] = b"\x01\x09localhost";

/// A frame from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

impl Frame {
    pub fn ends_stream(&self) -> bool {
        matches!(self.kind, DATA | HEADERS) && self.flags & END_STREAM != 0
    }
}

/// A frame from the client.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The HEADERS frame of a gRPC call. `authority` is an encoded header field.
pub fn headers(stream: u32, path: &str, authority: &[u8]) -> Vec<u8> {
    let method_and_scheme: &[u8] = b"\x83\x86";
    let path = [&[0x04, path.len() as u8], path.as_bytes()].concat();
    let content_type: &[u8] = b"\x0f\x10\x10application/grpc";
    let te: &[u8] = b"\x00\x02te\x08trailers";
    frame(HEADERS, END_HEADERS, stream, &[method_and_scheme, &path, authority, content_type, te].concat())
}

/// Encodes a gRPC message with its prefix.
pub fn message(message: &impl prost::Message) -> Vec<u8> {
    let encoded = message.encode_to_vec();
    [&[0], &(encoded.len() as u32).to_be_bytes()[..], &encoded].concat()
}

/// A connection on which the test writes each frame itself.
pub struct Frames {
    rt: Rt,
    stream: BoxStream,
}

impl Frames {
    /// Connects and sends the preface. The windows are large enough for all responses.
    pub async fn connect(rt: &Rt, address: Address) -> Self {
        let stream = rt.connect(address).await.unwrap();
        let mut frames = Self { rt: rt.clone(), stream };
        let window_bytes = (1u32 << 30).to_be_bytes();
        let window = frame(WINDOW_UPDATE, 0, 0, &window_bytes);
        let settings = frame(SETTINGS, 0, 0, &[&[0, INITIAL_WINDOW_SIZE], &window_bytes[..]].concat());
        frames.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..], &window].concat()).await;
        frames
    }

    pub async fn send(&mut self, frames: &[u8]) {
        self.stream.write_all(frames).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    /// The next frame.
    pub async fn next(&mut self) -> Frame {
        clock::timeout(&*self.rt, PATIENCE, async {
            let mut head = [0; 9];
            self.stream.read_exact(&mut head).await.unwrap();
            let [high, middle, low, kind, flags, stream @ ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
            self.stream.read_exact(&mut payload).await.unwrap();
            Frame { kind, flags, stream: u32::from_be_bytes(stream), payload }
        })
        .await
        .unwrap_or_else(|_| panic!("no frame within {PATIENCE:?}"))
    }

    /// Reads frames up to the first one for which `is_last` is true, and returns all of them.
    pub async fn until(&mut self, is_last: impl Fn(&Frame) -> bool) -> Vec<Frame> {
        let mut frames = Vec::new();
        loop {
            frames.push(self.next().await);
            if is_last(frames.last().expect("just pushed")) {
                return frames;
            }
        }
    }

    /// Sends `frames` and returns the GOAWAY frame that follows. The server may close before it has read all of them.
    pub async fn until_goaway(&mut self, frames: &[u8]) -> Frame {
        let _ = self.stream.write_all(frames).await;
        let told = self.until(|frame| frame.kind == GOAWAY).await;
        told.into_iter().next_back().expect("it is the last")
    }

    /// Waits until the server ends the connection. If the server has not read all frames, the end is an error.
    pub async fn expect_end(mut self) {
        let mut rest = Vec::new();
        let end = clock::timeout(&*self.rt, PATIENCE, self.stream.read_to_end(&mut rest));
        let _either = end.await.expect("the end of the connection");
        assert_eq!(rest, [0; 0], "after its last frame");
    }

    /// Sends a ping and returns all frames up to its response.
    pub async fn until_pong(&mut self) -> Vec<Frame> {
        self.send(&frame(PING, 0, 0, b"all done")).await;
        self.until(|frame| (frame.kind, frame.flags) == (PING, ACK)).await
    }
}
