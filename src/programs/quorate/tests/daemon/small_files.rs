//! Damages the small files beside the data of a stopped member.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::process::{Daemon, FREE_PORTS, PATIENCE, quorate, run, serving};

/// Serves until the member has seen its archive. Returns the id of its lineage.
fn serve(dir: &Path, flags: &[&str]) -> String {
    let archive = format!("--archive={}", dir.join("archive").display());
    let mut daemon = Daemon::start(quorate(dir).args(FREE_PORTS).arg(archive).args(flags));
    serving(&mut daemon);
    let names_lineage = |line: &Value| line["msg"] == "the identity of this member's data";
    let line = daemon.log.iter().rfind(|line| names_lineage(line)).cloned();
    let line = line.unwrap_or_else(|| daemon.wait_until("the lineage", names_lineage));
    let (began_at, note) = (Instant::now(), dir.join("data/member/quorate.archive"));
    while !fs::read_to_string(&note).is_ok_and(|text| text.starts_with('/') && text.ends_with("archive\n")) {
        assert!(began_at.elapsed() < PATIENCE, "the archive was not noted");
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(daemon.terminate());
    line["history"].as_str().unwrap().split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn check_names_each_damaged_file_and_the_next_start_replaces_it() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let check = || run(quorate(dir).args(["quorateutl", "check", "--data-dir", "data"]));
    serve(dir, &[]);
    serve(dir, &["--force-new-cluster"]);
    let lineage = serve(dir, &["--force-new-cluster"]);
    let mishaps: [fn(&Path); 3] = [
        |path| {
            let mut content = fs::read(path).unwrap();
            content[0] ^= 1;
            fs::write(path, content).unwrap();
        },
        |path| fs::write(path, "").unwrap(),
        |path| fs::remove_file(path).unwrap(),
    ];
    for name in ["quorate.mending", "quorate.history", "quorate.archive"] {
        for mishap in mishaps {
            assert!(check().status.success(), "before {name}: {}", check().stdout);
            mishap(&dir.join("data/member").join(name));
            let found = check();
            assert!(!found.status.success() && found.stdout.contains(name), "{name}: {}", found.stdout);
            assert_eq!(serve(dir, &["--force-new-cluster"]), lineage, "{name}");
        }
    }
}
