//! The trace to which a call belongs: the caller's, from the headers of W3C Trace Context, or a new one.

use http::HeaderMap;
use quorate_runtime::random::Random;

/// The sampling rate at which every call is traced.
pub const RATE_MAX: u32 = 1_000_000;

/// The flag of a trace whose spans are recorded.
const SAMPLED: u8 = 1;

/// The standard lets a server drop a longer `tracestate`.
const STATE_BYTES_MAX: usize = 512;

/// A trace, and the caller's span in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub(crate) trace_id: [u8; 16],
    /// `None` if the trace begins at this member.
    pub(crate) parent_id: Option<[u8; 8]>,
    pub(crate) flags: u8,
    pub(crate) state: String,
}

impl TraceContext {
    /// Reads the headers `traceparent` and `tracestate`. `None` if the first is missing or invalid.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let mut parts = headers.get("traceparent")?.as_bytes().split(|byte| *byte == b'-');
        let [version] = hex(parts.next()?)?;
        let (trace_id, parent_id, [flags]) = (hex(parts.next()?)?, hex(parts.next()?)?, hex(parts.next()?)?);
        // Later versions may have more parts.
        let is_valid = version != 0xff && (version > 0 || parts.next().is_none());
        if !is_valid || trace_id == [0; 16] || parent_id == [0; 8] {
            return None;
        }
        let state = headers.get("tracestate").and_then(|state| state.to_str().ok());
        let state = state.filter(|state| state.len() <= STATE_BYTES_MAX).unwrap_or_default().to_owned();
        Some(Self { trace_id, parent_id: Some(parent_id), flags: flags & SAMPLED, state })
    }

    /// A new trace. `rate` of [`RATE_MAX`] such traces are sampled.
    pub(crate) fn drawn(random: &(impl Random + ?Sized), rate: u32) -> Self {
        let mut trace_id = [0; 16];
        random.fill_random(&mut trace_id);
        Self {
            trace_id,
            parent_id: None,
            flags: if is_among(trace_id, rate) { SAMPLED } else { 0 },
            state: String::new(),
        }
    }

    pub(crate) fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }
}

/// The rule of OpenTelemetry's `TraceIDRatioBased` in Go: the last 8 bytes of the id decide, as a fraction of 1.
fn is_among(trace_id: [u8; 16], rate: u32) -> bool {
    let fraction = u128::from_be_bytes(trace_id) & u128::from(u64::MAX);
    (fraction * u128::from(RATE_MAX)) >> 64 < u128::from(rate)
}

/// Reads exactly `N` bytes from hex digits in lower case.
fn hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let value = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    };
    if digits.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = (value(pair[0])? << 4) | value(pair[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const PARENT: &str = "b7ad6b7169203331";

    fn read(header: &str) -> Option<TraceContext> {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", header.parse().unwrap());
        TraceContext::of(&headers)
    }

    #[test]
    fn the_caller_decides_whether_its_trace_is_sampled() {
        let context = read(&format!("00-{TRACE}-{PARENT}-01")).unwrap();
        assert_eq!(u128::from_be_bytes(context.trace_id), 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c);
        assert_eq!(context.parent_id.map(u64::from_be_bytes), Some(0xb7ad_6b71_6920_3331));
        assert!(context.is_sampled());
        assert!(!read(&format!("00-{TRACE}-{PARENT}-00")).unwrap().is_sampled());
        assert!(read(&format!("01-{TRACE}-{PARENT}-03-more")).unwrap().is_sampled());
    }

    #[test]
    fn an_invalid_parent_counts_as_none() {
        for wrong in [
            String::new(),
            format!("00-{TRACE}-{PARENT}"),
            format!("00-{TRACE}-{PARENT}-01-more"),
            format!("ff-{TRACE}-{PARENT}-01"),
            format!("00-{}-{PARENT}-01", TRACE.to_uppercase()),
            format!("00-{}-{PARENT}-01", "0".repeat(32)),
            format!("00-{TRACE}-{}-01", "0".repeat(16)),
            format!("00-{TRACE}0-{PARENT}-01"),
        ] {
            assert_eq!(read(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_rate_is_the_share_of_ids_that_are_sampled() {
        let ids = || (0..1000).map(|at| u128::from(u64::MAX / 1000 * at + 1000).to_be_bytes());
        for (rate, sampled) in [(0, 0), (1000, 1), (250_000, 250), (RATE_MAX, 1000)] {
            assert_eq!(ids().filter(|id| is_among(*id, rate)).count(), sampled, "{rate}");
        }
        assert!(is_among([0xff; 16], RATE_MAX));
    }
}
