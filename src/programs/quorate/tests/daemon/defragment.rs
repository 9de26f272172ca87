//! Tests the defragmentation at start (`--bootstrap-defrag-threshold-megabytes`), and right after a compaction.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::process::{Daemon, FREE_PORTS, quorate, send, serving};

const FLAG: &str = "--bootstrap-defrag-threshold-megabytes";

fn start(dir: &Path, threshold: u32) -> Daemon {
    Daemon::start(quorate(dir).args(FREE_PORTS).arg(format!("{FLAG}={threshold}")))
}

fn end(daemon: Daemon) -> Vec<Value> {
    daemon.terminate().1
}

fn file_bytes(dir: &Path) -> u64 {
    fs::metadata(dir.join("data/member/snap/quorate.redb")).unwrap().len()
}

#[test]
fn a_start_defragments_the_database_if_that_frees_enough() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path(), 1);
    let skipped = daemon.wait_for("Skipping defragmentation");
    let client = serving(&mut daemon);
    assert_eq!(skipped["bootstrap-defrag-threshold-bytes"], 1 << 20);
    assert_eq!(
        (&skipped["bootstrap-defrag-threshold"], &skipped["current-db-size"]),
        (&"1.0 MB".into(), &"16 kB".into())
    );
    assert_eq!(skipped["current-db-size-bytes"], skipped["current-db-size-in-use-bytes"]);
    // 300 kB that cannot be compressed, put sixteen times under the same key.
    let numbers =
        std::iter::successors(Some(1_u64), |last| Some(last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1)));
    let base64: String = numbers.take(400_000).map(|number| char::from(b'a' + ((number >> 40) % 26) as u8)).collect();
    let put = format!(r#"{{"key":"YQ==","value":"{base64}"}}"#);
    for _ in 0..16 {
        assert!(send(&client, "POST", "/v3/kv/put", &put).0.starts_with("HTTP/1.1 200"));
    }
    let (head, _) = send(&client, "POST", "/v3/kv/compaction", r#"{"revision":"17","physical":true}"#);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let log = end(daemon);
    let compacted = log.iter().find(|line| line["msg"] == "finished scheduled compaction").unwrap();
    assert_eq!((&compacted["compact-revision"], &compacted["number-of-keys-compacted"]), (&17.into(), &15.into()));
    let before = file_bytes(dir.path());
    assert!(before > 4 << 20, "{before}");

    for (threshold, told) in [(0, None), (1000, Some("Skipping defragmentation"))] {
        let mut daemon = start(dir.path(), threshold);
        serving(&mut daemon);
        let log = end(daemon);
        let lines = log.iter().filter_map(|line| line["msg"].as_str());
        let found: Vec<_> = lines.filter(|message| message.to_lowercase().contains("defrag")).collect();
        assert_eq!(found, Vec::from_iter(told), "{threshold}");
        assert!(file_bytes(dir.path()) > 4 << 20);
    }

    let mut daemon = start(dir.path(), 1);
    let begun = daemon.wait_for("defragmenting");
    let ended = daemon.wait_for("finished defragmenting directory");
    assert!(begun["current-db-size-bytes"].as_u64().unwrap() > 4 << 20, "{begun}");
    assert_eq!(ended["current-db-size-bytes"], ended["current-db-size-in-use-bytes"]);
    end(daemon);
    let after = file_bytes(dir.path());
    assert!(after < before / 2, "{before} bytes became {after}");
}

#[test]
fn a_defragmentation_right_after_a_compaction_frees_its_rows() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--compaction-batch-limit=1"));
    let client = serving(&mut daemon);
    let call = |path: &str, body: &str| assert!(send(&client, "POST", path, body).0.starts_with("HTTP/1.1 200"));
    let put = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "YWJj".repeat(10_000));
    (0..16).for_each(|_| call("/v3/kv/put", &put));
    call("/v3/kv/compaction", r#"{"revision":"17"}"#);
    call("/v3/maintenance/defragment", "{}");
    let ended = daemon.wait_for("finished defragmenting directory");
    assert!(ended["current-db-size-bytes"].as_u64().unwrap() < 60_000, "one value of 30 kB is left: {ended}");
}
