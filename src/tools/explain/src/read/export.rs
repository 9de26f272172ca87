//! The exports of log collectors: records in JSON or CSV, each with a line of a log and the name of its writer.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, Read};

use csv_core::ReadRecordResult;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::fields::Fields;

/// Where a record has the line. A dot leads into an object.
const TEXTS: [&str; 9] =
    ["log", "message", "line", "textPayload", "@message", "jsonPayload.message", "jsonPayload.log", "body", "content"];

/// Where a record names the writer, the most exact first.
const SOURCES: [&str; 22] = [
    "kubernetes.pod_name",
    "kubernetes.pod.name",
    "resource.labels.pod_name",
    "metadata.pod_name",
    "labels.pod",
    "fields.pod",
    "podName",
    "pod_name",
    "pod",
    "_HOSTNAME",
    "logStreamName",
    "@logStream",
    "host.name",
    "hostname",
    "host",
    "labels.host",
    "labels.instance",
    "fields.host",
    "resource.labels.instance_id",
    "container_name",
    "labels.container",
    "labels.filename",
];

/// So many of [`SOURCES`] are no field of etcd's own lines.
const FOREIGN_SOURCES: usize = 10;

/// The fields of a document that lead to its records.
const LISTS: [&str; 9] = ["events", "logEvents", "results", "entries", "hits", "data", "result", "streams", "values"];

/// A document is given up if so many bytes have no record.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// The line that a record wraps, with its escapes.
pub fn text<'a>(record: &Fields<'a>) -> Option<&'a str> {
    TEXTS.iter().find_map(|path| record.text_at(path))
}

/// The pod or the host that wrote a record.
pub fn source<'a>(record: &Fields<'a>) -> Option<&'a str> {
    SOURCES.iter().find_map(|path| record.text_at(path))
}

/// The pod or the host in a line of etcd to which a collector has added fields.
pub fn added_source<'a>(line: &Fields<'a>) -> Option<&'a str> {
    let last = line.last_name()?;
    let may_have = line.get("kubernetes").is_some() || line.get("level").is_none() || SOURCES.contains(&last);
    may_have.then(|| SOURCES[..FOREIGN_SOURCES].iter().find_map(|path| line.text_at(path))).flatten()
}

/// True if a file that begins with `head` is one JSON document, and not a record on each line.
pub fn is_document(head: &str) -> bool {
    let head = head.trim_start();
    let first_line = head.lines().next().unwrap_or_default();
    match head.split_at_checked(1) {
        Some(("[", rest)) => rest.trim_start().trim_start_matches('[').trim_start().starts_with('{'),
        Some(("{", _)) => {
            let fields = Fields::of(first_line);
            let has_list = LISTS.iter().any(|name| fields.get(name).is_some_and(|list| list.starts_with(['[', '{'])));
            first_line.trim_end() == "{" || (has_list && text(&fields).is_none() && fields.get("msg").is_none())
        }
        _ => false,
    }
}

/// Gives each record of the JSON documents at the beginning of `source` to `take`, as one line.
pub fn each_record(source: &mut dyn BufRead, take: &mut dyn FnMut(&str)) -> io::Result<()> {
    let since_record = Cell::new(0);
    let mut take = |record: &Map<String, Value>| {
        since_record.set(0);
        take(&serde_json::to_string(record).expect("its keys are strings"));
    };
    loop {
        match source.fill_buf()?.first() {
            Some(b'[' | b'{') => {}
            Some(b' ' | b'\t' | b'\r' | b'\n' | b',') => {
                source.consume(1);
                continue;
            }
            _ => return Ok(()),
        }
        let mut document = serde_json::Deserializer::from_reader(Bounded(source, &since_record));
        Walk { labels: None, take: &mut take }.deserialize(&mut document)?;
    }
}

