//! Explains the logs that are named, without the rest of `quorateutl`. It builds in seconds, for work on this crate.

use std::path::PathBuf;

fn main() -> Result<(), quorate_explain::Error> {
    let (flags, paths): (Vec<String>, Vec<String>) = std::env::args().skip(1).partition(|word| word.starts_with("--"));
    let has = |flag: &str| flags.iter().any(|given| given == flag);
    let mut reader = quorate_explain::Reader::default();
    reader.read_paths(&Vec::from_iter(paths.iter().map(PathBuf::from)), &mut |_, _| {})?;
    let logs = reader.explain(None)?;
    print!("{}", if has("--json") { logs.json() } else { logs.text(has("--all")) });
    Ok(())
}
