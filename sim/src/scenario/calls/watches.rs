//! The watches of a timeline: those that one line opens and reads, and those that stay open. The checker `watch` also
//! judges the second kind.

use bytes::Bytes;
use prost::Message as _;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use quorate_sim_oracle::history::access::KeyRange;
use quorate_sim_oracle::history::{Recorder, WatchTicket};
use quorate_sim_world::clock;
use quorate_sim_world::net::MachineId;

use super::{RETRY_AFTER, TimelineCaller, bare, range};
use crate::workloads::calling::connection::Connection;

/// The events of a watch: each revision with the value, or with `None` for a deletion. Values come without their unique
/// suffix.
pub type ToldEvents = Vec<(i64, Option<String>)>;

/// A stream with one watch.
pub struct OpenWatch {
    stream: WatchStream,
    _connection: Connection,
    record: Option<(Recorder, WatchTicket)>,
    /// The events so far, or why the watch has ended.
    told: Result<ToldEvents, String>,
}

impl TimelineCaller {
    /// Opens a watch at the member `at`, and returns its events from revision `from` up to now.
    pub async fn watch(
        &mut self,
        user: Option<&str>,
        key: Option<&str>,
        from: i64,
        at: MachineId,
    ) -> Result<ToldEvents, String> {
        let root = self.become_user(user)?;
        let limit = self.client.options.timeout;
        let reading = async {
            let mut watch = self.open(request(key, from), at, false).await?;
            while !watch.read().await {}
            watch.told
        };
        let told = clock::by(clock::now().plus(limit), Box::pin(reading)).await;
        self.become_root(root);
        told.ok_or("the watch did not catch up in time")?
    }

    /// Opens a watch that stays open, and reads its first responses. `stream` must be unique in the timeline.
    pub(crate) async fn open_watch(
        &mut self,
        stream: u64,
        key: Option<&str>,
        from: i64,
        at: MachineId,
        requires_leader: bool,
    ) -> Result<OpenWatch, String> {
        let client = self.client_for(Some(at));
        let (number, recorder, limit) = (client.number, client.recorder.clone(), client.options.timeout);
        let opening = Box::pin(self.open(request(key, from), at, requires_leader));
        let mut watch = clock::by(clock::now().plus(limit), opening).await.ok_or("no response in time")??;
        let ticket = recorder.begin_watch(number, number << 32 | stream, request(key, from));
        watch.record = Some((recorder, ticket));
        watch.read().await;
        Ok(watch)
    }

    async fn open(
        &mut self,
        request: pb::WatchCreateRequest,
        at: MachineId,
        requires_leader: bool,
    ) -> Result<OpenWatch, String> {
        let connection = self.connect(Some(at)).await?;
        let stream = WatchStream::with_watch(&connection.signed(), requires_leader, request).await;
        let stream = stream.map_err(|status| status.message().to_owned())?;
        Ok(OpenWatch { stream, _connection: connection, record: None, told: Ok(Vec::new()) })
    }
}

fn request(key: Option<&str>, start_revision: i64) -> pb::WatchCreateRequest {
    let zero = Bytes::from_static(b"\0");
    let KeyRange { key, range_end } = key.map_or(KeyRange { key: zero.clone(), range_end: zero }, range);
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

impl OpenWatch {
    /// Reads what has arrived. Returns all events so far, or why the watch has ended.
    pub async fn look(&mut self) -> Result<ToldEvents, String> {
        self.read().await;
        self.told.clone()
    }

    /// Tells the checkers that no more events are expected.
    pub fn close(&self) {
        if let Some((recorder, ticket)) = &self.record {
            recorder.end_watch(*ticket);
        }
    }

    /// Asks for the progress, which a member tells only when the watch has caught up. Reads until that response or the
    /// end of the watch, and returns true then. Returns false if nothing comes for a while.
    async fn read(&mut self) -> bool {
        self.stream.request_progress();
        while self.told.is_ok() {
            let Some(next) = clock::by(clock::now().plus(RETRY_AFTER), self.stream.next()).await else { return false };
            let response = next.map_err(|status| status.message().to_owned());
            let response = response.and_then(|next| next.ok_or_else(|| "the stream of watches ended".to_owned()));
            match response.and_then(|response| self.take(response)) {
                Ok(true) => break,
                Ok(false) => {}
                Err(why) => {
                    self.close();
                    self.told = Err(why);
                }
            }
        }
        true
    }

    /// Notes a response. True if it tells the progress.
    fn take(&mut self, response: pb::WatchResponse) -> Result<bool, String> {
        if let Some((recorder, ticket)) = &self.record {
            recorder.watched(*ticket, response.clone());
        }
        if response.canceled {
            let (reason, compacted) = (response.cancel_reason, response.compact_revision);
            return Err(format!("the watch was cancelled {reason:?}, compacted up to {compacted}"));
        }
        let is_progress = !response.created && response.events.is_empty();
        for event in response.events {
            let row = KeyValue::decode(event.kv).map_err(|error| format!("an event holds no row: {error}"))?;
            let is_put = event.r#type == EventType::Put as i32;
            if let Ok(told) = &mut self.told {
                told.push((row.mod_revision, is_put.then(|| bare(&row.value))));
            }
        }
        Ok(is_progress)
    }
}
