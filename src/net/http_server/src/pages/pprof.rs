//! `/debug/pprof/`: profiles of the process's CPU time and memory, for `go tool pprof` and compatible tools.
//!
//! Paths, headers and errors are those of Go's `net/http/pprof`, which etcd uses. The program that embeds the API takes
//! the profiles ([`Profiler`]); without a profiler these paths do not exist. Profiles of goroutines and of Go's
//! scheduler are refused, because this is not a Go program.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_DISPOSITION, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{Method, Response, StatusCode, Uri};
use http_body::Body;
use quorate_runtime::{Rt, select, spawn};

use crate::pages::{query, response, whole_body};
use crate::process::{Process, Profiler};

/// All profiles are below this path.
pub const PREFIX: &str = "/debug/pprof/";

const PROFILE: &str = "application/octet-stream";
/// Tells Go's tool that the body is an error message.
const GO_PPROF: HeaderName = HeaderName::from_static("x-go-pprof");

/// How long CPU time is sampled if the request does not say.
const SECONDS_DEFAULT: u64 = 30;
/// The longest time for which CPU time is sampled.
const SECONDS_MAX: u64 = 60 * 60;
/// The largest request for function names. It has room for some 50,000 addresses.
const ADDRESSES_BYTES_MAX: usize = 1 << 20;

const INDEX: &str = "<!DOCTYPE html>\n<html><head><title>/debug/pprof/</title></head><body>\n\
    <p>Profiles of this process, for <code>go tool pprof</code>:</p>\n<ul>\n\
    <li><a href=\"profile?seconds=30\">profile</a>: CPU time, sampled for so many seconds</li>\n\
    <li><a href=\"heap\">heap</a>: memory in use, by the function that has allocated it since the start</li>\n\
    <li><a href=\"cmdline\">cmdline</a>: the command line</li>\n\
    <li>symbol: the functions at addresses</li>\n</ul>\n</body></html>\n";

/// Responds to a request whose path begins with [`PREFIX`]. A CPU profile ends early when `stopping` completes.
pub async fn handle<B>(
    rt: &Rt,
    process: &Process,
    stopping: impl Future<Output = ()>,
    parts: &Parts,
    body: B,
) -> Response<Bytes>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let Some(profiler) = process.profiler.clone() else {
        return refuse(StatusCode::NOT_FOUND, "404 page not found");
    };
    let mut response = match parts.uri.path().strip_prefix(PREFIX).unwrap_or_default() {
        "" => response::respond(StatusCode::OK, response::HTML, Bytes::from_static(INDEX.as_bytes())),
        "cmdline" => response::respond(StatusCode::OK, response::TEXT, process.command_line.join("\0").into()),
        "symbol" => functions(rt, profiler, parts, body).await,
        "profile" => profile("profile", cpu(rt, profiler, stopping, duration(&parts.uri)).await),
        "heap" if is_for_eyes(&parts.uri) => {
            refuse(StatusCode::BAD_REQUEST, "the heap profile has no text form (debug=1)")
        }
        "heap" => profile("heap", on_thread(rt, move || profiler.heap()).await),
        name => refuse(StatusCode::NOT_FOUND, &format!("Unknown profile {name}; {PREFIX} lists the profiles")),
    };
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn profile(name: &'static str, taken: Result<Vec<u8>, String>) -> Response<Bytes> {
    let taken = match taken {
        Ok(taken) => taken,
        Err(why) => return refuse(StatusCode::INTERNAL_SERVER_ERROR, &why),
    };
    let mut response = response::respond(StatusCode::OK, PROFILE, taken.into());
    if let Ok(file) = HeaderValue::try_from(format!("attachment; filename=\"{name}\"")) {
        response.headers_mut().insert(CONTENT_DISPOSITION, file);
    }
    response
}

fn refuse(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = response::error(status, text);
    response.headers_mut().insert(GO_PPROF, HeaderValue::from_static("1"));
    response
}

/// How long to sample. A value that is not a positive number counts as missing.
fn duration(uri: &Uri) -> Duration {
    let seconds =
        query::values(uri, "seconds").next().and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
    Duration::from_secs(seconds.unwrap_or(SECONDS_DEFAULT).min(SECONDS_MAX))
}

