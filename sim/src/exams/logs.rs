//! The exam `logs`: the log is quiet while all is well, tells of each slow request and each failed login, and shows no
//! value and no password.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::json;

use super::Log;
use super::bench::Bench;
use super::verdict::{Verdict, demand, same};
use super::wire::{Door, base64};

/// Longer than the 300 ms from which a call counts as slow.
const SLOW_SYNC_NS: u64 = 400_000_000;

fn lines_with(log: Log<'_>, words: &[&str]) -> usize {
    log().into_iter().filter(|line| words.iter().all(|word| line.contains(word))).count()
}

/// Fails unless `count` lines contain all of `words`.
pub fn has(log: Log<'_>, count: usize, words: &[&str]) -> Verdict {
    same(&format!("the number of lines with {words:?}"), lines_with(log, words), count)
}

/// Fails unless a line contains all of `words`.
pub fn has_some(log: Log<'_>, words: &[&str]) -> Verdict {
    demand(lines_with(log, words) > 0, &format!("no line of the log has {words:?}"))
}

pub async fn sit(mut bench: Bench, log: Log<'_>) -> Verdict {
    bench.found().await?;
    let examiner = bench.examiner(0).through(Door::draw(&mut bench.dice));
    let (key, put) = (json!({"key": base64("k")}), json!({"key": base64("k"), "value": base64("secret")}));
    examiner.ask(Method::Put, &put).await?;
    examiner.ask(Method::Range, &key).await?;
    has(log, 1, &["set initial cluster version"])?;
    for noise in ["request stats", "trace_id", "took too long", " ERROR "] {
        has(log, 0, &[noise])?;
    }

    let disk = Arc::clone(bench.disk(0));
    disk.tune(|knobs| knobs.sync.base_ns = SLOW_SYNC_NS);
    let compare = json!({"key": base64("k"), "result": "GREATER", "version": 7});
    let failure = json!([{"request_put": put}, {"request_range": {"key": base64("k"), "keys_only": true}}]);
    // Each request, with words from its statistics and from its trace.
    for (method, request, counts, content, trace) in [
        (
            Method::Put,
            put.clone(),
            "request count=1 request size=11 response count=0",
            "value_size:6",
            "{key:k; req_size:11; response_revision:3; }",
        ),
        (
            Method::Txn,
            json!({"compare": [compare], "failure": failure}),
            "request count=2 request size=20 response count=0",
            r#"compare:<result:GREATER key:\"k\" version:7> failure:<request_put:<key:\"k\" value_size:6>>"#,
            "{read_only:false; number_of_response:2; response_revision:4; }",
        ),
        (
            Method::DeleteRange,
            key,
            "request count=0 request size=3 response count=1",
            r#"key:\"k\""#,
            "{key:k; range_end:; response_revision:5; }",
        ),
        (
            Method::Compact,
            json!({"revision": 2}),
            "request count=-1 request size=-1 response count=-1",
            r#"request content="""#,
            "{revision:2; response_revision:5; }",
        ),
    ] {
        examiner.ask(method, &request).await?;
        has(log, 1, &["WARN request stats", method.path(), "remote=\"10.0.1.40:", counts, content])?;
        has(log, 1, &["INFO trace", trace, "process raft request", "step_count=1"])?;
    }
    let hasty = examiner.through(Door::Grpc).with("grpc-timeout", "350m");
    hasty.refuses(Method::Put, &put, Error::ContextDeadlineExceeded).await?;
    has(log, 2, &["WARN request stats", Method::Put.path()])?;
    examiner.metrics().await?.is(r#"etcd_server_request_duration_seconds_count{success="false",type="Put"}"#, 1)?;
    disk.tune(|knobs| knobs.sync.base_ns = 0);

    examiner.ask(Method::UserAdd, &json!({"name": "root", "password": "secret"})).await?;
    examiner.ask(Method::UserGrantRole, &json!({"user": "root", "role": "root"})).await?;
    let login = json!({"name": "root", "password": "secret too"});
    examiner.refuses(Method::Authenticate, &login, Error::AuthNotEnabled).await?;
    examiner.ask(Method::AuthEnable, &json!({})).await?;
    examiner.refuses(Method::Authenticate, &login, Error::AuthFailed).await?;
    has(log, 1, &["invalid authentication was requested", "root"])?;
    // The clients that follow an exam do not log in.
    let root = json!({"name": "root", "password": "secret"});
    let pb::AuthenticateResponse { token, .. } = examiner.call(Method::Authenticate, &root).await?;
    bench.examiner(0).with("token", &token).ask(Method::AuthDisable, &json!({})).await?;
    has(log, 0, &["secret"])
}
