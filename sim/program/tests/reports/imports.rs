//! From logs to a scenario: `quorate-sim import`, and its judge `quorate-sim incidents`.

use super::*;

#[test]
fn an_import_fails_until_it_has_its_cure() {
    let directory = tempfile::tempdir().unwrap();
    let logs =
        format!("{}/../../src/tools/explain/tests/staged/quota-full_etcd-3.4.log.gz", env!("CARGO_MANIFEST_DIR"));
    std::fs::copy(logs, directory.path().join("a.log.gz")).unwrap();
    let (code, said) = program(directory.path(), "import a.log.gz --seeds 1 --save a.scenario");
    assert!(code == 0 && said.contains("keeps the budget: quota-backend-bytes="), "{said}");
    assert!(said.contains("This is the incident: the logs have 0 unplanned elections"), "{said}");
    let (code, said) = program(directory.path(), "scenario a.scenario");
    assert!(code == 1 && said.contains("with these settings it costs"), "{said}");
    let cured = read(directory.path(), "a.scenario").replace("#option:", "option:");
    std::fs::write(directory.path().join("a.scenario"), cured).unwrap();
    let (code, said) = program(directory.path(), "scenario a.scenario");
    assert_eq!(code, 0, "{said}");
}

/// Imports a file of the staged logs. Returns what `import` says, and the lines of the scenario without its comments.
fn import(directory: &Path, staged: &str) -> (String, String) {
    let logs = format!("{}/../../src/tools/explain/tests/staged/{staged}.log.gz", env!("CARGO_MANIFEST_DIR"));
    std::fs::copy(logs, directory.join("a.log.gz")).unwrap();
    let (code, said) = program(directory, "import a.log.gz --seeds 1 --save a.scenario");
    assert_eq!(code, 0, "{said}");
    (said, read(directory, "a.scenario").lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n"))
}

#[test]
fn an_import_kills_both_members_of_a_majority_that_stays_lost() {
    let directory = tempfile::tempdir().unwrap();
    let (said, file) = import(directory.path(), "lost-majority_etcd-3.6-for-good_m1_m2");
    assert!(file.contains("kill m1") && file.contains("kill m2") && !file.contains("isolate"), "{file}");
    assert!(said.contains("This is the incident") && said.contains("no setting to"), "{said}");
}

#[test]
fn an_import_without_an_outage_to_compare_is_not_judged() {
    let directory = tempfile::tempdir().unwrap();
    let (said, _) = import(directory.path(), "tls-failure_etcd-3.7_m3");
    assert!(said.contains("Not judged: ") && !said.contains("This is the incident"), "{said}");
    assert!(read(directory.path(), "a.scenario").contains("# Not judged: "));
}

#[test]
fn an_import_wipes_a_member_before_it_starts_it() {
    let directory = tempfile::tempdir().unwrap();
    let (said, file) = import(directory.path(), "wiped-member_etcd-3.4_m3");
    assert!(file.find("wipe m3").unwrap() < file.find("start m3").unwrap(), "{file}");
    assert!(said.contains("came up again: m3 could not take part"), "{said}");
}

/// Plays `timeline`, and imports the logs of its members. Returns the same as `import`.
fn import_played(directory: &Path, timeline: &str) -> (String, String) {
    let rest =
        format!("{timeline}\n").replace("START", "\nthen expect all serves within 60s\nafter 8s let L be the leader");
    let report = run(&Options { keep_logs: true, ..options_of(&format!("option: election-timeout 1000\n{rest}"), 1) });
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    std::fs::create_dir(directory.join("logs")).unwrap();
    for (name, text) in &report.logs.files {
        std::fs::write(directory.join(format!("logs/{name}.log")), text).unwrap();
    }
    let (code, said) = program(directory, "import logs --seeds 1 --save a.scenario");
    assert_eq!(code, 0, "{said}");
    (said, read(directory, "a.scenario"))
}

#[test]
fn a_later_pause_is_not_imported_in_place_of_a_black_hole() {
    let directory = tempfile::tempdir().unwrap();
    let timeline = "load: 2 register at 10 calls a second pods\nSTART\n\
                    then cut large packets L -> all but L\nthen cut large packets all but L -> L\nafter 26s heal\n\
                    then expect all serves within 60s\nafter 10s let P be the leader\nthen pause P\nafter 3s resume P\nafter 6s wait";
    let (said, file) = import_played(directory.path(), timeline);
    assert!(file.contains("cut large packets") && file.contains(" pause m"), "{file}");
    assert!(
        said.contains("Likely cause: connections that open") && !file.contains("#option:  election-timeout"),
        "{said}"
    );
}

#[test]
fn an_import_invents_no_cause() {
    let directory = tempfile::tempdir().unwrap();
    let (said, file) = import(directory.path(), "unknown_etcd-3.7-starved-followers");
    assert!(
        said.contains("Cause unknown") && said.contains("Not judged: ") && !said.contains("Likely cause"),
        "{said}"
    );
    assert!(!file.contains("slow disk") && !file.contains("pause m"), "{file}");
}

#[test]
fn drawn_incidents_are_explained_and_reproduced() {
    let directory = tempfile::tempdir().unwrap();
    let (code, said) = program(directory.path(), "incidents --from 1010 --seeds 12");
    assert!(code == 0 && said.contains("| all | 12 |") && !said.contains("WRONG"), "{said}");
}

#[test]
fn a_timeline_may_compact_after_a_write_without_a_response() {
    let directory = tempfile::tempdir().unwrap();
    let (_, said) = program(directory.path(), "incidents --from 501376 --seeds 1 --no-import");
    assert!(said.contains("| all | 1 |") && !said.contains("NOT JUDGED"), "{said}");
}
