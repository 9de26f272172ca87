//! Turns an HTTP request for keys into etcd's v2 `Request`, the message that the Raft log stores.
//!
//! The order of the checks and their texts are etcd's.

use http::Method;
use quorate_proto::etcdserverpb::Request;
use quorate_runtime::clock::WallTime;
use quorate_store::v2::ErrorCode;

use super::error::{KeyError, invalid};
use super::form::RequestParameters;
use super::path::{KEYS, join};

const NANOS_PER_SEC: i64 = 1_000_000_000;

/// A request for keys.
#[derive(Debug, PartialEq)]
pub struct KeyRequest {
    pub request: Request,
    /// True if the client wants the response to a write without nodes (`noValueOnSuccess`).
    pub no_value_on_success: bool,
}

/// Checks the parameters of a request for `path`, which is the part after `/v2/keys`. A time to live counts from `now`.
///
/// # Errors
/// The first parameter that is invalid.
pub fn parse(method: &Method, path: &str, form: &RequestParameters, now: WallTime) -> Result<KeyRequest, KeyError> {
    let path = join(KEYS, path);
    let prev_index = number(form, "prevIndex")?;
    let since = number(form, "waitIndex")?;
    let recursive = flag(form, "recursive")?;
    let sorted = flag(form, "sorted")?;
    let wait = flag(form, "wait")?;
    let dir = flag(form, "dir")?;
    let quorum = flag(form, "quorum")?;
    let stream = flag(form, "stream")?;
    if wait && method != Method::GET {
        return Err(invalid(ErrorCode::InvalidField, "\"wait\" can only be used with GET requests"));
    }
    let prev_value = form.get("prevValue").unwrap_or_default();
    if form.get("prevValue") == Some("") {
        return Err(invalid(ErrorCode::PrevValueRequired, "\"prevValue\" cannot be empty"));
    }
    let no_value_on_success = flag(form, "noValueOnSuccess")?;
    let ttl_secs = match form.get("ttl").filter(|ttl| !ttl.is_empty()) {
        Some(ttl) => Some(parse_number(ttl).ok_or_else(|| invalid(ErrorCode::TtlNaN, "invalid value for \"ttl\""))?),
        None => None,
    };
    let prev_exist = optional_flag(form, "prevExist")?;
    let refresh = optional_flag(form, "refresh")?;
    let value = form.get("value").unwrap_or_default();
    if refresh == Some(true) {
        if !value.is_empty() {
            return Err(invalid(ErrorCode::RefreshValue, "A value was provided on a refresh"));
        }
        if ttl_secs.is_none() {
            return Err(invalid(ErrorCode::RefreshTtlRequired, "No TTL value set"));
        }
    }
    let request = Request {
        method: method.as_str().to_owned(),
        path,
        val: value.to_owned(),
        dir,
        prev_value: prev_value.to_owned(),
        prev_index,
        prev_exist,
        expiration: ttl_secs.map_or(0, |ttl| expiration(now, ttl)),
        wait,
        since,
        recursive,
        sorted,
        quorum,
        stream,
        refresh,
        ..Request::default()
    };
    Ok(KeyRequest { request, no_value_on_success })
}

/// The time at which a key expires. As in Go, a time that is too far away wraps around.
fn expiration(now: WallTime, ttl_secs: u64) -> i64 {
    let ttl = ttl_secs.cast_signed().wrapping_mul(NANOS_PER_SEC);
    now.unix_nanos().cast_signed().wrapping_add(ttl)
}

fn number(form: &RequestParameters, name: &str) -> Result<u64, KeyError> {
    let Some(text) = form.get(name) else { return Ok(0) };
    parse_number(text).ok_or_else(|| invalid(ErrorCode::IndexNaN, format!("invalid value for \"{name}\"")))
}

/// Parses a number without a sign.
fn parse_number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn flag(form: &RequestParameters, name: &str) -> Result<bool, KeyError> {
    let Some(text) = form.get(name) else { return Ok(false) };
    parse_flag(text).ok_or_else(|| invalid(ErrorCode::InvalidField, format!("invalid value for \"{name}\"")))
}

