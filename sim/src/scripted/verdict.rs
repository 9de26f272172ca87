//! How a test says that a response is wrong.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_sim_world::clock::{self, SimTime};
use tonic::Code;

/// Returns the lines that members have logged so far.
pub type Log<'a> = &'a dyn Fn() -> Vec<String>;

/// The result of a part of a test. The error says what was wrong.
pub type Verdict<T = ()> = Result<T, String>;

/// Without faults, every response comes within this time.
const PATIENCE: Duration = Duration::from_secs(30);

/// The status of a call that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal(pub Code, pub String);

impl From<quorate_types::Error> for Refusal {
    fn from(error: quorate_types::Error) -> Self {
        Self(Code::from_i32(error.code() as i32), error.message().to_owned())
    }
}

/// A failure below gRPC. No test expects the code `Aborted`.
impl From<String> for Refusal {
    fn from(what: String) -> Self {
        Self(Code::Aborted, what)
    }
}

impl From<Refusal> for String {
    fn from(Refusal(code, message): Refusal) -> Self {
        format!("a call failed with {code:?}: {message}")
    }
}

/// Fails unless `got` equals `wanted`.
pub fn same<A: PartialEq<B> + Debug, B: Debug>(what: &str, got: A, wanted: B) -> Verdict {
    if got == wanted { Ok(()) } else { Err(differs(what, &got, &wanted)) }
}

fn differs(what: &str, got: &dyn Debug, wanted: &dyn Debug) -> String {
    format!("{what} is {:.2000}\n   and should be {:.2000}", format!("{got:?}"), format!("{wanted:?}"))
}

/// Fails with `what` unless `holds`.
pub fn demand(holds: bool, what: &str) -> Verdict {
    if holds { Ok(()) } else { Err(what.to_owned()) }
}

/// Fails unless the milliseconds from `since` until now are in `wanted_ms`.
pub fn took(what: &str, since: SimTime, wanted_ms: RangeInclusive<u128>) -> Verdict {
    let took_ms = clock::now().since(since).as_millis();
    demand(wanted_ms.contains(&took_ms), &format!("{what} took {took_ms} ms, and should take {wanted_ms:?}"))
}

fn lines_with(log: Log<'_>, words: &str) -> usize {
    log().into_iter().filter(|line| line.contains(words)).count()
}

/// Fails unless `count` lines of the log contain `words`.
pub fn has(log: Log<'_>, count: usize, words: &str) -> Verdict {
    same(&format!("the number of lines with {words:?}"), lines_with(log, words), count)
}

/// Fails unless a line of the log contains `words`.
pub fn has_some(log: Log<'_>, words: &str) -> Verdict {
    demand(lines_with(log, words) > 0, &format!("no line of the log has {words:?}"))
}

/// The result of `work`, which must not hang.
pub async fn patiently<T>(work: impl Future<Output = T>) -> Verdict<T> {
    clock::within(PATIENCE, work).await.ok_or_else(|| format!("nothing came for {PATIENCE:?}"))
}

/// Lets `ms` milliseconds pass.
pub async fn wait(ms: u64) {
    clock::sleep(Duration::from_millis(ms)).await;
}
