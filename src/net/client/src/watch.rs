//! Watches keys over one streaming call, which can have many watches.
//!
//! Requests are sent at once, and responses come in order. The caller must match responses to requests: `created`
//! responses come in the order of the requests. The stream does not repeat anything after its connection breaks. To go
//! on, open another stream and watch from the revision after the last one received.

use futures_util::stream;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_runtime::sync::mpsc;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

use crate::Connection;

/// The size limit for a response. It is high because a response holds at least one whole revision, unless the watch
/// allows fragments.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// A call of `Watch`. Dropping it ends its watches.
#[derive(Debug)]
pub struct WatchStream {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl WatchStream {
    /// Begins the call. With `require_leader`, the server ends the call once the server has had no leader for some
    /// time.
    ///
    /// # Errors
    /// The server's error, or `Unavailable` if the connection is broken.
    pub async fn open(connection: &Connection, require_leader: bool) -> Result<Self, Status> {
        Self::begin(connection, require_leader, None).await
    }

    /// Begins the call and creates a watch. Use this with etcd servers: they send the response headers only after the
    /// first request.
    ///
    /// # Errors
    /// The server's error, or `Unavailable` if the connection is broken.
    pub async fn with_watch(
        connection: &Connection,
        require_leader: bool,
        watch: WatchCreateRequest,
    ) -> Result<Self, Status> {
        Self::begin(connection, require_leader, Some(watch)).await
    }

    async fn begin(
        connection: &Connection,
        require_leader: bool,
        first: Option<WatchCreateRequest>,
    ) -> Result<Self, Status> {
        let (requests, asked) = mpsc::unbounded_channel();
        if let Some(first) = first {
            // The receiver exists, so this cannot fail.
            let _ = requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(first)) });
        }
        let asked = stream::unfold(asked, |mut asked| async { asked.recv().await.map(|request| (request, asked)) });
        let mut request = Request::new(asked);
        if require_leader {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        let mut client = WatchClient::with_origin(connection.clone(), connection.origin())
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        let responses = client.watch(request).await?.into_inner();
        Ok(Self { requests, responses })
    }

    /// Asks the server to create a watch.
    pub fn create(&self, request: WatchCreateRequest) {
        self.ask(RequestUnion::CreateRequest(request));
    }

    /// Asks the server to end a watch.
    pub fn cancel(&self, watch_id: i64) {
        self.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    /// Asks up to which revision all watches have received events.
    pub fn request_progress(&self) {
        self.ask(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn ask(&self, request: RequestUnion) {
        // This fails only if the stream has ended. `next` then reports the end.
        let _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }

    /// The next response. `None` at the end of the stream.
    ///
    /// # Errors
    /// The status with which the stream ended.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        self.responses.message().await
    }
}
