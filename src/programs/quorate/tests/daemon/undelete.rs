//! Tests that `quoratectl undelete` and `import` bring everything back, or say that they have not, and take nothing else.

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, ProcessOutput, quorate, run, serving, start_serving};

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
    let (_daemon, address) = start_serving(dir.path());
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
    let (_daemon, address) = start_serving(dir.path());
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split_whitespace()));
    for line in ["put /a 1", "put /b 2", "del /a", "compaction 4", "del /b"] {
        printed(ask(line));
    }
    let said = ask(&offered(&ask("undelete --prefix / --dry-run"), "To carry out"));
    assert!(said.status.code() == INCOMPLETE && said.stdout.contains("may have begun"), "{}", said.stdout);
    assert_eq!(printed(ask("get --prefix /")), "/b\n2\n");
}

/// Runs `work` with a new member that has these flags.
fn with_member(dir: &std::path::Path, flags: &[&str], work: impl FnOnce(Ask<'_>)) {
    let mut daemon = Daemon::start(quorate(dir).args(FREE_PORTS).args(flags));
    let address = serving(&mut daemon);
    work(&|line| run(ctl(dir, &address).args(line.split(' '))));
}

#[track_caller]
fn assert_refused(said: &ProcessOutput, words: &str) {
    let text = said.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!said.status.success() && text.contains("nothing was changed") && text.contains(words), "{text}");
}

fn granted(ask: Ask<'_>) -> String {
    printed(ask("lease grant 600")).split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn nothing_is_changed_for_keys_that_do_not_fit_into_the_quota() {
    let (dir, value) = (tempfile::tempdir().unwrap(), "x".repeat(100_000));
    with_member(dir.path(), &["--quota-backend-bytes=1000000"], |ask| {
        (0..6).for_each(|number| _ = printed(ask(&format!("put /a/{number} {value}"))));
        for line in ["export --prefix /a/ a.export", "del --prefix /a/", "put /a/present 1"] {
            printed(ask(line));
        }
        for line in ["import a.export --replace --yes", "import a.export --yes", "undelete --prefix /a/ --yes"] {
            assert_refused(&ask(line), "the quota of the cluster has room for");
        }
        assert_eq!(
            (printed(ask("get --prefix /a/")), printed(ask("alarm list"))),
            ("/a/present\n1\n".into(), String::new())
        );
    });
}

#[test]
fn no_tool_gives_a_lock_a_second_holder() {
    let dir = tempfile::tempdir().unwrap();
    with_member(dir.path(), &[], |ask| {
        printed(ask("put /a/leader nobody"));
        printed(ask("export --prefix /a/ a.export"));
        let (first, second) = (granted(ask), granted(ask));
        printed(ask(&format!("put /a/leader me --lease {first}")));
        assert_refused(&ask("import a.export --replace --yes"), "--take-leased");
        assert_eq!(ask("undelete /a/leader --rev 2 --overwrite --yes").status.code(), INCOMPLETE);
        assert_eq!(printed(ask("get /a/leader")), "/a/leader\nme\n");
        printed(ask("del /a/leader"));

        for lease in [&second, &first] {
            printed(ask(&format!("put /a/lock/{lease} - --lease {lease}")));
        }
        assert_refused(&ask("import a.export --replace --yes"), "clients hold 2 keys");
        printed(ask("import a.export --replace --take-leased --yes"));
        printed(ask("undelete --prefix /a/lock/ --yes"));
        let queue = printed(ask("get --prefix /a/lock/ --sort-by CREATE"));
        assert_eq!(queue, format!("/a/lock/{second}\n-\n/a/lock/{first}\n-\n"));
    });
}

#[test]
fn an_import_raises_the_revision_of_a_younger_cluster_and_keeps_its_history() {
    let dir = tempfile::tempdir().unwrap();
    with_member(dir.path(), &["--data-dir=old"], |ask| {
        (0..20).for_each(|number| _ = printed(ask(&format!("put /a/{} {number}", number % 2))));
        printed(ask("export --prefix /a/ a.export"));
    });
    with_member(dir.path(), &["--data-dir=new"], |ask| {
        printed(ask("put /b/key first"));
        printed(ask("put /b/key second"));
        assert!(printed(ask("import a.export --prefix /kept/ --keep-revision --yes")).contains("WARNING"));
        assert!(!ask("get /b/key --rev 5").status.success());
        assert!(printed(ask("import a.export --yes")).contains("Verified"));
        assert_eq!(printed(ask("get --prefix /a/ --rev 21")), "/a/0\n18\n");
        assert_eq!(printed(ask("get --prefix /a/")), "/a/0\n18\n/a/1\n19\n");
        assert_eq!(printed(ask("get /b/key --rev 2")), "/b/key\nfirst\n");
    });
}
