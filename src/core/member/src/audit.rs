//! The audit log: one line of JSON for each call that an operator may have to account for. The API decides which calls
//! these are, and the program (`quorate`) writes the lines out. A member also records where data or a vote leaves or changes
//! without a client's call (`MemberConfig::audit_own`). docs/audit.md describes the fields.

use std::fmt::Debug;
use std::io::Write as _;
use std::sync::Arc;

use quorate_runtime::clock::WallTime;
use quorate_runtime::net::Address;
use quorate_types::escaped_key;
use quorate_types::secrets::without_url_passwords;

/// A longer text is cut, so that a client cannot fill the log with few calls.
const TEXT_BYTES_MAX: usize = 1024;

/// The results of failed calls that may have taken effect all the same.
const UNCERTAIN: [&str; 8] = [
    "Canceled",
    "DeadlineExceeded",
    "Unavailable",
    "Unknown",
    "Internal",
    "Internal Server Error",
    "Service Unavailable",
    "Gateway Timeout",
];

/// Takes the lines.
pub trait AuditOutput: Debug + Send + Sync {
    /// Takes `json`, which is `line` with its end, or drops it. Never waits for a file.
    fn write(&self, json: &[u8], line: &AuditLine<'_>);
}

/// Where calls are recorded, and which reads. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AuditLog {
    /// Where the lines go.
    pub output: Arc<dyn AuditOutput>,
    /// A read is recorded if its range has a key that begins with one of these.
    pub read_prefixes: Arc<[String]>,
}

/// What a line says. It has no place for a value. Empty texts and zeros are left out, except for the first three fields.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the manual describes each field")]
pub struct AuditLine<'a> {
    pub user: &'a [u8],
    /// The name with which a login has failed. It is shown as the user, but that user does not pay for the line.
    pub tried_user: &'a [u8],
    pub address: Option<&'a Address>,
    pub operation: &'a str,
    pub action: &'a str,
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    pub lease: i64,
    pub request: &'a str,
    pub revision: i64,
    pub deleted: i64,
    /// The name of the failure; `None` for success.
    pub failure: Option<&'a str>,
    pub error: &'a str,
}

impl AuditLine<'_> {
    /// True if the call has failed without an effect.
    pub fn is_refusal(&self) -> bool {
        self.failure.is_some_and(|failure| !UNCERTAIN.contains(&failure))
    }
}

impl AuditLog {
    /// True if a read from `key` to `range_end`, as in a request, is to be recorded.
    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let reaches = |prefix: &[u8]| key < prefix && (range_end == [0] || range_end > prefix);
        self.read_prefixes.iter().map(String::as_bytes).any(|prefix| key.starts_with(prefix) || reaches(prefix))
    }

    /// Records a call that has ended `at` this time.
    pub fn record(&self, at: WallTime, line: &AuditLine<'_>) {
        // Writing to a vector cannot fail.
        let mut json = Vec::with_capacity(256);
        let at = jiff::Timestamp::from_nanosecond(at.unix_nanos().into()).unwrap_or_default();
        _ = write!(json, r#"{{"ts":"{at:.6}""#);
        let user = if line.tried_user.is_empty() { line.user } else { line.tried_user };
        let mut is_cut = push_text(&mut json, "user", user);
        match line.address {
            Some(Address::Tcp(address)) => _ = write!(json, r#","address":"{address}""#),
            other => {
                is_cut |= push_text(&mut json, "address", other.map(Address::to_string).unwrap_or_default().as_bytes())
            }
        }
        for (name, text) in [
            ("operation", line.operation.as_bytes()),
            ("action", line.action.as_bytes()),
            ("key", line.key),
            ("range-end", line.range_end),
            ("request", without_url_passwords(line.request).as_bytes()),
            ("result", line.failure.unwrap_or("OK").as_bytes()),
            ("error", without_url_passwords(line.error).as_bytes()),
        ] {
            is_cut |= !text.is_empty() && push_text(&mut json, name, text);
        }
        if line.lease != 0 {
            _ = write!(json, r#","lease":"{:016x}""#, line.lease);
        }
        for (name, number) in [("revision", line.revision), ("deleted", line.deleted)] {
            if number != 0 {
                _ = write!(json, r#","{name}":{number}"#);
            }
        }
        json.extend_from_slice(if is_cut { b",\"cut\":true}\n" } else { b"}\n" });
        self.output.write(&json, line);
    }
}

/// Appends a field. True if its text was cut.
fn push_text(json: &mut Vec<u8>, name: &str, whole: &[u8]) -> bool {
    let text = &whole[..whole.len().min(TEXT_BYTES_MAX)];
    [b",\"", name.as_bytes(), b"\":"].into_iter().for_each(|part| json.extend_from_slice(part));
    // Nearly all texts need no escape, and each would cost a put an allocation.
    if text.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')) {
        [b"\"", text, b"\""].into_iter().for_each(|part| json.extend_from_slice(part));
    } else {
        _ = serde_json::to_writer(json, &escaped_key(text));
    }
    text.len() < whole.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    impl AuditOutput for Mutex<Vec<u8>> {
        fn write(&self, json: &[u8], _: &AuditLine<'_>) {
            self.lock().unwrap().extend(json);
        }
    }

    #[test]
    fn a_clients_text_stays_text_on_one_line() {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let log = AuditLog { output: lines.clone(), read_prefixes: [].into() };
        let (user, long) = (b"a\",\"user\":\"root\n\x1b[2J\xff", [b'k'; 2000]);
        log.record(
            WallTime::from_unix_nanos(1500),
            &AuditLine { user, key: &long, lease: 255, ..AuditLine::default() },
        );
        let text = String::from_utf8(lines.lock().unwrap().clone()).unwrap();
        assert!(!text.trim_end().contains(char::is_control), "{text}");
        let wanted = serde_json::json!({
            "ts": "1970-01-01T00:00:00.000001Z", "user": r#"a","user":"root\x0a\x1b[2J\xff"#, "address": "",
            "key": "k".repeat(1024), "result": "OK", "lease": "00000000000000ff", "cut": true,
        });
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), wanted);
    }

    #[test]
    fn each_range_that_can_have_a_key_of_the_prefix_is_covered() {
        let log = AuditLog { output: Arc::new(Mutex::new(Vec::new())), read_prefixes: ["/s/".to_owned()].into() };
        for (key, end, is_covered) in [
            ("/s/a", "", true),
            ("/s", "", false),
            ("/", "0", true),
            ("\0", "\0", true),
            ("/a", "/s/", false),
            ("/a", "/s/\0", true),
            ("/s0", "\0", false),
        ] {
            assert_eq!(log.covers(key.as_bytes(), end.as_bytes()), is_covered, "{key:?} to {end:?}");
        }
    }
}
