//! Tests that `quoratectl undelete` brings everything back, or says that it has not.

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, ProcessOutput, quorate, run, serving, start};

const INCOMPLETE: Option<i32> = Some(7);

/// Runs `quoratectl` with the words of a line.
type Ask<'a> = &'a dyn Fn(&str) -> ProcessOutput;

/// The arguments of the command that is printed below `heading`.
fn offered(said: &ProcessOutput, heading: &str) -> String {
    let text = said.stdout.replace("\\\n", "");
    let command = text.lines().skip_while(|line| !line.starts_with(heading)).nth(1).expect(&text);
    command[command.find("undelete").unwrap()..].to_owned()
}

#[test]
fn objects_that_were_deleted_just_before_their_namespace_are_offered() {
    const MARK: &str = r#","deletionTimestamp":"now""#;
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let address = serving(&mut daemon);
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split_whitespace()));
    let put = |name: &str, more: &str| {
        printed(ask(&format!(r#"put /registry/{name} {{"metadata":{{"uid":"{name}"{more}}}}}"#)))
    };
    let delete = |name: &str| printed(ask(&format!("del /registry/{name}")));
    for name in ["namespaces/shop", "jobs/shop/a", "claims/shop/a"] {
        put(name, "");
    }
    put("pods/shop/a", r#","ownerReferences":[{"uid":"jobs/shop/a"}]"#);
    let before = printed(ask("get --prefix /"));
    put("jobs/shop2/a", "");
    delete("jobs/shop/a");
    delete("jobs/shop2/a");
    put("claims/shop/a", MARK);
    delete("pods/shop/a");
    put("namespaces/shop", MARK);
    delete("claims/shop/a");
    delete("namespaces/shop");

    let plan = ask("undelete --namespace shop --dry-run");
    assert_eq!(ask(&offered(&plan, "To carry out")).status.code(), INCOMPLETE);
    let part = ask("undelete --namespace shop --yes");
    assert!(part.status.code() == INCOMPLETE && part.stdout.contains("2 keys of other deletions"), "{}", part.stdout);
    let plan = ask(&format!("{} --dry-run", offered(&part, "To take all")));
    printed(ask(&offered(&plan, "To carry out")));
    assert_eq!(printed(ask("get --prefix /")), before);
    printed(ask("undelete --namespace shop --yes"));
}

#[test]
fn a_value_of_the_largest_size_returns_and_a_larger_one_stops_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let with_limit = |bytes: usize, work: fn(Ask<'_>)| {
        let mut daemon =
            Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg(format!("--max-request-bytes={bytes}")));
        let address = serving(&mut daemon);
        work(&|line| run(ctl(dir.path(), &address).args(line.split(' '))));
    };
    with_limit(1000, |ask| {
        assert!((950..990).rev().any(|bytes| ask(&format!("put /a {}", "x".repeat(bytes))).status.success()));
        printed(ask("put /b small"));
        let before = printed(ask("get --prefix /"));
        printed(ask("del --prefix /"));
        printed(ask("undelete --prefix / --yes"));
        assert_eq!(printed(ask("get --prefix /")), before);
        printed(ask("del --prefix /"));
    });
    with_limit(900, |ask| {
        let said = ask("undelete --prefix / --yes");
        assert!(!said.status.success() && said.stderr.contains("\"/a\""), "{}", said.stderr);
        assert_eq!(printed(ask("get --prefix /")), "/b\nsmall\n");
    });
}

#[test]
fn the_printed_command_keeps_the_warning_about_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let address = serving(&mut daemon);
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split_whitespace()));
    for line in ["put /a 1", "put /b 2", "del /a", "compaction 4", "del /b"] {
        printed(ask(line));
    }
    let said = ask(&offered(&ask("undelete --prefix / --dry-run"), "To carry out"));
    assert!(said.status.code() == INCOMPLETE && said.stdout.contains("may have begun"), "{}", said.stdout);
    assert_eq!(printed(ask("get --prefix /")), "/b\n2\n");
}