/// Goes down a document to its records, so that only one of them is in memory.
struct Walk<'a> {
    /// The labels that Loki gives to a list of lines.
    labels: Option<&'a Value>,
    take: &'a mut dyn FnMut(&Map<String, Value>),
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    /// A string, or a cell of CloudWatch's queries, which is a part of the record around it.
    type Value = Option<(String, Value)>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = Option<(String, Value)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("records of a log")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        let is_time = text.bytes().all(|byte| byte.is_ascii_digit());
        Ok(Some((if is_time { "timestamp" } else { "line" }.to_owned(), text.into())))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut record = Map::new();
        while let Some(part) = list.next_element_seed(Walk { labels: self.labels, take: self.take })? {
            record.extend(part);
        }
        if !record.is_empty() {
            record.extend(self.labels.map(|labels| ("labels".to_owned(), labels.clone())));
            (self.take)(&record);
        }
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let (mut record, mut has_list) = (Map::new(), false);
        while let Some(name) = object.next_key::<String>()? {
            if LISTS.contains(&name.as_str()) {
                has_list = true;
                object.next_value_seed(Walk { labels: record.get("stream"), take: self.take })?;
            } else {
                record.insert(name, object.next_value()?);
            }
        }
        if let (Some(Value::String(name)), Some(value)) = (record.get("field"), record.get("value")) {
            return Ok(Some((name.clone(), value.clone())));
        }
        match record.get("_source") {
            Some(Value::Object(inner)) => (self.take)(inner),
            _ if !has_list => (self.take)(&record),
            _ => {}
        }
        Ok(None)
    }
}

/// If a file that begins with `head` is a table with a column of lines: its separator, and the rows above its header.
pub fn table(head: &str) -> Option<(u8, usize)> {
    let is_text = |cell: &str| {
        let cell = cell.trim().trim_matches('"').trim_start_matches("jsonPayload.");
        TEXTS.iter().chain(&["msg"]).any(|name| name.eq_ignore_ascii_case(cell))
    };
    let mut rows = head.lines().take(5).take_while(|row| !row.contains('{')).enumerate();
    rows.find_map(|(above, row)| {
        let separator = b",;\t".iter().copied().find(|&byte| row.split(char::from(byte)).any(is_text))?;
        Some((separator, above))
    })
}

/// Gives each row of a table to `take` as a record in JSON, with the number of its line.
pub fn each_row(source: &mut dyn BufRead, separator: u8, take: &mut dyn FnMut(u64, &str)) -> io::Result<()> {
    let mut rows = csv_core::ReaderBuilder::new().delimiter(separator).build();
    let (mut cells, mut ends, mut names) = (vec![0; RECORD_BYTES_MAX], [0; 1024], Vec::new());
    let (mut bytes, mut columns, mut line) = (0, 0, 1);
    loop {
        let (result, read, written, ended) =
            rows.read_record(source.fill_buf()?, &mut cells[bytes..], &mut ends[columns..]);
        source.consume(read);
        (bytes, columns) = (bytes + written, columns + ended);
        match result {
            ReadRecordResult::InputEmpty => continue,
            ReadRecordResult::End => return Ok(()),
            ReadRecordResult::Record => {}
            _ => return Err(io::Error::other(format!("the row in line {line} is too long, or lacks a quote"))),
        }
        let starts = [0].into_iter().chain(ends);
        let row = starts.zip(&ends[..columns]).map(|(start, end)| String::from_utf8_lossy(&cells[start..*end]));
        if names.is_empty() {
            names.extend(row.map(|name| name.trim().trim_start_matches("jsonPayload.").to_owned()));
        } else {
            let filled = names.iter().zip(row).filter(|(_, cell)| !cell.is_empty());
            take(line, &Value::Object(filled.map(|(name, cell)| (name.clone(), cell.into())).collect()).to_string());
        }
        // After a row that ends with CR, its LF is still to come.
        line = rows.line() + u64::from(source.fill_buf()?.first() == Some(&b'\n'));
        (bytes, columns) = (0, 0);
    }
}

/// Fails when its count has passed [`RECORD_BYTES_MAX`].
struct Bounded<'a>(&'a mut dyn BufRead, &'a Cell<usize>);

impl Read for Bounded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.get() > RECORD_BYTES_MAX {
            return Err(io::Error::other("a record is longer than 1 MiB"));
        }
        self.0.read(buffer).inspect(|bytes| self.1.set(self.1.get() + bytes))
    }
}
