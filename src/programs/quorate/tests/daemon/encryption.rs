//! Tests how the member and the tools take keys and files of `age`.

use std::fs;
use std::io::{self, Write as _};

use age::armor::{ArmoredWriter, Format};

use super::client::{ctl, printed};
use super::process::{FREE_PORTS, quorate, run, serving, start};

const IDENTITY: &str = include_str!("../../../../tools/quorateutl/fixtures/identity.txt");

fn pipe_with(text: &str) -> io::PipeReader {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(text.as_bytes()).unwrap();
    reader
}

#[test]
fn keys_may_come_from_a_pipe_and_a_snapshot_may_be_armored() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let public = IDENTITY.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    let save = ["snapshot", "save", "binary", "--recipients", "-"];
    printed(run(ctl(dir.path(), &serving(&mut daemon)).args(save).stdin(pipe_with(public))));
    let mut armored = ArmoredWriter::wrap_output(Vec::new(), Format::AsciiArmor).unwrap();
    armored.write_all(&fs::read(dir.path().join("binary")).unwrap()).unwrap();
    fs::write(dir.path().join("armored"), armored.finish().unwrap()).unwrap();
    for line in ["status binary --identity -", "status armored --identity -", "restore armored --identity /dev/stdin"] {
        printed(run(quorate(dir.path())
            .args(["quorateutl", "snapshot"])
            .args(line.split(' '))
            .stdin(pipe_with(IDENTITY))));
    }
}

#[test]
fn files_of_keys_are_read_as_editors_and_shells_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let (address, public) =
        (serving(&mut daemon), IDENTITY.split_whitespace().find(|it| it.starts_with("age1")).unwrap());
    let forms: [fn(String) -> Vec<u8>; 3] = [
        String::into_bytes,
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for form in forms {
        for (file, text) in [("public", public), ("private", IDENTITY)] {
            fs::write(dir.path().join(file), form(format!("\u{feff}{text}\n\n").replace('\n', " \r\n"))).unwrap();
        }
        printed(run(ctl(dir.path(), &address).args(["snapshot", "save", "saved", "--recipients", "public"])));
        printed(run(quorate(dir.path()).args(["quorateutl", "snapshot", "status", "saved", "--identity", "private"])));
    }
}

#[test]
fn empty_recipients_do_not_mean_plain_text() {
    let dir = tempfile::tempdir().unwrap();
    // With a file as its data directory, a member that accepts the settings ends too.
    fs::write(dir.path().join("data"), "").unwrap();
    for (file, value) in [("empty", "''"), ("null", "")] {
        fs::write(dir.path().join(file), format!("data-dir: data\narchive: a\narchive-recipients: {value}\n")).unwrap();
    }
    for flag in ["--archive-recipients=", "--config-file=empty", "--config-file=null"] {
        let said = run(quorate(dir.path()).args(FREE_PORTS).args(["--archive=a", flag]));
        assert!(!said.status.success() && said.stderr.contains("--archive-recipients is empty"), "{}", said.stderr);
    }
}
