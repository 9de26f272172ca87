//! Prints the entries of a write-ahead log, one JSON object per line: index, term, type (0 normal, 1 configuration
//! change), and data in hex. It only reads the log, and fails if the log is damaged. The interop group `wal` runs it.
//!
//! `wal_dump DIR`, where DIR holds the `.wal` files.

use std::error::Error;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use quorate_raft::wal;
use quorate_runtime::Rt;
use quorate_runtime_tokio::TokioRuntime;

fn main() -> ExitCode {
    let Some(dir) = std::env::args().nth(1) else {
        eprintln!("usage: wal_dump DIR");
        return ExitCode::from(2);
    };
    match TokioRuntime::run(1, |rt| async move { dump(&rt, Path::new(&dir)) }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn dump(rt: &Rt, dir: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let log = wal::read_all(rt, dir)?;
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for entry in &log.entries {
        let mut data_hex = String::new();
        for byte in entry.data() {
            write!(data_hex, "{byte:02x}").expect("writing into a string");
        }
        let line = serde_json::json!({
            "index": entry.index(), "term": entry.term(), "type": entry.r#type() as i32, "data_hex": data_hex,
        });
        writeln!(out, "{line}")?;
    }
    out.flush()?;
    Ok(())
}
