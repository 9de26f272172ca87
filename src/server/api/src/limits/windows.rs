//! The sizes of HTTP/2's windows for requests.

/// The least and the most of one request that may arrive before its handler reads it.
const STREAM_WINDOW_BYTES: (usize, usize) = (64 << 10, 1 << 20);

/// How much of one request, and of all requests of a connection, may arrive before their handlers read it.
///
/// Requests that wait for memory are not read. If they filled the connection's window, they would stop the requests whose
/// memory they wait for. So that window holds those of 256 to 1,024 requests, which are smaller in a small budget.
///
/// The HTTP/2 library (h2) also counts 256 bytes for each small frame that is not read yet, and ends the connection if
/// the sum exceeds half of its window. These sizes let many thousand watches or renewals arrive at once.
pub fn windows(budget_bytes: usize) -> (u32, u32) {
    let (least, most) = STREAM_WINDOW_BYTES;
    let stream_bytes = (budget_bytes / 256).clamp(least, most);
    (stream_bytes as u32, (1024 * stream_bytes).min(256 * most) as u32)
}
