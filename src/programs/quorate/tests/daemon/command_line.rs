//! Tests runs of the program that end before a member starts: flags, variables, checks, and refused data directories.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use super::process::{ProcessOutput, quorate, run};

fn said(arguments: &[&str]) -> ProcessOutput {
    let dir = tempfile::tempdir().unwrap();
    let said = run(quorate(dir.path()).args(arguments));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{arguments:?} left something behind");
    said
}

#[test]
fn version_begins_with_etcds_four_lines() {
    for flag in ["--version", "-version", "--version=true"] {
        let said = said(&[flag]);
        assert_eq!((said.status.code(), said.stderr.as_str()), (Some(0), ""));
        let lines: Vec<&str> = said.stdout.lines().collect();
        assert_eq!(lines[0], "etcd Version: 3.7.1");
        assert!(lines[1].starts_with("Git SHA: "));
        assert!(lines[2].starts_with("Go Version: "));
        assert!(lines[3].starts_with("Go OS/Arch: linux/"));
        assert_eq!(lines[4], format!("Quorate Version: {}", env!("CARGO_PKG_VERSION")));
        assert_eq!(lines.len(), 5 + usize::from(quorate_runtime::bug::ARE_BUILT_IN));
    }
}

#[test]
fn a_build_with_seeded_bugs_says_so_and_is_not_installed() {
    let (dir, has_bugs) = (tempfile::tempdir().unwrap(), quorate_runtime::bug::ARE_BUILT_IN);
    assert_eq!(said(&["--version"]).stdout.contains("NOT A RELEASE"), has_bugs);
    let mut daemon = super::process::start(dir.path());
    daemon.wait_for("starting an etcd server");
    assert_eq!(daemon.log.iter().any(|line| line["msg"].as_str().unwrap().starts_with("NOT A RELEASE")), has_bugs);
    if has_bugs {
        let mut install = std::process::Command::new("../../../packaging/install.sh");
        let ended =
            install.arg(env!("CARGO_BIN_EXE_quorate")).env("DESTDIR", dir.path().join("root")).output().unwrap();
        assert!(
            !ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("has seeded bugs"),
            "{ended:?}"
        );
        assert!(!dir.path().join("root").exists());
    }
}

#[test]
fn a_pipe_without_a_reader_changes_no_exit_status() {
    let dir = tempfile::tempdir().unwrap();
    for line in [
        "quorate --version",
        "quorate --no-such-flag",
        "quoratectl no-such-command",
        "quorateutl archive verify --archive missing",
        "quorateutl snapshot restore missing.db",
    ] {
        let (name, words) = line.split_once(' ').unwrap();
        let mut program = quorate(dir.path());
        let usual = run(program.arg0(name).args(words.split(' '))).status;
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        assert_eq!(program.stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap(), usual, "{line}");
    }
}

#[test]
fn a_wrong_flag_prints_gos_error_and_the_usage_and_exits_with_2() {
    for (arguments, sentence) in [
        (["--discover", "x"].as_slice(), "flag provided but not defined: -discover"),
        (&["--name"], "flag needs an argument: -name"),
        (&["-pre-vote=xx"], "invalid boolean value \"xx\" for -pre-vote: parse error"),
        (&["--heartbeat-interval=-1"], "invalid value \"-1\" for flag -heartbeat-interval: parse error"),
        (&["--initial-cluster-state=bad"], "invalid value \"bad\" for flag -initial-cluster-state: invalid value"),
        (
            &["--listen-client-urls", "foo"],
            "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo",
        ),
        (&["---x"], "bad flag syntax: ---x"),
    ] {
        let said = said(arguments);
        assert_eq!((said.status.code(), said.stdout.as_str()), (Some(2), ""), "{arguments:?}");
        let (first, rest) = said.stderr.split_once('\n').unwrap();
        assert_eq!(first, sentence);
        assert!(rest.starts_with("Usage:\n"), "{rest}");
    }
}

#[test]
fn help_is_usage_on_stderr_and_flags_on_stdout() {
    for flag in ["-h", "--help"] {
        let said = said(&[flag]);
        assert_eq!(said.status.code(), Some(0));
        assert!(said.stderr.starts_with("Usage:\n"));
        assert!(said.stdout.contains("  --listen-client-urls 'http://localhost:2379'\n"));
    }
}

#[test]
fn a_leftover_word_is_logged_and_ends_with_status_1() {
    let said = said(&["--name=x", "extra"]);
    assert_eq!(said.status.code(), Some(1));
    let line = said.line("failed to verify flags");
    assert_eq!((&line["level"], &line["error"]), (&"warn".into(), &"\"extra\" is not a valid flag".into()));
}

#[test]
fn passwords_in_flags_and_variables_are_not_logged() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate(dir.path());
    command.args(["--discovery-user", "ann:secret", "--heartbeat-interval=0"]);
    let said = run(command.env("ETCD_DISCOVERY_PASSWORD", "secret").env("ETCD_ROOT_PASSWORD", "secret"));
    let log: String = said.log().iter().map(ToString::to_string).collect();
    assert!(!log.contains("secret") && log.matches("***").count() == 3, "{log}");
}

