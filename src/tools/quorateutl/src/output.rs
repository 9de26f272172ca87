//! The output formats of `--write-out`, with etcdutl's layouts.

use std::io::{self, Write};

use serde::Serialize;

use crate::failure::{ExitStatus, Failure, Outcome};

/// A value of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Json,
    Fields,
    Table,
    /// etcdutl accepts this word, and then fails because no output has that form.
    Protobuf,
}

impl Format {
    /// Parses the value of `--write-out`.
    pub fn parse(name: &str) -> Outcome<Self> {
        Ok(match name {
            "simple" => Self::Simple,
            "json" => Self::Json,
            "fields" => Self::Fields,
            "table" => Self::Table,
            "protobuf" => Self::Protobuf,
            _ => return Err(Failure::with_status(ExitStatus::BadFeature, "unsupported output format")),
        })
    }
}

/// An output with a fixed set of values.
pub trait CommandOutput: Serialize {
    /// The column headings, in lower case, and their values.
    fn columns(&self) -> Vec<(&'static str, String)>;

    /// The names and values for the format `fields`.
    fn fields(&self) -> Vec<(&'static str, String)>;
}

/// Where a command's output goes: [`write_out`], unless a caller of this crate wants the text.
pub type Out<'a> = &'a dyn Fn(&str) -> Outcome;

/// Prints an output with etcdutl's layout.
pub fn print(output: &impl CommandOutput, format: Format, out: Out<'_>) -> Outcome {
    let text = match format {
        Format::Simple => {
            let values: Vec<String> = output.columns().into_iter().map(|(_, value)| value).collect();
            values.join(", ") + "\n"
        }
        Format::Json => json_line(output),
        Format::Fields => output.fields().into_iter().map(|(name, value)| format!("\"{name}\" : {value}\n")).collect(),
        Format::Table => table(&output.columns()),
        Format::Protobuf => {
            return Err(Failure::with_status(ExitStatus::BadFeature, "protobuf not supported as output format"));
        }
    };
    out(&text)
}

/// One JSON object and a line break.
pub fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("text and numbers become JSON") + "\n"
}

/// Writes to stdout. A closed pipe, as with `head`, is not an error.
pub fn write_out(text: &str) -> Outcome {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Failure::new(format!("write stdout: {error}"))),
        _ => Ok(()),
    }
}

/// A table with one row, with the frame of etcdutl 3.7.
fn table(columns: &[(&str, String)]) -> String {
    let widths: Vec<usize> =
        columns.iter().map(|(head, value)| head.chars().count().max(value.chars().count())).collect();
    let line = |left: &str, between: &str, right: &str| {
        let parts: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", parts.join(between))
    };
    let row = |cells: Vec<String>| format!("│{}│\n", cells.join("│"));
    let heads = columns.iter().zip(&widths).map(|((head, _), width)| format!(" {:^width$} ", head.to_uppercase()));
    let values = columns.iter().zip(&widths).map(|((_, value), width)| format!(" {value:>width$} "));
    [line("┌", "┬", "┐"), row(heads.collect()), line("├", "┼", "┤"), row(values.collect()), line("└", "┴", "┘")]
        .concat()
}
