//! Writes JSON as Go 1.19 does, byte for byte: the order of the fields, the fields that are left out, and the escapes.
//!
//! The handlers of the v2 API write their responses with it, so that clients get the same bytes as from etcd.

use std::fmt::Write as _;

use quorate_store::v2::{Event, ListingStep, Node};

/// The bytes of a string that are examined together.
const BLOCK_BYTES: usize = 16;

/// The approximate length of a node's JSON without its key and its value.
const NODE_OVERHEAD_BYTES: usize = 128;

/// A JSON text that is being written.
#[derive(Default)]
pub struct Json(String);

impl Json {
    /// The text.
    pub fn into_text(self) -> String {
        self.0
    }

    /// Appends `text` without quotes or escapes.
    pub fn raw(&mut self, text: &str) -> &mut Self {
        self.0.push_str(text);
        self
    }

    /// Writes a number.
    pub fn number(&mut self, number: impl std::fmt::Display) -> &mut Self {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{number}");
        self
    }

    /// Writes a string with its quotes.
    ///
    /// Go writes `\ufffd` for bytes that are not UTF-8. Such bytes were replaced when the request was read, so the
    /// replacement character is escaped here.
    pub fn string(&mut self, text: &str) -> &mut Self {
        self.0.push('"');
        let mut rest = text;
        while let Some(plain_bytes) = first_special(rest.as_bytes()) {
            let (plain, special) = rest.split_at(plain_bytes);
            self.0.push_str(plain);
            let mut characters = special.chars();
            let character = characters.next().unwrap_or_default();
            match character {
                '"' => self.0.push_str("\\\""),
                '\\' => self.0.push_str("\\\\"),
                '\n' => self.0.push_str("\\n"),
                '\r' => self.0.push_str("\\r"),
                '\t' => self.0.push_str("\\t"),
                '\0'..='\x1f' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\u{fffd}' => {
                    let _ = write!(self.0, "\\u{:04x}", u32::from(character));
                }
                plain => self.0.push(plain),
            }
            rest = characters.as_str();
        }
        self.0.push_str(rest);
        self.0.push('"');
        self
    }

    /// Writes a list of strings. Go writes `null` for a nil list, which is `None` here.
    pub fn strings(&mut self, list: Option<&[String]>) -> &mut Self {
        match list {
            Some(list) => self.list(list, |json, text| {
                json.string(text);
            }),
            None => self.raw("null"),
        }
    }

    /// Writes a list.
    pub fn list<T>(&mut self, list: &[T], mut write: impl FnMut(&mut Self, &T)) -> &mut Self {
        self.0.push('[');
        for (number, item) in list.iter().enumerate() {
            if number > 0 {
                self.0.push(',');
            }
            write(self, item);
        }
        self.0.push(']');
        self
    }
}

/// True for the first byte of each character that [`Json::string`] escapes, and of some other characters. Never true
/// for a UTF-8 continuation byte.
const fn may_need_escape(byte: u8) -> bool {
    (byte < 0x20) | (byte >= 0xe2) | (byte == b'"') | (byte == b'\\') | (byte == b'<') | (byte == b'>') | (byte == b'&')
}

/// The position of the first byte that may need an escape. Blocks are examined without a branch for each byte, so that
/// the compiler can use vector instructions.
fn first_special(text: &[u8]) -> Option<usize> {
    let is_plain =
        |block: &&[u8; BLOCK_BYTES]| block.iter().fold(0, |any, byte| any | u8::from(may_need_escape(*byte))) == 0;
    let plain_bytes = text.as_chunks().0.iter().take_while(is_plain).count() * BLOCK_BYTES;
    Some(plain_bytes + text[plain_bytes..].iter().position(|byte| may_need_escape(*byte))?)
}

/// An event as JSON. `prefix` is removed from the keys.
pub fn event(event: &Event, prefix: &str) -> String {
    let bytes = |node: &Node| NODE_OVERHEAD_BYTES + node.key.len() + node.value.as_ref().map_or(0, String::len);
    let mut json = Json(String::with_capacity(bytes(&event.node) + event.prev_node.as_ref().map_or(0, bytes)));
    json.raw("{\"action\":").string(event.action.name()).raw(",\"node\":");
    node(&mut json, &event.node, prefix);
    if let Some(before) = &event.prev_node {
        json.raw(",\"prevNode\":");
        node(&mut json, before, prefix);
    }
    json.raw("}\n");
    json.into_text()
}

/// An event as JSON with only its action, for a client that needs no nodes (`noValueOnSuccess`).
pub fn action_only(event: &Event) -> String {
    let mut json = Json::default();
    json.raw("{\"action\":").string(event.action.name()).raw("}\n");
    json.into_text()
}

/// Writes the text of [`event`] for the read of a directory, step by step.
pub struct ListingText {
    pub json: Json,
    prefix: &'static str,
    /// For each directory that was entered: true once it has a child.
    open: Vec<bool>,
}

impl ListingText {
    /// Begins with the directory of `event`.
    pub fn begin(event: &Event, prefix: &'static str) -> Self {
        let mut json = Json::default();
        json.raw("{\"action\":").string(event.action.name()).raw(",\"node\":");
        begin_node(&mut json, &event.node, prefix);
        Self { json, prefix, open: vec![false] }
    }