#[test]
fn a_flag_and_its_variable_with_different_values_are_a_conflict() {
    let dir = tempfile::tempdir().unwrap();
    let said = run(quorate(dir.path()).args(["--name", "x"]).env("ETCD_NAME", "y"));
    assert_eq!(said.status.code(), Some(1));
    let line = said.line(
        "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))",
    );
    assert_eq!((&line["level"], &line["environment-variable"]), (&"fatal".into(), &"ETCD_NAME".into()));
}

#[test]
fn variables_are_checked_and_unknown_ones_are_logged() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate(dir.path());
    command.env("ETCD_NAME", "n").env("ETCD_FOO", "bar").env("ETCD_DATA_DIR", "").env("ETCD_MAX_WALS", "many");
    let said = run(&mut command);
    assert_eq!(said.status.code(), Some(1));
    assert_eq!(said.line("recognized and used environment variable")["variable-name"], "ETCD_NAME");
    let unknown: Vec<_> =
        said.log().into_iter().filter(|line| line["msg"] == "unrecognized environment variable").collect();
    assert!(unknown.iter().any(|line| line["environment-variable"] == "ETCD_FOO=***"), "{unknown:?}");
    assert_eq!(said.line("failed to verify flags")["error"], "invalid value \"many\" for ETCD_MAX_WALS: parse error");
}

#[test]
fn an_ignored_protection_ends_the_start() {
    let dir = tempfile::tempdir().unwrap();
    // With a file as its data directory, a member that accepts the settings ends too.
    fs::write(dir.path().join("file"), "data-dir: file\n").unwrap();
    let beside = run(quorate(dir.path()).args(["--config-file=file", "--client-cert-auth"]));
    assert!(beside.stderr.contains("file: --client-cert-auth has no effect beside"), "{}", beside.stderr);
    let misspelt = run(quorate(dir.path()).arg("--data-dir=file").env("ETCD_ARCHIVE_RECIPIENT", "a"));
    assert!(misspelt.stderr.contains("ETCD_ARCHIVE_RECIPIENTS is not set"), "{}", misspelt.stderr);
}

#[test]
fn a_refused_start_shows_no_password_of_a_url_and_no_unknown_value() {
    let dir = tempfile::tempdir().unwrap();
    for said in [
        run(quorate(dir.path()).env("ETCD_S3_KEY", "sesame").env("ETCD_LISTEN_PEER_URLS", "ftp://a:sesame@b:1")),
        run(quorate(dir.path()).arg("--listen-peer-urls=ftp://a:sesame@b:1")),
        run(quorate(dir.path()).args(["leftover", "--s3-key=sesame", "--s3-key", "sesame"])),
    ] {
        assert!(!said.status.success() && !said.stderr.contains("sesame"), "{}", said.stderr);
    }
}

#[test]
fn checks_fail_with_etcds_sentence_and_status_1() {
    for (arguments, error) in [
        (
            ["--listen-client-urls=http://127.0.0.1:0"].as_slice(),
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--heartbeat-interval=500"],
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[500ms]",
        ),
        (&["--log-format=xml"], "unknown log format: xml, supported values json, console"),
    ] {
        let said = said(arguments);
        assert_eq!(said.status.code(), Some(1));
        assert_eq!(said.line("failed to verify flags")["error"], error);
    }
}

#[test]
fn a_certificate_that_cannot_be_read_is_named() {
    let said = said(&[
        "--listen-peer-urls=http://127.0.0.1:0",
        "--listen-client-urls=https://127.0.0.1:0",
        "--advertise-client-urls=https://127.0.0.1:2379",
        "--cert-file=missing.pem",
        "--key-file=missing.key",
    ]);
    assert_eq!(said.status.code(), Some(1));
    assert_eq!(said.line("cannot set up TLS")["error"], "open missing.pem: no such file or directory");
}

/// All files below `dir` with their contents.
fn contents(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => {
                files.push((path.display().to_string(), Vec::new()));
                files.extend(contents(&path));
            }
            false => files.push((path.display().to_string(), fs::read(&path).unwrap())),
        }
    }
    files.sort();
    files
}

#[test]
fn a_data_directory_of_etcd_is_refused_and_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("infra0.etcd");
    fs::create_dir_all(data.join("member/snap")).unwrap();
    fs::create_dir_all(data.join("member/wal")).unwrap();
    let mut database = vec![0; 16384];
    database[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
    fs::write(data.join("member/snap/db"), database).unwrap();
    fs::write(data.join("member/wal/0000000000000000-0000000000000000.wal"), [0; 64]).unwrap();
    let before = contents(dir.path());

    let said = run(quorate(dir.path()).args(["--name=infra0"]));
    assert_eq!(said.status.code(), Some(1));
    let line = said.line("cannot use the data directory");
    assert_eq!(line["level"], "fatal");
    let error = line["error"].as_str().unwrap();
    assert!(error.contains("infra0.etcd/member/snap/db: this data directory belongs to etcd"), "{error}");
    assert!(error.contains("quorateutl convert --data-dir infra0.etcd"), "{error}");
    assert_eq!(contents(dir.path()), before);
}