/// Reads a flag that may be missing. Unlike the error of `flag`, its error has no quotes around the name.
fn optional_flag(form: &RequestParameters, name: &str) -> Result<Option<bool>, KeyError> {
    let Some(text) = form.get(name) else { return Ok(None) };
    let wrong = || invalid(ErrorCode::InvalidField, format!("invalid value for {name}"));
    parse_flag(text).map(Some).ok_or_else(wrong)
}

/// Parses the words that Go's `strconv.ParseBool` accepts.
fn parse_flag(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use http::Request as HttpRequest;

    use super::*;

    const NOW: WallTime = WallTime::from_unix_nanos(1_000_000_000);

    fn parse_query(method: Method, path: &str, query: &str) -> Result<KeyRequest, KeyError> {
        let request = HttpRequest::builder().method(method.clone()).uri(format!("/?{query}")).body(()).unwrap();
        let (parts, ()) = request.into_parts();
        let form = RequestParameters::read(&parts, b"").unwrap();
        parse(&method, path, &form, NOW)
    }

    #[test]
    fn every_parameter_reaches_the_request() {
        let query = "value=v&dir=t&prevValue=p&prevIndex=7&prevExist=0&recursive=1&sorted=T&quorum=TRUE&stream=true\
                     &waitIndex=8&ttl=3&noValueOnSuccess=True&refresh=false";
        let parsed = parse_query(Method::PUT, "/a/../b//", query).unwrap();
        assert!(parsed.no_value_on_success);
        let expected = Request {
            method: "PUT".to_owned(),
            path: "/1/b".to_owned(),
            val: "v".to_owned(),
            dir: true,
            prev_value: "p".to_owned(),
            prev_index: 7,
            prev_exist: Some(false),
            expiration: 4_000_000_000,
            since: 8,
            recursive: true,
            sorted: true,
            quorum: true,
            stream: true,
            refresh: Some(false),
            ..Request::default()
        };
        assert_eq!(parsed.request, expected);
        let parsed = parse_query(Method::GET, "", "wait=true&ttl=").unwrap();
        assert_eq!(
            parsed.request,
            Request { method: "GET".to_owned(), path: "/1".to_owned(), wait: true, ..Request::default() }
        );
    }

    #[test]
    fn invalid_parameters_have_etcds_errors() {
        use ErrorCode::{IndexNaN, InvalidField, PrevValueRequired, RefreshTtlRequired, RefreshValue, TtlNaN};
        for (query, error, cause) in [
            ("prevIndex=", IndexNaN, "invalid value for \"prevIndex\""),
            ("prevIndex=+1", IndexNaN, "invalid value for \"prevIndex\""),
            ("waitIndex=-1&wait=maybe", IndexNaN, "invalid value for \"waitIndex\""),
            ("recursive=", InvalidField, "invalid value for \"recursive\""),
            ("wait=1", InvalidField, "\"wait\" can only be used with GET requests"),
            ("prevValue=&ttl=x", PrevValueRequired, "\"prevValue\" cannot be empty"),
            ("noValueOnSuccess=yes", InvalidField, "invalid value for \"noValueOnSuccess\""),
            ("ttl=1.5", TtlNaN, "invalid value for \"ttl\""),
            ("ttl=-1", TtlNaN, "invalid value for \"ttl\""),
            ("prevExist=x", InvalidField, "invalid value for prevExist"),
            ("refresh=x", InvalidField, "invalid value for refresh"),
            ("refresh=1&value=a", RefreshValue, "A value was provided on a refresh"),
            ("refresh=1&value=", RefreshTtlRequired, "No TTL value set"),
        ] {
            assert_eq!(parse_query(Method::PUT, "/a", query), Err(invalid(error, cause)), "{query}");
        }
    }

    #[test]
    fn a_time_to_live_that_is_too_long_wraps_around() {
        assert_eq!(expiration(NOW, 0), 1_000_000_000);
        assert!(expiration(NOW, u64::MAX / 2) < 1_000_000_000);
    }
}
