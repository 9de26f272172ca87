//! Searches the product's sources for the names of seeded bugs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The names that follow `opening` (for example `bug!("`) outside of comments.
pub fn names_after(opening: &str) -> BTreeSet<String> {
    let mut files = Vec::new();
    collect(Path::new("../src"), &mut files);
    let mut names = BTreeSet::new();
    for file in files {
        #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
        let text = std::fs::read_to_string(&file).unwrap();
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        for (line, at) in code.flat_map(|line| line.match_indices(opening).map(move |(at, _)| (line, at))) {
            // `debug!` is not `bug!`.
            if !line[..at].ends_with(char::is_alphanumeric) {
                names.insert(line[at + opening.len()..].split('"').next().unwrap().to_owned());
            }
        }
    }
    names
}

#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
fn collect(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}