    pub fn write(&mut self, step: ListingStep) {
        let Self { json, prefix, open } = self;
        if !matches!(step, ListingStep::Leave(_)) {
            let has_child = std::mem::replace(open.last_mut().expect("a node is in a directory"), true);
            json.raw(if has_child { "," } else { ",\"nodes\":[" });
        }
        match step {
            ListingStep::Node(shown) => node(json, &shown, prefix),
            ListingStep::Enter(dir) => {
                begin_node(json, &dir, prefix);
                open.push(false);
            }
            ListingStep::Leave(dir) => {
                json.raw(if open.pop() == Some(true) { "]" } else { "" });
                end_node(json, &dir, ",");
                json.raw(if open.is_empty() { "}\n" } else { "" });
            }
        }
    }
}

fn node(json: &mut Json, shown: &Node, prefix: &str) {
    let mut separator = begin_node(json, shown, prefix);
    if let Some(nodes) = shown.nodes.as_deref().filter(|nodes| !nodes.is_empty()) {
        json.raw(std::mem::replace(&mut separator, ",")).raw("\"nodes\":");
        json.list(nodes, |json, child| node(json, child, prefix));
    }
    end_node(json, shown, separator);
}

/// Writes the fields before the content. Returns the separator for the next field.
fn begin_node(json: &mut Json, shown: &Node, prefix: &str) -> &'static str {
    json.raw("{");
    let mut separator = "";
    let mut field = |json: &mut Json, name: &str| {
        json.raw(separator).raw("\"").raw(name).raw("\":");
        separator = ",";
    };
    let key = shown.key.strip_prefix(prefix).unwrap_or(&shown.key);
    if !key.is_empty() {
        field(json, "key");
        json.string(key);
    }
    if let Some(value) = &shown.value {
        field(json, "value");
        json.string(value);
    }
    if shown.is_dir {
        field(json, "dir");
        json.raw("true");
    }
    if let Some(expiration) = shown.expiration {
        field(json, "expiration");
        json.string(&time(expiration));
    }
    if shown.ttl_secs != 0 {
        field(json, "ttl");
        json.number(shown.ttl_secs);
    }
    separator
}

fn end_node(json: &mut Json, shown: &Node, mut separator: &str) {
    for (name, index) in [("\"modifiedIndex\":", shown.modified_index), ("\"createdIndex\":", shown.created_index)] {
        if index != 0 {
            json.raw(std::mem::replace(&mut separator, ",")).raw(name).raw(itoa::Buffer::new().format(index));
        }
    }
    json.raw("}");
}

/// A time in the form of RFC 3339, in UTC, with up to nine digits after the second.
pub fn time(unix_nanos: i64) -> String {
    // Every 64-bit number of nanoseconds is a time between the years 1677 and 2262.
    jiff::Timestamp::from_nanosecond(unix_nanos.into()).map(|time| time.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use quorate_store::v2::Action;

    use super::*;

    fn file(key: &str, value: &str, index: u64) -> Node {
        Node {
            key: key.to_owned(),
            value: Some(value.to_owned()),
            is_dir: false,
            expiration: None,
            ttl_secs: 0,
            nodes: None,
            modified_index: index,
            created_index: index,
        }
    }

    #[test]
    fn events_have_the_fields_of_etcd() {
        let mut set = Event {
            action: Action::Set,
            node: Node { expiration: Some(1_798_000_000_120_000_000), ttl_secs: 5, ..file("/1/foo", "", 9) },
            prev_node: Some(file("/1/foo", "bar", 4)),
            index: 9,
            is_refresh: true,
        };
        assert_eq!(
            event(&set, "/1"),
            "{\"action\":\"set\",\"node\":{\"key\":\"/foo\",\"value\":\"\",\"expiration\":\"2026-12-23T04:26:40.12Z\",\"ttl\":5,\
             \"modifiedIndex\":9,\"createdIndex\":9},\"prevNode\":{\"key\":\"/foo\",\"value\":\"bar\",\"modifiedIndex\":4,\
             \"createdIndex\":4}}\n"
        );
        assert_eq!(action_only(&set), "{\"action\":\"set\"}\n");
        let folder = |nodes| Node { value: None, is_dir: true, nodes: Some(nodes), ..file("/1", "", 0) };
        set = Event { action: Action::Get, node: folder(vec![file("/1/a", "b", 3)]), prev_node: None, ..set };
        assert_eq!(
            event(&set, "/1"),
            "{\"action\":\"get\",\"node\":{\"dir\":true,\"nodes\":[{\"key\":\"/a\",\"value\":\"b\",\"modifiedIndex\":3,\
             \"createdIndex\":3}]}}\n"
        );
        set.node = folder(Vec::new());
        assert_eq!(event(&set, "/1"), "{\"action\":\"get\",\"node\":{\"dir\":true}}\n");
    }

    #[test]
    fn strings_are_escaped_as_in_go() {
        let mut json = Json::default();
        json.string("\"\\\n\r\t\x08\x0c\x01\x7f</a>&'\u{2028}ä😀\u{fffd}");
        assert_eq!(
            json.into_text(),
            "\"\\\"\\\\\\n\\r\\t\\u0008\\u000c\\u0001\x7f\\u003c/a\\u003e\\u0026'\\u2028ä😀\\ufffd\""
        );
    }

    #[test]
    fn times_have_no_needless_digits() {
        assert_eq!(time(0), "1970-01-01T00:00:00Z");
        assert_eq!(time(1_500_000_000), "1970-01-01T00:00:01.5Z");
        assert_eq!(time(1), "1970-01-01T00:00:00.000000001Z");
    }
}
