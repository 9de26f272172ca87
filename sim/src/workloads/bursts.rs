//! The workload `bursts`: a client makes many calls at once on one connection, which also carries a watch, and often
//! gives up soon.
//!
//! If the member is paused or its responses are slow, the client gives up all the calls, and the member then receives
//! the calls and their cancellations together. At other times the member serves them all, and some clients end their
//! requests only after the response.
//!
//! None of this may harm more than the calls themselves. The connection must stay open (checker `connections`), and the
//! watch must miss no event (checker `watch`).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_sim_oracle::history::{KvRequest, KvResponse};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::calling::connection::Connection;
use super::{SimClient, Workload, watch};
use crate::cluster::Depth;

/// The percentage of steps that are bursts; the others are puts. Core depth has fewer bursts, because a burst always
/// uses gRPC, which the other calls skip in that depth.
const BURSTS_PERCENT: [(Depth, u64); 2] = [(Depth::Full, 3), (Depth::Core, 1)];

/// The percentage of bursts in which the client waits for all responses.
const PATIENT_PERCENT: u64 = 30;

/// Chooses at random between bursts of reads on one connection and single puts.
pub struct Bursts {
    calls_max: u64,
    patience_ms_max: u64,
}

impl Workload for Bursts {
    fn draw(rng: &mut Rng) -> Self {
        Self { calls_max: *rng.pick(&[30, 100, 300]), patience_ms_max: *rng.pick(&[1, 20, 200]) }
    }

    async fn run(&self, client: &mut SimClient) {
        let (_, percent) = BURSTS_PERCENT.iter().find(|(depth, _)| *depth == client.depth()).expect("it is there");
        let (mut open, mut opened): (Option<WatchedConnection>, _) = (None, 0);
        while client.goes_on() {
            if client.rng.percent(*percent) {
                if open.is_none() {
                    opened += 1;
                    open = WatchedConnection::new(client, client.number << 32 | opened).await;
                }
                if let Some(open) = &open {
                    self.burst(client, &open.connection).await;
                }
            } else {
                let key = client.key();
                client.put(key).await;
            }
            client.think().await;
            if let Some(mut known) = open.take() {
                if known.watches.listen(client, Duration::from_millis(1)).await {
                    open = Some(known);
                } else {
                    known.watches.close(client);
                }
            }
        }
        if let Some(open) = open {
            open.watches.close(client);
        }
    }
}

/// A connection with a watch on it. The watch shows whether the bursts harm other traffic on the connection.
struct WatchedConnection {
    connection: Connection,
    watches: watch::OpenStream,
}

impl WatchedConnection {
    async fn new(client: &mut SimClient, number: u64) -> Option<Self> {
        let connection = client.connection_to_any().await?;
        let stream =
            clock::within(client.options.timeout, WatchStream::open(&connection.signed(), false)).await?.ok()?;
        let mut watches = watch::OpenStream::new(client, stream, number);
        let everything = pb::WatchCreateRequest { range_end: Bytes::from_static(b"\0"), ..Default::default() };
        watches.ask(client, everything);
        Some(Self { connection, watches })
    }
}

impl Bursts {
    async fn burst(&self, client: &mut SimClient, connection: &Connection) {
        let is_patient = client.rng.percent(PATIENT_PERCENT);
        let mut calls = Vec::new();
        for _ in 0..client.rng.between(1, self.calls_max) {
            let range =
                pb::RangeRequest { key: client.key(), serializable: client.rng.percent(50), ..Default::default() };
            let patience = match is_patient {
                true => client.options.timeout,
                false => Duration::from_millis(client.rng.magnitude(1, self.patience_ms_max)),
            };
            calls.push((client.begin(KvRequest::Range(range.clone())), range, patience));
        }
        let calls = calls.into_iter().map(async |(ticket, range, patience)| {
            let mut kv = KvClient::with_origin(connection.clone(), connection.origin());
            let response = clock::within(patience, kv.range(range)).await;
            (ticket, response.map(|response| response.map(|response| KvResponse::Range(response.into_inner()))))
        });
        for (ticket, result) in join_all(calls).await {
            client.finish(ticket, result);
        }
    }
}
