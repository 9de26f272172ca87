//! Tests that credentials of the desired state end when they are withdrawn, and that a mistake locks nobody out.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, PATIENCE, quorate, run, serving};

const FLAGS: [&str; 3] = ["--auto-join", "--desired-state-file=state.json", "--bcrypt-cost=4"];

fn desire(dir: &Path, users: &str) {
    fs::write(dir.join("new"), format!(r#"{{"members": ["n1"], "passwordDir": "pw", "users": {{{users}}}}}"#)).unwrap();
    fs::rename(dir.join("new"), dir.join("state.json")).unwrap();
}

#[test]
fn a_password_ends_with_its_file_and_a_user_with_its_entry() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::create_dir(dir.join("pw")).unwrap();
    ["root", "ann", "bob", "cy"].iter().for_each(|name| fs::write(dir.join("pw").join(name), "secret\n").unwrap());
    desire(dir, r#""ann": {"/": "read"}, "bob": {"/": "read"}, "cy": {"/": "read"}"#);
    let mut daemon = Daemon::start(quorate(dir).args(FREE_PORTS).args(FLAGS));
    let address = serving(&mut daemon);
    let ask =
        |user: &str, line: &str| run(ctl(dir, &address).arg(format!("--user={user}:secret")).args(line.split(' ')));
    let until_login_is = |user: &str, works: bool| {
        let start = Instant::now();
        while ask(user, "member list").status.success() != works {
            assert!(start.elapsed() < PATIENCE, "the login of {user} does not change");
            std::thread::sleep(Duration::from_millis(200));
        }
    };
    printed(ask("ann", "get /a"));
    printed(ask("root", "user grant-role cy root"));

    fs::remove_file(dir.join("pw/ann")).unwrap();
    until_login_is("ann", false);
    desire(dir, r#""ann": {"/": "read"}"#);
    until_login_is("cy", false);
    assert_eq!(printed(ask("root", "user list")), "ann\ncy\nroot\n");
    fs::write(dir.join("pw/ann"), "secret").unwrap();
    until_login_is("ann", true);

    fs::rename(dir.join("pw"), dir.join("unmounted")).unwrap();
    daemon.wait_for("cannot read the desired state; the last one stays");
    printed(ask("ann", "get /a"));
}

#[test]
fn authentication_is_not_enabled_unless_root_can_log_in() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let refusal = || run(quorate(dir).args(FREE_PORTS).args(FLAGS)).stderr;
    desire(dir, "");
    assert!(refusal().contains("passwordDir pw: "));
    fs::create_dir(dir.join("pw")).unwrap();
    assert!(refusal().contains("put its password into pw/root"));

    fs::write(dir.join("state.json"), r#"{"members": ["n1"], "users": {}}"#).unwrap();
    Daemon::start(quorate(dir).args(FREE_PORTS).args(FLAGS)).wait_until("the reason", |line| {
        assert_ne!(line["msg"], "enabled authentication");
        line["reason"].as_str().is_some_and(|reason| reason.starts_with("root could not log in"))
    });
}
