//! Explains the logs of incidents that were staged on real programs, most by the interop group `incidents`.
//!
//! A file in staged/ has the logs of all members, as `tail -n +1` joins them. Its name is the cause, the program, and the
//! members that are to blame, with `_` between them.

use quorate_explain::Reader;

#[test]
fn each_staged_incident_gets_its_cause_and_its_members() {
    let files: Vec<_> = std::fs::read_dir("tests/staged").unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(files.len() >= 36, "there are only {}", files.len());
    for file in files {
        let name = file.file_name().unwrap().to_str().unwrap().trim_end_matches(".log.gz").to_owned();
        let [kind, _program, culprits @ ..] = &name.split('_').collect::<Vec<_>>()[..] else { panic!("{name}") };
        let mut reader = Reader::default();
        reader.read_paths(&[file], &mut |_, _| {}).unwrap();
        let logs = reader.explain(None).unwrap();
        let text = logs.text(false);
        let json: serde_json::Value = serde_json::from_str(&logs.json()).unwrap();
        assert_eq!(json["cause"]["kind"].as_str().unwrap_or("healthy"), *kind, "{name}\n{text}");
        if let Some(cause) = logs.cause().filter(|_| !culprits.is_empty()) {
            let blamed: Vec<_> = cause.members.iter().map(|&member| logs.members[member].name.as_str()).collect();
            assert_eq!(blamed, culprits, "{name}\n{text}");
        }
        assert!(logs.cause().is_none_or(|cause| !cause.proofs.is_empty()), "{name}\n{text}");
        assert!(text.lines().count() <= 66 && text.lines().all(|line| line.chars().count() <= 80), "{name}\n{text}");
        assert!(logs.page().timeline.lanes.iter().filter(|lane| !lane.bands.is_empty()).count() >= 3, "{name}");
    }
}
