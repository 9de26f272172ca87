//! Writes the files that commands leave behind. Each error is a complete message for the user.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, value_parser};
use quorate_report::Page;

/// An option that takes a path.
pub fn path(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).value_parser(value_parser!(PathBuf)).help(help)
}

/// The value of a [`path`].
pub fn path_of<'a>(matches: &'a ArgMatches, name: &str) -> Option<&'a Path> {
    matches.get_one::<PathBuf>(name).map(PathBuf::as_path)
}

/// Creates `directory` if it is missing.
#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
pub fn create_directory(directory: &Path) -> Result<(), String> {
    std::fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))
}

/// Writes `file`, and creates its directory if that is missing.
#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
pub fn write(file: &Path, content: impl AsRef<[u8]>) -> Result<(), String> {
    file.parent().map_or(Ok(()), create_directory)?;
    std::fs::write(file, content).map_err(|error| format!("cannot write {}: {error}", file.display()))
}

/// Writes `page`, and says where it is.
pub fn write_page(file: &Path, page: &Page) -> Result<(), String> {
    write(file, quorate_report::html(page))?;
    eprintln!("The report is in {}", file.display());
    Ok(())
}
