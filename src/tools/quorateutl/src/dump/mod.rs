//! `dump`: prints the log or the database of a stopped member, one line for each record. The subcommands `wal` and `db`
//! share the output formats in this file.

pub mod db;
mod message;
pub mod wal;

use serde_json::{Map, Value};

use crate::failure::{ExitStatus, Failure, Outcome};
use crate::output::{Format, Out};

/// Lines are gathered up to this size, because each write is a system call.
const GATHERED_BYTES: usize = 64 << 10;

/// A record: its type, and its values in the order in which they are shown.
pub struct DumpLine {
    pub kind: &'static str,
    pub values: Vec<(&'static str, Value)>,
}

/// Prints lines as text or as JSON objects.
pub struct DumpPrinter<'a> {
    out: Out<'a>,
    gathered: String,
    is_json: bool,
    first_error: Option<Failure>,
}

impl<'a> DumpPrinter<'a> {
    /// Fails unless the format is `simple` or `json`.
    pub fn new(format: Format, out: Out<'a>) -> Outcome<Self> {
        let is_json = match format {
            Format::Simple => false,
            Format::Json => true,
            Format::Fields | Format::Table | Format::Protobuf => {
                let what = "a dump is printed as simple or json";
                return Err(Failure::with_status(ExitStatus::BadFeature, what));
            }
        };
        Ok(Self { out, gathered: String::new(), is_json, first_error: None })
    }

    /// Prints one line. After a write error, further lines are dropped, and `finish` reports the error.
    pub fn print(&mut self, line: DumpLine) {
        if self.first_error.is_some() {
            return;
        }
        let text = if self.is_json { json(line) } else { simple(&line) };
        self.gathered.extend([&text, "\n"]);
        if self.gathered.len() >= GATHERED_BYTES {
            self.first_error = (self.out)(&std::mem::take(&mut self.gathered)).err();
        }
    }

    /// Writes the last lines, and returns the first error.
    pub fn finish(self) -> Outcome {
        self.first_error.map_or_else(|| (self.out)(&self.gathered), Err)
    }
}

fn json(line: DumpLine) -> String {
    let mut object = Map::new();
    object.insert("type".to_owned(), line.kind.into());
    object.extend(line.values.into_iter().map(|(name, value)| (name.to_owned(), value)));
    Value::Object(object).to_string()
}

fn simple(line: &DumpLine) -> String {
    let values = line.values.iter().map(|(name, value)| format!(" {name}={value}"));
    line.kind.to_owned() + &values.collect::<String>()
}

/// Bytes as text. Bytes that are not UTF-8 are shown as `\xff`.
pub fn text_of(bytes: &[u8]) -> Value {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text.into()
}
