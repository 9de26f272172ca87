//! Makes a copy of the workspace with probes, and builds its simulator.
//!
//! A few mutants do not compile, such as an assignment that is left out after a move. Their function then gets fewer of
//! them, and the file `refused` remembers that for the next build.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use crate::plant::{Planted, Probe, plant};
use crate::probe::PROBES_MAX;

/// The crates that get probes.
pub const CRATES: [&str; 10] =
    ["archive", "store", "raft", "member", "steward", "serve", "api", "undelete", "server", "utl"];

/// What a build reads.
const COPIED: [&str; 6] = ["Cargo.toml", "Cargo.lock", ".cargo", "src", "sim", "fuzz"];

/// A simulator with probes.
pub struct Probed {
    pub program: PathBuf,
    pub probes: Vec<Probe>,
}

/// Builds in `dir`, from the workspace in the working directory. `selection` are cargo's options for the packages.
pub fn build(dir: &Path, selection: &[&String]) -> Result<Probed> {
    let (copy, refused_file) = (dir.join("source"), dir.join("refused"));
    let mut refused = fs::read_to_string(&refused_file).unwrap_or_default();
    loop {
        let (probes, planted) = plant_crates(&refused)?;
        COPIED.iter().try_for_each(|path| copy_all(Path::new(path), &copy, &planted))?;
        write(&copy.join("src/runtime/src/probe.rs"), include_bytes!("probe.rs"))?;
        let errors = compile(&copy, &dir.join("target"), selection)?;
        if errors.is_empty() {
            return Ok(Probed { program: dir.join("target/debug/quorate-sim"), probes });
        }
        let mut culprits = BTreeSet::new();
        for error in &errors {
            let function = error["spans"].as_array().into_iter().flatten().find_map(|span| {
                let (file, line) = (span["file_name"].as_str()?, span["line_start"].as_u64()? as usize);
                let (name, _) =
                    planted.get(Path::new(file))?.functions.iter().find(|(_, lines)| lines.contains(&line))?;
                Some(format!("{file} {name}"))
            });
            culprits.extend(function.filter(|function| refusals(&refused, function) < 2));
        }
        if culprits.is_empty() {
            bail!("the copy in {} does not compile:\n{}", copy.display(), errors[0]["rendered"].as_str().unwrap_or(""));
        }
        eprintln!("Some mutants of {} functions do not compile. Building without them.", culprits.len());
        refused.extend(culprits.into_iter().map(|function| function + "\n"));
        write(&refused_file, refused.as_bytes())?;
    }
}

fn refusals(refused: &str, function: &str) -> usize {
    refused.lines().filter(|line| *line == function).count()
}

/// Follows the modules of each crate from its root, so that those of tests are left out.
fn plant_crates(refused: &str) -> Result<(Vec<Probe>, BTreeMap<PathBuf, Planted>)> {
    let (mut probes, mut files) = (Vec::new(), BTreeMap::new());
    let mut open: Vec<_> = CRATES.iter().map(|name| format!("src/{name}/src/lib.rs")).collect();
    while let Some(file) = open.pop() {
        let source = fs::read_to_string(&file)
            .with_context(|| format!("cannot read {file}; run this in the repository's root"))?;
        let planted = plant(&file, &source, &mut probes, &|name| refusals(refused, &format!("{file} {name}")));
        let planted = planted.with_context(|| format!("cannot parse {file}"))?;
        let folder = ["/lib.rs", "/mod.rs", ".rs"].iter().find_map(|end| file.strip_suffix(end)).expect("it is Rust");
        for module in &planted.modules {
            let plain = format!("{folder}/{module}.rs");
            open.push(if Path::new(&plain).exists() { plain } else { format!("{folder}/{module}/mod.rs") });
        }
        files.insert(PathBuf::from(file), planted);
    }
    ensure!(probes.len() <= PROBES_MAX, "there are {} probes: raise PROBES_MAX", probes.len());
    Ok((probes, files))
}

fn copy_all(path: &Path, copy: &Path, planted: &BTreeMap<PathBuf, Planted>) -> Result<()> {
    let failed = || format!("cannot read {}", path.display());
    if path.is_dir() {
        return fs::read_dir(path).with_context(failed)?.try_for_each(|entry| copy_all(&entry?.path(), copy, planted));
    }
    let mut content = fs::read(path).with_context(failed)?;
    if let Some(planted) = planted.get(path) {
        content = planted.text.clone().into();
    } else if path == Path::new("src/runtime/src/lib.rs") {
        content.extend(b"pub mod probe;\n");
    } else if path == Path::new("sim/program/src/main.rs") {
        const MAIN: &str = "fn main() -> ExitCode {";
        let text = String::from_utf8(content)?;
        ensure!(text.contains(MAIN), "{} has no `{MAIN}`, where the probes would start", path.display());
        content = text.replace(MAIN, &format!("{MAIN} let _probes = quorate_runtime::probe::start();")).into();
    }
    write(&copy.join(path), &content)
}

/// Leaves a file alone that has this content already, or cargo would compile it again.
fn write(path: &Path, content: &[u8]) -> Result<()> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    let written = fs::create_dir_all(path.parent().expect("it is in the copy")).and_then(|()| fs::write(path, content));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the compiler's errors.
fn compile(copy: &Path, target: &Path, selection: &[&String]) -> Result<Vec<Value>> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo.args(["build", "--bin=quorate-sim", "--message-format=json", "--target-dir"]).arg(target).args(selection);
    let output = cargo.current_dir(copy).stderr(Stdio::inherit()).output().context("cannot run cargo")?;
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let messages = lines.flatten().map(|mut line| line["message"].take());
    let errors: Vec<_> = messages.filter(|message| message["level"] == "error").collect();
    ensure!(output.status.success() || !errors.is_empty(), "cargo failed in {}", copy.display());
    Ok(errors)
}
