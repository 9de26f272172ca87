//! Tests that `member keep`, `auth apply` and `reclaim --erase` do no harm, and claim only what holds.

use std::fs;

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, quorate, run, serving, start};

#[test]
fn commas_separate_the_members_to_keep() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let said = printed(run(ctl(dir.path(), &serving(&mut daemon)).args(["member", "keep", "n1,n2"])));
    assert!(said.contains("only these members: \"n1\""), "{said}");
}

#[test]
fn auth_apply_names_other_roles_and_never_locks_root_out() {
    let dir = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut root = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    root.distinguished_name.push(rcgen::DnType::CommonName, "root");
    fs::write(dir.path().join("crt"), root.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(dir.path().join("key"), key.serialize_pem()).unwrap();
    for logs_in in [false, true] {
        let flags = format!(
            "--listen-client-urls=https://127.0.0.1:0 --cert-file=crt --key-file=key --trusted-ca-file=crt \
             --bcrypt-cost=4 --client-cert-auth={logs_in} --data-dir={logs_in}"
        );
        let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags.split(' ')));
        let url =
            format!("https://{}", daemon.wait_for("serving client traffic securely")["address"].as_str().unwrap());
        let ask = |line: &str| {
            run(ctl(dir.path(), &url).args(["--cacert=crt", "--cert=crt", "--key=key"]).args(line.split(' ')))
        };
        for line in ["role add wide", "user add ann --no-password", "user grant-role ann wide"] {
            printed(ask(line));
        }
        for line in ["auth apply ann:read:/a", "auth apply"] {
            let said = ask(line);
            assert_eq!(said.status.success(), logs_in, "{}", said.stderr);
            assert!(said.stderr.contains(r#"user "ann" keeps the role "wide""#), "{}", said.stderr);
            assert!(printed(ask("auth status")).contains(&format!("Status: {logs_in}")));
            assert_eq!(printed(ask("user list")), "ann\nroot\n");
        }
    }
}

#[test]
fn a_member_with_copies_of_its_files_has_not_erased() {
    let dir = tempfile::tempdir().unwrap();
    let flags =
        ["--listen-client-urls=unix://n1:0", "--advertise-client-urls=unix://n1:0", "--wal-dir=data/member.wal"];
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
    serving(&mut daemon);
    let erase = || run(ctl(dir.path(), "unix://n1:0").args(["reclaim", "--erase", "--yes"]));
    let copies = ["data/member.etcd", "data/member/snap/snap.etcd", "data/member.wal/log.etcd"];
    for copy in copies {
        fs::create_dir(dir.path().join(copy)).unwrap();
    }
    let said = erase();
    assert!(!said.status.success() && !said.stdout.contains("has erased"), "{}", said.stdout);
    for copy in copies {
        assert!(said.stdout.contains(copy), "{}", said.stdout);
        fs::remove_dir(dir.path().join(copy)).unwrap();
    }
    assert!(printed(erase()).contains("has erased"));
    assert_eq!(daemon.terminate().1.iter().filter(|line| line["msg"] == "starting defragment").count(), 2);
}
