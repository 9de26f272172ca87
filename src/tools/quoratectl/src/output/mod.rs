//! The forms of output: for people, as fields, JSON, protobuf or a table.
//!
//! Each response of a server implements [`Printable`], in the file of its service. [`Printer`] prints it in the chosen
//! form, with the same bytes as etcdctl. The commands in `commands` get the printer from the global options.

mod auth;
mod cluster;
mod endpoints;
mod fields;
pub mod json;
mod kv;
mod lease;
mod table;
#[cfg(test)]
mod tests;

use prost::Message;
use quorate_proto::etcdserverpb::ResponseHeader;

use crate::failure::{Exit, Failure};
use crate::screen::print;
pub use auth::{RoleOutput, UserOutput};
pub use cluster::{DowngradeOutput, MemberChangeOutput, MoveLeaderOutput, alarm_name};
pub use endpoints::{EndpointHash, EndpointHealth, EndpointStatus};
pub use fields::Fields;
pub use kv::{RangeOutput, decoded, event_name};
pub use lease::TimeToLiveOutput;
pub use table::Table;

/// A form of output (`--write-out`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputForm {
    /// Lines for people.
    Simple,
    /// A line for each field.
    Fields,
    /// JSON in one line.
    Json,
    /// The server's message.
    Protobuf,
    /// A table.
    Table,
}

impl OutputForm {
    /// The form with this name.
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "simple" => OutputForm::Simple,
            "fields" => OutputForm::Fields,
            "json" => OutputForm::Json,
            "protobuf" => OutputForm::Protobuf,
            "table" => OutputForm::Table,
            _ => return None,
        })
    }
}

/// A response that can be printed. A method returns `None` if etcdctl refuses that form for this response.
pub trait Printable {
    /// Lines for people.
    fn simple(&self, hex: bool) -> Vec<u8>;

    /// A line for each field.
    fn fields(&self, _hex: bool) -> Option<Fields> {
        None
    }

    /// JSON without an end of line.
    fn json(&self, hex: bool) -> String;

    /// The encoded message.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    /// A table.
    fn table(&self) -> Option<Table> {
        None
    }
}

/// Prints responses in the form that the user has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Printer {
    /// The form that `--write-out` names.
    pub form: OutputForm,
    /// Whether ids, keys and values are printed as hex.
    pub hex: bool,
}

impl Printer {
    /// Prints `response` on standard output.
    pub fn print(self, response: &dyn Printable) -> Result<(), Failure> {
        let (text, name) = match self.form {
            OutputForm::Simple => (Some(response.simple(self.hex)), "simple"),
            OutputForm::Fields => (response.fields(self.hex).map(Fields::into_bytes), "fields"),
            OutputForm::Json => (Some((response.json(self.hex) + "\n").into_bytes()), "json"),
            OutputForm::Protobuf => (response.protobuf(), "protobuf"),
            OutputForm::Table => (response.table().map(|table| table.to_string().into_bytes()), "table"),
        };
        let refused = || Failure::Text(Exit::BadFeature, format!("{name} not supported as output format"));
        print(&text.ok_or_else(refused)?);
        Ok(())
    }
}

/// A response with nothing but a header. The text for people says what was done.
#[derive(Clone, Debug)]
pub struct Confirmation {
    /// The header.
    pub header: Option<ResponseHeader>,
    /// The sentence for the form `simple`, such as `Role r1 created`.
    pub text: String,
}

impl Printable for Confirmation {
    fn simple(&self, _: bool) -> Vec<u8> {
        (self.text.clone() + "\n").into_bytes()
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        Some(Fields::new(self.header.as_ref(), hex))
    }

    fn json(&self, _: bool) -> String {
        to_json(&HeaderOnly { header: self.header })
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // Each response that becomes a `Confirmation` has only one field, the header (field 1). So any of these types
        // gives the same bytes.
        Some(quorate_proto::etcdserverpb::CompactionResponse { header: self.header }.encode_to_vec())
    }
}

struct HeaderOnly {
    header: Option<ResponseHeader>,
}

json::json! {
    ResponseHeader { cluster_id "cluster_id" member_id "member_id" revision "revision" raft_term "raft_term" }
    HeaderOnly { header "header" }
}

fn to_json(value: &dyn json::Json) -> String {
    let mut text = String::new();
    value.write(&mut text);
    text
}
