//! `--prefix-limits-file`.

use std::sync::Arc;

use quorate_member::{PrefixRules, PrefixRulesSource};

#[derive(Debug)]
struct RulesFile {
    path: String,
    first: PrefixRules,
}

/// The source of the rules at `path`, which are valid now. `None` for an empty path.
pub fn source(path: &str) -> Result<Option<Arc<dyn PrefixRulesSource>>, String> {
    if path.is_empty() {
        return Ok(None);
    }
    Ok(Some(Arc::new(RulesFile { path: path.to_owned(), first: read(path)? })))
}

fn read(path: &str) -> Result<PrefixRules, String> {
    let text = std::fs::read(path).map_err(|error| error.to_string());
    text.and_then(PrefixRules::parse).map_err(|why| format!("--prefix-limits-file {path}: {why}"))
}

impl PrefixRulesSource for RulesFile {
    fn first(&self) -> PrefixRules {
        self.first.clone()
    }

    fn read(&self) -> Result<PrefixRules, String> {
        read(&self.path)
    }
}
