//! Generates the load of `check perf` and `check datascale`: clients put keys with random names, and record durations
//! and errors.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_proto::etcdserverpb::PutRequest;

use crate::client::GrpcClient;
use crate::failure::Failure;
use crate::options::GlobalOptions;

/// The time limit for defragmenting after a check. `check perf` also uses it for deleting the keys and compacting.
pub const CLEAN_UP: Duration = Duration::from_secs(30);

/// The durations and errors of all puts of a check.
#[derive(Debug, Default)]
pub struct PutMeasurements {
    /// Durations of successful puts in seconds.
    pub seconds: Vec<f64>,
    /// How often each error occurred, by its text.
    pub errors: BTreeMap<String, u64>,
}

impl PutMeasurements {
    /// The longest duration.
    pub fn slowest(&self) -> f64 {
        self.seconds.iter().copied().fold(0.0, f64::max)
    }

    /// The standard deviation of the durations.
    pub fn deviation(&self) -> f64 {
        let count = self.seconds.len().max(1) as f64;
        let mean = self.seconds.iter().sum::<f64>() / count;
        let variance = self.seconds.iter().map(|seconds| (seconds - mean).powi(2)).sum::<f64>() / count;
        variance.sqrt()
    }
}

/// The prefix and the sizes of the keys and values that the clients put.
pub struct Puts<'a> {
    /// The prefix of all keys.
    pub prefix: &'a str,
    /// The length of a key without the prefix.
    pub key_bytes: usize,
    /// The length of a value.
    pub value_bytes: usize,
}

/// Starts `count` clients on the runtime of `first`.
pub async fn clients(first: &GrpcClient, options: &GlobalOptions, count: usize) -> Result<Vec<GrpcClient>, Failure> {
    let starts = (0..count).map(|_| GrpcClient::start(first.rt(), options, &options.endpoints));
    join_all(starts).await.into_iter().collect()
}

/// Lets all clients put keys until `next` returns false. Calls `done` after each put.
pub async fn run(
    clients: &[GrpcClient],
    puts: &Puts<'_>,
    next: impl AsyncFn() -> bool,
    done: impl Fn(),
) -> PutMeasurements {
    let measured = RefCell::new(PutMeasurements::default());
    let value = Bytes::from(vec![0; puts.value_bytes]);
    let work = clients.iter().map(async |client| {
        while next().await {
            let mut key = vec![0; puts.key_bytes];
            // Only the first 8 bytes after the prefix are random, as in etcdctl.
            client.rt().fill_random(&mut key[..8]);
            let key = [puts.prefix.as_bytes(), &key].concat().into();
            let put = PutRequest { key, value: value.clone(), ..PutRequest::default() };
            let started = client.rt().mono_now();
            let response = client.write(async |link| link.kv().put(put.clone()).await).await;
            let mut measured = measured.borrow_mut();
            match response {
                Ok(_) => measured.seconds.push(client.rt().mono_now().since(started).as_secs_f64()),
                Err(error) => *measured.errors.entry(error.text()).or_default() += 1,
            }
            done();
        }
    });
    join_all(work).await;
    measured.into_inner()
}

/// A rate limiter: it allows `per_second` puts in each second, evenly spaced, until the time is over.
pub struct Pace<'a> {
    client: &'a GrpcClient,
    per_second: u32,
    count: Cell<u32>,
    limit: Duration,
    started: quorate_runtime::clock::MonoTime,
}

impl<'a> Pace<'a> {
    /// Starts the rate limiter. It allows puts for the time `limit` from now.
    pub fn new(client: &'a GrpcClient, per_second: u32, limit: Duration) -> Self {
        Self { client, per_second, count: Cell::new(0), limit, started: client.rt().mono_now() }
    }

    /// Waits until the next put is due. Returns false if the time is over.
    pub async fn next(&self) -> bool {
        let number = self.count.replace(self.count.get() + 1);
        let due = Duration::from_secs(1) * number / self.per_second;
        if due >= self.limit {
            return false;
        }
        self.client.rt().sleep_until(self.started + due).await;
        true
    }
}

/// A progress bar on standard error. It is hidden if standard error is not a terminal.
pub fn bar(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len}, {eta} left").expect("the template is valid");
    ProgressBar::new(length).with_style(style)
}