/// True if the request asks for a profile as readable text (`debug=1`), which Go offers.
fn is_for_eyes(uri: &Uri) -> bool {
    query::values(uri, "debug").next().is_some_and(|debug| debug != "0")
}

/// Samples CPU time. Ends early if the server stops. If the client leaves, the profile is dropped.
async fn cpu(
    rt: &Rt,
    profiler: Arc<dyn Profiler>,
    stopping: impl Future<Output = ()>,
    duration: Duration,
) -> Result<Vec<u8>, String> {
    let samples = on_thread(rt, move || profiler.start_cpu()).await;
    let samples = samples.map_err(|why| format!("Could not enable CPU profiling: {why}"))?;
    select! {
        biased;
        () = stopping => {}
        () = rt.sleep(duration) => {}
    }
    on_thread(rt, move || samples.finish()).await
}

/// Responds to `symbol`: one line with the function's name for each given address that lies in a function.
/// `go tool pprof` sends the addresses in a POST; they may also be the query of a GET, for `curl`.
async fn functions<B>(rt: &Rt, profiler: Arc<dyn Profiler>, parts: &Parts, body: B) -> Response<Bytes>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let asked = if parts.method == Method::POST {
        match whole_body::read(body, ADDRESSES_BYTES_MAX).await {
            Ok(addresses) => addresses,
            Err(error) => return refuse(StatusCode::BAD_REQUEST, &format!("cannot read the addresses: {error}")),
        }
    } else {
        Bytes::copy_from_slice(parts.uri.query().unwrap_or_default().as_bytes())
    };
    let names = move || {
        let mut lines = "num_symbols: 1\n".to_owned();
        for address in addresses(&String::from_utf8_lossy(&asked)) {
            if let Some(name) = profiler.function(address) {
                lines.push_str(&format!("{address:#x} {name}\n"));
            }
        }
        Ok(lines)
    };
    match on_thread(rt, names).await {
        Ok(lines) => response::respond(StatusCode::OK, response::TEXT, lines.into()),
        Err(why) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &why),
    }
}

/// Reads numbers that are separated by `+`. They are decimal, or hexadecimal after `0x`.
fn addresses(text: &str) -> impl Iterator<Item = usize> + '_ {
    text.split('+').map(str::trim).filter_map(|word| match word.strip_prefix("0x") {
        Some(digits) => usize::from_str_radix(digits, 16).ok(),
        None => word.parse().ok(),
    })
}

/// Runs `job`, which may take long, on a thread for background work.
async fn on_thread<T: Send + 'static>(
    rt: &Rt,
    job: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let worker = rt.background_worker("pprof");
    spawn::run_on(&*worker, job).await.unwrap_or_else(|_| Err("the process is stopping".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_of_a_profile_follows_gos_rules() {
        for (query, seconds) in [
            ("", 30),
            ("?seconds=7", 7),
            ("?seconds=0", 30),
            ("?seconds=-3", 30),
            ("?seconds=x", 30),
            ("?seconds=86400", 3600),
        ] {
            let uri = format!("{PREFIX}profile{query}").parse().unwrap();
            assert_eq!(duration(&uri), Duration::from_secs(seconds), "{query}");
        }
    }

    #[test]
    fn addresses_are_decimal_or_hexadecimal() {
        assert_eq!(addresses("0x1f+16+nonsense++0xzz+ 0xA\n").collect::<Vec<_>>(), [31, 16, 10]);
        assert_eq!(addresses("").count(), 0);
    }

    #[test]
    fn profiles_and_errors_have_the_headers_of_gos_pprof() {
        let refused = profile("heap", Err("no".to_owned()));
        assert_eq!((refused.status().as_u16(), refused.headers()[GO_PPROF].as_bytes()), (500, &b"1"[..]));
        let taken = profile("heap", Ok(vec![1]));
        assert_eq!(taken.headers()[CONTENT_DISPOSITION], "attachment; filename=\"heap\"");
        assert_eq!(taken.headers()[http::header::CONTENT_TYPE], PROFILE);
    }
}
