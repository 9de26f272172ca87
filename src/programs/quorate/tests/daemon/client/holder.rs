//! Tests that `lock` and `elect` have one holder at a time, and end no holder without need.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::{ctl, printed};
use crate::process::{Daemon, PATIENCE, run, serving, start};

/// Starts a grandchild that ignores SIGTERM and has a session of its own, and writes its id to the file `pid`.
const STUBBORN: &str = r#"(setsid sh -c 'trap "" TERM; echo $$ >new; mv new pid; exec sleep 90' &); sleep 90"#;

/// Succeeds only if that grandchild is gone.
const IS_GONE: &str = "! kill -0 $(cat pid) 2>/dev/null";

/// A member with its directory.
struct Site {
    daemon: Daemon,
    address: String,
    dir: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = start(dir.path());
        Self { address: serving(&mut daemon), daemon, dir }
    }

    /// `quoratectl` with the words of `line`, and with `script` as its program unless that is empty.
    fn command(&self, endpoints: &str, line: &str, script: &str) -> Command {
        let mut command = ctl(self.dir.path(), endpoints);
        command.args(line.split(' ')).process_group(0);
        if !script.is_empty() {
            command.args(["--", "sh", "-c", script]);
        }
        command
    }

    fn ask(&self, line: &str, script: &str) -> String {
        printed(run(&mut self.command(&self.address, line, script)))
    }

    /// Starts a holder, and waits until `script` has written the file `pid`, or until the key is printed.
    fn holder(&self, endpoints: &str, line: &str, script: &str) -> Child {
        let pid = self.dir.path().join("pid");
        let _ = fs::remove_file(&pid);
        let mut holder = self.command(endpoints, line, script).spawn().unwrap();
        match script {
            "" => holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap(),
            _ => until(|| pid.exists()),
        }
        holder
    }

    fn is_gone(&self) -> bool {
        Command::new("sh").args(["-c", IS_GONE]).current_dir(&self.dir).status().unwrap().success()
    }
}

fn until(mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < PATIENCE);
        thread::sleep(Duration::from_millis(10));
    }
}

fn signal(name: &str, target: impl ToString) {
    assert!(Command::new("kill").args([name, "--", &target.to_string()]).status().unwrap().success());
}

/// Waits for the end of a holder, which must fail with `words`.
fn fails(mut holder: Child, words: &str) {
    until(|| holder.try_wait().unwrap().is_some());
    let output = holder.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(words) && !said.contains("panicked"), "{said}");
}

/// Listens for connections, and passes their bytes to and from `address`. The bytes are lost once the flag is set.
fn relay(address: &str) -> (String, Arc<AtomicBool>) {
    let (listener, is_cut) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicBool::new(false)));
    let (own, address, flag) = (listener.local_addr().unwrap().to_string(), address.to_owned(), is_cut.clone());
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let far = TcpStream::connect(&address).unwrap();
            for (mut from, mut to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
                let (is_cut, mut bytes) = (flag.clone(), [0; 4096]);
                thread::spawn(move || {
                    while let Ok(count @ 1..) = from.read(&mut bytes) {
                        if !is_cut.load(Ordering::Relaxed) && to.write_all(&bytes[..count]).is_err() {
                            break;
                        }
                    }
                });
            }
        }
    });
    (own, is_cut)
}

#[test]
fn a_holder_that_is_cut_off_ends_before_the_next_one_begins() {
    let site = Site::new();
    let (endpoint, is_cut) = relay(&site.address);
    let with_program = site.holder(&endpoint, "lock a --ttl=4", STUBBORN);
    let without = site.holder(&endpoint, "lock b --ttl=4", "");
    let lease = site.ask("lease grant 4", "");
    let keeper = site.holder(&endpoint, &format!("lease keep-alive {}", lease.split(' ').nth(1).unwrap()), "");
    is_cut.store(true, Ordering::Relaxed);
    let next = site.command(&site.address, "lock b", &format!("grep -q zombie /proc/{}/status", without.id())).spawn();
    site.ask("lock a", IS_GONE);
    assert!(next.unwrap().wait().unwrap().success());
    fails(with_program, "could not be renewed in time, so the program was stopped");
    fails(without, "could not be renewed in time");
    fails(keeper, "may have expired");
}

