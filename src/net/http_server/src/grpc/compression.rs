//! Compresses and decompresses gRPC messages with gzip, as etcd's server does. A client that sends compressed messages
//! gets compressed responses.
//!
//! A few kilobytes can decompress to gigabytes. So decompression stops at the size limit for messages and takes memory
//! only as the message grows. The work is done in pieces, so that other tasks of the reactor can run between them.

use std::io::{Read as _, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::buf::Reader;
use bytes::{Buf as _, BufMut as _, Bytes};
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Body, Frame};
use http_body_util::Full;
use quorate_runtime::spawn::yield_once;
use tonic::Status;

use super::frame::{PREFIX_BYTES, framed_bytes};

/// The header that names the compression.
pub const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// How much is compressed or decompressed at once: some hundred microseconds of work.
const PIECE_BYTES: usize = 32 << 10;

/// The compression of a client's messages. Each message has a flag that tells whether it is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    #[default]
    Identity,
    /// gzip.
    Gzip,
}

impl Encoding {
    /// The compression that the headers of a call name.
    ///
    /// # Errors
    /// If this server does not support it. The text is that of grpc-go.
    #[inline]
    pub fn of(headers: &HeaderMap) -> Result<Self, Status> {
        match headers.get(&GRPC_ENCODING).map(HeaderValue::as_bytes) {
            None | Some(b"" | b"identity") => Ok(Self::Identity),
            Some(b"gzip") => Ok(Self::Gzip),
            Some(other) => Err(Status::unimplemented(format!(
                "grpc: Decompressor is not installed for grpc-encoding \"{}\"",
                String::from_utf8_lossy(other)
            ))),
        }
    }

    /// Begins to decompress a message.
    ///
    /// # Errors
    /// If the headers of the call named no compression.
    pub fn unpack(self, packed: Bytes) -> Result<Decompression, Status> {
        match self {
            Self::Identity => Err(Status::internal("grpc: compressed flag set with identity or empty encoding")),
            Self::Gzip => Ok(Decompression { decoder: MultiGzDecoder::new(packed.reader()), message: Vec::new() }),
        }
    }
}

/// A message that is being decompressed. Its methods are cancel safe: after a future is dropped, the next call
/// continues the work.
pub struct Decompression {
    decoder: MultiGzDecoder<Reader<Bytes>>,
    message: Vec<u8>,
}

impl Decompression {
    /// The whole message.
    ///
    /// # Errors
    /// If it is longer than `limit_bytes`, or not valid gzip.
    pub async fn all(&mut self, limit_bytes: usize) -> Result<Bytes, Status> {
        self.up_to(limit_bytes).await?.ok_or_else(|| {
            let text = format!("grpc: received message after decompression larger than max {limit_bytes}");
            Status::resource_exhausted(text)
        })
    }

    /// The whole message, or `None` if it is longer than `most_bytes`.
    pub async fn up_to(&mut self, most_bytes: usize) -> Result<Option<Bytes>, Status> {
        while self.message.len() <= most_bytes {
            // One more byte is enough to know that the message is too long.
            let piece = PIECE_BYTES.min(most_bytes + 1 - self.message.len()) as u64;
            let read = self.decoder.by_ref().take(piece).read_to_end(&mut self.message);
            match read {
                Ok(0) => return Ok(Some(std::mem::take(&mut self.message).into())),
                Ok(bytes) if bytes >= PIECE_BYTES => yield_once().await,
                Ok(_) => {}
                Err(error) => {
                    return Err(Status::internal(format!("grpc: failed to read decompressed data: {error}")));
                }
            }
        }
        Ok(None)
    }
}

/// Compresses one message with its prefix.
pub async fn compressed(message: Bytes) -> Bytes {
    let mut body = CompressedBody::new(Full::new(message));
    let frame = std::future::poll_fn(|context| body.poll_next(context)).await;
    frame.and_then(|frame| frame.ok()?.into_data().ok()).expect("a whole message yields a frame")
}

/// Compresses each message of another body.
pub struct CompressedBody<B> {
    messages: B,
    /// How many bytes of the current message are not compressed yet. `packing` has the compressed part.
    remaining_bytes: usize,
    packing: Option<GzEncoder<Vec<u8>>>,
    /// Data that was received and not compressed yet.
    waiting: Bytes,
}

impl<B: Body<Data = Bytes> + Unpin> CompressedBody<B> {
    /// Compresses the messages of the body `messages`.
    pub fn new(messages: B) -> Self {
        Self { messages, remaining_bytes: 0, packing: None, waiting: Bytes::new() }
    }

