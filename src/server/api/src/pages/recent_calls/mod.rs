//! Keeps the gRPC calls in flight and the last ones that have ended, for the page `/debug/requests`.
//!
//! The page imitates Go's `golang.org/x/net/trace`, which etcd serves while its log level is debug. It has a row for
//! each service, and columns for durations and errors. A call that has ended appears in each column whose minimum
//! duration it reached, and in the column of errors if it failed. Each column keeps the last ten calls. The content of
//! requests is not shown.

pub mod page;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_http_server::Method;
use quorate_runtime::Rt;
use quorate_runtime::clock::{MonoTime, WallTime};
use tonic::Code;

/// How many calls a column keeps.
const KEPT: usize = 10;

/// The columns for calls that have ended, each with its name and its minimum duration in milliseconds.
const LENGTHS: [(&str, u64); 8] = [
    ("≥0s", 0),
    ("≥0.05s", 50),
    ("≥0.1s", 100),
    ("≥0.2s", 200),
    ("≥0.5s", 500),
    ("≥1s", 1000),
    ("≥10s", 10_000),
    ("≥100s", 100_000),
];

/// The calls of all services.
pub struct RecentCalls {
    rt: Rt,
    families: Mutex<BTreeMap<&'static str, Family>>,
}

/// The calls of one service.
#[derive(Default)]
struct Family {
    begun: u64,
    /// The calls in flight, in the order in which they began.
    active: BTreeMap<u64, RecordedCall>,
    ended: [VecDeque<(RecordedCall, Duration, Code)>; LENGTHS.len() + 1],
}

#[derive(Clone, Copy)]
struct RecordedCall {
    method: Method,
    begun_at: MonoTime,
    begun_wall: WallTime,
}

/// A call in flight. Its owner must call [`end`](Self::end).
pub struct ActiveCall {
    calls: Arc<RecentCalls>,
    method: Method,
    number: u64,
}

impl RecentCalls {
    /// An empty record, which uses the clock of `rt`.
    pub fn new(rt: Rt) -> Arc<Self> {
        Arc::new(Self { rt, families: Mutex::default() })
    }

    /// Records a call of `method` that begins.
    pub fn begin(self: &Arc<Self>, method: Method) -> ActiveCall {
        let call = RecordedCall { method, begun_at: self.rt.mono_now(), begun_wall: self.rt.wall_now() };
        let number = self.with(|families| {
            let family = families.entry(method.service()).or_default();
            family.begun += 1;
            family.active.insert(family.begun, call);
            family.begun
        });
        ActiveCall { calls: Arc::clone(self), method, number }
    }

    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<&'static str, Family>) -> T) -> T {
        work(&mut self.families.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ActiveCall {
    /// Records that the call has ended with `code`.
    pub fn end(self, code: Code) {
        let now = self.calls.rt.mono_now();
        self.calls.with(|families| {
            let family = families.entry(self.method.service()).or_default();
            let Some(call) = family.active.remove(&self.number) else { return };
            let took = now - call.begun_at;
            let reached = LENGTHS.iter().map(|(_, least_ms)| took >= Duration::from_millis(*least_ms));
            for (column, _) in
                family.ended.iter_mut().zip(reached.chain([code != Code::Ok])).filter(|(_, is_its)| *is_its)
            {
                if column.len() == KEPT {
                    column.pop_back();
                }
                column.push_front((call, took, code));
            }
        });
    }
}