#[test]
fn the_program_ends_in_time_if_quoratectl_is_killed_or_suspended() {
    let site = Site::new();
    for (name, sign) in [("-KILL", ""), ("-KILL", "-"), ("-STOP", "-")] {
        let holder = site.holder(&site.address, "lock a --ttl=3", STUBBORN);
        signal(name, format!("{sign}{}", holder.id()));
        site.ask("lock a", IS_GONE);
        signal("-CONT", holder.id());
        fails(holder, if name == "-STOP" { "session expired" } else { "" });
    }
}

#[test]
fn no_process_of_the_program_outlives_its_guard_or_a_signal() {
    let site = Site::new();
    let holder = site.holder(&site.address, "lock a", &format!("echo $PPID >guard; {STUBBORN}"));
    signal("-KILL", fs::read_to_string(site.dir.path().join("guard")).unwrap().trim());
    fails(holder, "the guard process has died");

    let slow = r#"sh -c 'trap "sleep 1; exit" TERM; echo $$ >new; mv new pid; while :; do sleep 0.1; done'; true"#;
    let holder = site.holder(&site.address, "elect a me", slow);
    signal("-TERM", holder.id());
    site.ask("elect a next", IS_GONE);
    fails(holder, "signal: terminated");
}

#[test]
fn a_revoked_lease_or_a_deleted_key_ends_the_holder_at_once() {
    let site = Site::new();
    for (line, script) in ["lock a --ttl=600", "elect a me"].into_iter().flat_map(|line| [(line, ""), (line, STUBBORN)])
    {
        for revokes in [false, true] {
            let (holder, began) = (site.holder(&site.address, line, script), Instant::now());
            let key = site.ask("get --prefix a/ --keys-only", "");
            site.ask(
                &if revokes { format!("lease revoke {}", key[2..].trim()) } else { format!("del {}", key.trim()) },
                "",
            );
            fails(holder, "its lease or its key is gone");
            assert!(began.elapsed() < Duration::from_secs(10) && (script.is_empty() || site.is_gone()), "{line}");
        }
    }
}

#[test]
fn a_pause_or_a_silent_endpoint_ends_no_holder() {
    const WAITS: &str = "touch pid; until [ -e done ]; do sleep 0.1; done";
    let site = Site::new();
    let ((first, is_cut), (second, is_shut)) = (relay(&site.address), relay(&site.address));
    is_shut.store(true, Ordering::Relaxed);
    let holder = site.holder(&format!("{first},{second}"), "lock a", WAITS);
    site.daemon.signal("-STOP");
    thread::sleep(Duration::from_secs(3));
    is_shut.store(false, Ordering::Relaxed);
    is_cut.store(true, Ordering::Relaxed);
    site.daemon.signal("-CONT");
    thread::sleep(Duration::from_secs(8));
    fs::write(site.dir.path().join("done"), "").unwrap();
    let output = holder.wait_with_output().unwrap();
    site.daemon.signal("-TERM");
    assert!(output.status.success(), "{output:?}\n{:?}", site.daemon.wait());
}

#[test]
fn the_program_keeps_its_terminal_and_may_leave_a_daemon() {
    let site = Site::new();
    let script = "read line </dev/tty; echo got $line; nohup sleep 90 >/dev/null 2>&1 & echo $! >pid; sleep 1";
    let program = Path::new(env!("CARGO_BIN_EXE_quorate")).display();
    let line = format!("'{program}' quoratectl --endpoints {} lock a -- sh -c '{script}'", site.address);
    let mut command = Command::new("script");
    command.args(["-qec", &line, "/dev/null"]).current_dir(&site.dir).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = command.spawn().unwrap();
    let mut keyboard = terminal.stdin.take().unwrap();
    keyboard.write_all(b"it\n").unwrap();
    let output = terminal.wait_with_output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("got it"), "{output:?}");
    assert!(!site.is_gone());
    signal("-KILL", fs::read_to_string(site.dir.path().join("pid")).unwrap().trim());
}

/// A script that traps a signal ends like this, while its children still do the work.
#[test]
fn a_program_that_fails_leaves_no_process() {
    let site = Site::new();
    let status = run(&mut site.command(&site.address, "lock a", "sleep 90 & echo $! >pid; exit 143")).status;
    assert_eq!(status.code(), Some(143));
    assert!(site.is_gone());
}