    /// Compresses one piece. Returns the message with its prefix if this was the last piece.
    fn pack_piece(&mut self) -> Option<Bytes> {
        let mut packing = match self.packing.take() {
            Some(packing) => packing,
            None => {
                self.remaining_bytes = framed_bytes(&self.waiting)? - PREFIX_BYTES;
                let prefix = self.waiting.split_to(PREFIX_BYTES);
                // Like grpc-go, this leaves empty messages uncompressed.
                if self.remaining_bytes == 0 {
                    return Some(prefix);
                }
                // Room for the prefix, which is written at the end.
                GzEncoder::new(vec![0; PREFIX_BYTES], Compression::default())
            }
        };
        let piece = PIECE_BYTES.min(self.remaining_bytes).min(self.waiting.len());
        packing.write_all(&self.waiting.split_to(piece)).expect("writing to memory cannot fail");
        self.remaining_bytes -= piece;
        if self.remaining_bytes > 0 {
            self.packing = Some(packing);
            return None;
        }
        let mut framed = packing.finish().expect("writing to memory cannot fail");
        let length = u32::try_from(framed.len() - PREFIX_BYTES).expect("compression adds only a few bytes");
        let mut prefix = &mut framed[..PREFIX_BYTES];
        prefix.put_u8(1);
        prefix.put_u32(length);
        Some(framed.into())
    }

    /// True if there is data to compress.
    fn has_work(&self) -> bool {
        match self.packing {
            Some(_) => !self.waiting.is_empty(),
            None => self.waiting.len() >= PREFIX_BYTES,
        }
    }

    /// The next frame of the compressed body.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        loop {
            if self.has_work() {
                if let Some(message) = self.pack_piece() {
                    return Poll::Ready(Some(Ok(Frame::data(message))));
                }
                // Lets other tasks run first.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            match ready!(Pin::new(&mut self.messages).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if self.waiting.is_empty() => self.waiting = data,
                    Ok(data) => self.waiting = [&self.waiting[..], &data].concat().into(),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::TokioRuntime;
    use tonic::Code;

    use super::*;

    fn gzip(message: &[u8]) -> Bytes {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap().into()
    }

    async fn unpacked(packed: Bytes, limit_bytes: usize) -> Result<Bytes, Status> {
        Encoding::Gzip.unpack(packed).unwrap().all(limit_bytes).await
    }

    #[test]
    fn the_header_names_the_compression() {
        let of =
            |name: &'static str| Encoding::of(&HeaderMap::from_iter([(GRPC_ENCODING, HeaderValue::from_static(name))]));
        assert_eq!(Encoding::of(&HeaderMap::new()).unwrap(), Encoding::Identity);
        assert_eq!((of("identity").unwrap(), of("").unwrap()), (Encoding::Identity, Encoding::Identity));
        assert_eq!(of("gzip").unwrap(), Encoding::Gzip);
        let refused = of("snappy").unwrap_err();
        assert_eq!(refused.code(), Code::Unimplemented);
        assert_eq!(refused.message(), "grpc: Decompressor is not installed for grpc-encoding \"snappy\"");
    }

    #[test]
    fn messages_are_decompressed_up_to_the_limit() {
        TokioRuntime::run(1, async |_| {
            let limit_bytes = 3 * PIECE_BYTES;
            for length in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, limit_bytes - 1, limit_bytes] {
                let message: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
                assert_eq!(unpacked(gzip(&message), limit_bytes).await.unwrap(), message, "{length}");
            }
            let refused = unpacked(gzip(&vec![0; limit_bytes + 1]), limit_bytes).await.unwrap_err();
            assert_eq!(refused.code(), Code::ResourceExhausted);
            let told = format!("grpc: received message after decompression larger than max {limit_bytes}");
            assert_eq!(refused.message(), told);
            let mut bomb = Encoding::Gzip.unpack(gzip(&vec![0; 100 * limit_bytes])).unwrap();
            assert_eq!(bomb.all(limit_bytes).await.unwrap_err().code(), Code::ResourceExhausted);
            assert!(bomb.message.capacity() <= 2 * limit_bytes + PIECE_BYTES, "{} bytes", bomb.message.capacity());
            let more = Bytes::from([&gzip(b"sesame")[..], b"more"].concat());
            for broken in [Bytes::new(), Bytes::from_static(b"no gzip"), gzip(b"sesame").slice(..10), more] {
                let refused = unpacked(broken.clone(), limit_bytes).await.unwrap_err();
                assert_eq!(refused.code(), Code::Internal, "{broken:?}");
            }
        });
    }
}
