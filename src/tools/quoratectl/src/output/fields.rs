//! The form `fields`: a line with name and value for each field.

use std::fmt::{Display, Write};

use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mvccpb::KeyValue;

use crate::text::quoted;

/// Collects the lines of a response in the form `fields`.
pub struct Fields {
    text: String,
    hex: bool,
}

impl Fields {
    /// Begins with the fields of a header. Ids are printed as hex if `hex` is set.
    pub fn new(header: Option<&ResponseHeader>, hex: bool) -> Self {
        let mut fields = Self { text: String::new(), hex };
        fields.header(header);
        fields
    }

    /// Begins without the fields of a header.
    pub fn empty(hex: bool) -> Self {
        Self { text: String::new(), hex }
    }

    /// Adds the fields of a header.
    pub fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Responses about members have no revision.
        if header.revision > 0 {
            self.value("Revision", header.revision);
        }
        self.value("RaftTerm", header.raft_term);
    }

    /// Adds a value.
    pub fn value(&mut self, name: &str, value: impl Display) {
        let _ = writeln!(self.text, "\"{name}\" : {value}");
    }

    /// Adds a text in quotes.
    pub fn text(&mut self, name: &str, value: &[u8]) {
        self.value(name, quoted(value));
    }

    /// Adds the id of a member or a cluster.
    pub fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.value(name, format_args!("{id:x}")) } else { self.value(name, id) }
    }

    /// Adds the id of a lease.
    pub fn lease(&mut self, name: &str, id: i64) {
        if self.hex { self.value(name, format_args!("{id:016x}")) } else { self.value(name, id) }
    }

    /// Adds a key with its value. `prefix` is put before the names.
    pub fn key_value(&mut self, prefix: &str, pair: &KeyValue) {
        self.text(&format!("{prefix}Key"), &pair.key);
        self.value(&format!("{prefix}CreateRevision"), pair.create_revision);
        self.value(&format!("{prefix}ModRevision"), pair.mod_revision);
        self.value(&format!("{prefix}Version"), pair.version);
        self.text(&format!("{prefix}Value"), &pair.value);
        self.lease(&format!("{prefix}Lease"), pair.lease);
    }

    /// Adds a list, with a blank before each item.
    pub fn list(&mut self, name: &str, items: &[String]) {
        let items: String = items.iter().map(|item| format!(" {item}")).collect();
        let _ = writeln!(self.text, "\"{name}\" :{items}");
    }

    /// Adds an empty line.
    pub fn gap(&mut self) {
        self.text.push('\n');
    }

    /// Returns all collected lines.
    pub fn into_bytes(self) -> Vec<u8> {
        self.text.into_bytes()
    }
}
