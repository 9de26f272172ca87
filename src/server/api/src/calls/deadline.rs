//! Ends a gRPC call when its client stops waiting, and decides how such a call counts in the metrics.
//!
//! The client tells its time limit when it begins the call. It also measures the time itself, and cancels the call at
//! the limit. That cancellation usually arrives at the moment when the server's deadline passes. In both cases the call
//! took too long, and the metrics count it as too slow. If the metrics counted it as cancelled, an outage would look as
//! if clients had changed their minds, and alerts on failing calls would stay silent.
//!
//! etcd counts whichever comes first, the cancellation or the deadline. If clients are close to the server, etcd counts
//! three of four such calls as `Canceled`.
//!
//! `dispatch` and the JSON gateway read the time limit, `call` enforces it, and `metrics` asks which status code to
//! count.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use quorate_http_server::Method;
use quorate_member::Member;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, select};
use quorate_types::Quoted;
use tonic::{Code, Status};

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The longest value of the header: eight digits and a unit.
const LONGEST_BYTES: usize = 9;

/// A cancellation that arrives at most this long before the deadline counts as a client that has waited until its
/// limit.
///
/// The client's clock starts earlier than the server's, by the time that the request travels. The cancellation takes
/// just as long to travel, so it should arrive at the deadline. But timers are not exact.
const TOLERANCE: Duration = Duration::from_millis(10);

/// The time limit in the headers of a gRPC call, if there is one.
///
/// # Errors
/// If the header is malformed. The texts are those of grpc-go.
pub fn time_limit(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    let wrong = |why: String| Err(Status::internal(format!("malformed grpc-timeout: {why}")));
    if text.len() < 2 {
        return wrong(format!("transport: timeout string is too short: {}", Quoted(&text)));
    }
    if text.len() > LONGEST_BYTES {
        return wrong(format!("transport: timeout string is too long: {}", Quoted(&text)));
    }
    let Some((number, unit_nanos)) = split(&text) else {
        return wrong(format!("transport: timeout unit is not recognized: {}", Quoted(&text)));
    };
    if !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return wrong(format!("strconv.ParseUint: parsing {}: invalid syntax", Quoted(number)));
    }
    let number: u64 = number.parse().expect("eight digits or less");
    // The longest duration that Go can represent.
    let nanos = number.saturating_mul(unit_nanos).min(i64::MAX as u64);
    Ok(Some(Duration::from_nanos(nanos)))
}

/// Splits a time limit into its number and the nanoseconds of its unit.
pub fn split(text: &str) -> Option<(&str, u64)> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit_nanos = match unit {
        "H" => 3_600_000_000_000,
        "M" => 60_000_000_000,
        "S" => 1_000_000_000,
        "m" => 1_000_000,
        "u" => 1000,
        "n" => 1,
        _ => return None,
    };
    Some((number, unit_nanos))
}

/// The status of a call whose deadline has passed. The text is that of Go's clients.
pub fn time_is_over() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// The moment until which the client of a call waits.
#[derive(Clone)]
pub struct Deadline {
    rt: Rt,
    member: Member,
    method: Method,
    at: MonoTime,
    /// The time from the start of the call to the deadline.
    limit: Duration,
}

impl Deadline {
    /// The deadline of a call of `method` that begins now and whose client waits for `limit`.
    pub fn after(rt: &Rt, member: &Member, method: Method, limit: Duration) -> Self {
        Self { rt: Rt::clone(rt), member: member.clone(), method, at: rt.mono_now() + limit, limit }
    }

    /// The time until the deadline.
    pub fn remaining(&self) -> Duration {
        self.at - self.rt.mono_now()
    }

    /// True if the deadline has passed.
    pub fn is_over(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Completes when the deadline passes.
    pub async fn over(&self) {
        self.rt.sleep_until(self.at).await;
    }

    /// The status code for the metrics if the call is given up now. It is the code of the error that etcd's handler
    /// would return.
    pub fn code_of_giving_up(&self) -> Code {
        if !is_due(self.rt.mono_now(), self.at, self.limit) {
            return Code::Cancelled;
        }
        // The proposal may still be applied later. etcd reports this case with another error.
        let is_proposed = self.method.proposes() && self.member.raft_status().leader.is_some();
        if is_proposed { Code::Unavailable } else { Code::DeadlineExceeded }
    }
}

/// True if a client that cancels its call at `now` has waited until its limit. `at` is the server's deadline.
fn is_due(now: MonoTime, at: MonoTime, limit: Duration) -> bool {
    now + TOLERANCE.min(limit / 4) >= at
}

/// The result of `work`, or `None` if `deadline` passes first. If it has passed already, `work` does not begin.
pub async fn in_time<T>(deadline: Option<&Deadline>, work: impl Future<Output = T>) -> Option<T> {
    if deadline.is_some_and(Deadline::is_over) {
        return None;
    }
    let over = async {
        match deadline {
            Some(deadline) => deadline.over().await,
            None => std::future::pending().await,
        }
    };
    select! {
        biased;
        done = work => Some(done),
        () = over => None,
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn limit(text: &str) -> Result<Option<Duration>, String> {
        let headers = HeaderMap::from_iter([(GRPC_TIMEOUT, HeaderValue::from_str(text).unwrap())]);
        time_limit(&headers).map_err(|status| {
            assert_eq!(status.code(), Code::Internal);
            status.message().to_owned()
        })
    }

    #[test]
    fn the_time_limit_is_read_from_the_headers() {
        for (text, expected) in [
            ("2H", Duration::from_secs(7200)),
            ("3M", Duration::from_secs(180)),
            ("99999999S", Duration::from_secs(99_999_999)),
            ("1500m", Duration::from_millis(1500)),
            ("7u", Duration::from_micros(7)),
            ("0n", Duration::ZERO),
            ("99999999H", Duration::from_nanos(i64::MAX as u64)),
        ] {
            assert_eq!(limit(text), Ok(Some(expected)), "{text}");
        }
        assert_eq!(time_limit(&HeaderMap::new()).unwrap(), None);
    }

    #[test]
    fn a_call_that_its_client_ends_just_before_the_deadline_has_reached_it() {
        let start = MonoTime::from_nanos(0);
        for (limit, first_due) in [(300, 290), (40, 30), (20, 15), (0, 0)]
            .map(|(limit, due)| (Duration::from_millis(limit), Duration::from_millis(due)))
        {
            assert!(is_due(start + first_due, start + limit, limit), "{limit:?}");
            if let Some(before) = first_due.checked_sub(Duration::from_nanos(1)) {
                assert!(!is_due(start + before, start + limit, limit), "{limit:?}");
            }
        }
    }

    #[test]
    fn an_invalid_time_limit_gets_grpc_gos_error() {
        for (text, why) in [
            ("", "transport: timeout string is too short: \"\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("100000000S", "transport: timeout string is too long: \"100000000S\""),
            ("1s", "transport: timeout unit is not recognized: \"1s\""),
            ("10", "transport: timeout unit is not recognized: \"10\""),
            ("-1S", "strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ("+1S", "strconv.ParseUint: parsing \"+1\": invalid syntax"),
        ] {
            assert_eq!(limit(text), Err(format!("malformed grpc-timeout: {why}")), "{text}");
        }
    }
}
