//! Fuzz target `archive`: the objects and names of an archive, its location, and times as operators write them.
//!
//! A changed object must be refused. A changed body with a right checksum must not cause a panic or a large allocation,
//! and whatever is accepted must be exactly what would be written.

use bytes::Bytes;
use quorate_archive::format::{self, Manifest, Piece};
use quorate_archive::names::{PieceName, SeriesName, Stamp};
use quorate_archive::{Fingerprint, Keys, Location, Record, RecordKind, times};
use quorate_types::MemberId;

use crate::allocation::largest_during;
use crate::input::FuzzInput;

/// The largest allowed allocation: a record is larger in memory than in a piece.
const BYTES_MAX: usize = 64 << 10;
const TEXTS: [&str; 5] = [
    "s3://b/p?endpoint=http://h:1&style=host&region=r",
    "1h30m ago",
    "2026-03-01 03:30:00+01:00",
    "3-00c0ffee-8e9e",
    "[default]\na = b",
];

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    let mut source = FuzzInput::new(input);
    let (name, body) = piece(&mut source);
    let path = name.to_string();
    let object = format::seal(&path, &[body.clone().into()]);
    assert_eq!(
        Piece::decode(&name, format::open(&path, object.clone()).unwrap()).map(|piece| encoded(&piece)),
        Ok(body.clone())
    );
    let damaged = changed(&mut source, &object);
    assert!(damaged == object || format::open(&path, damaged.into()).is_err());

    let other_name = String::from_utf8_lossy(&changed(&mut source, path.as_bytes())).into_owned();
    let (name, body) = (PieceName::parse(&other_name).unwrap_or(name), Bytes::from(changed(&mut source, &body)));
    let (read, largest_bytes) = largest_during(|| Piece::decode(&name, body.clone()));
    assert!(largest_bytes <= BYTES_MAX, "{largest_bytes} bytes allocated at once for {} bytes", body.len());
    assert!(read.ok().is_none_or(|piece| encoded(&piece) == body));
    assert!(Manifest::decode(body.clone()).ok().is_none_or(|manifest| manifest.encode() == body));

    let example = TEXTS[source.below(TEXTS.len())];
    let text = String::from_utf8_lossy(&changed(&mut source, example.as_bytes())).into_owned();
    assert!(SeriesName::parse(&text).is_none_or(|name| name.to_string() == text));
    assert!(times::parse(&text, 1 << 41, None).ok().is_none_or(|time_ms| time_ms <= 1 << 41));
    drop((Location::parse(&text, &|_| Some("key".to_owned())), Keys::of_file(text.as_bytes(), "")));
}

/// The name and the body of a valid piece.
fn piece(source: &mut FuzzInput<'_>) -> (PieceName, Vec<u8>) {
    let (first, before) = (1 + source.number() as u64, Fingerprint(source.number() as u32));
    let (mut piece, mut fingerprint) = (Piece { before, records: Vec::new() }, before);
    for index in first..=first + source.below(4) as u64 {
        let kind = [RecordKind::Empty, RecordKind::Request, RecordKind::ConfChange][source.below(3)];
        let (number, len_bytes) = (source.number(), source.below(20));
        let data = Bytes::copy_from_slice(source.bytes(len_bytes));
        let record = Record { index, term: 1, revision: number as i64, time_ms: number as u64, kind, data };
        fingerprint = fingerprint.then(&record);
        piece.records.push((record, fingerprint));
    }
    let Record { index, revision, time_ms, .. } = piece.records[piece.records.len() - 1].0;
    (PieceName { first, last: Stamp { index, fingerprint, revision, time_ms, writer: MemberId(7) } }, encoded(&piece))
}

fn encoded(piece: &Piece) -> Vec<u8> {
    let mut body = piece.before.0.to_be_bytes().to_vec();
    piece.records.iter().for_each(|(record, _)| record.encode(&mut body));
    body
}

/// Replaces up to three bytes by up to three others, or cuts the end off.
fn changed(source: &mut FuzzInput<'_>, original: &[u8]) -> Vec<u8> {
    let (start, removed, added) = (source.below(original.len()), source.below(5), source.below(4));
    let end = if removed == 4 { original.len() } else { original.len().min(start + removed) };
    [&original[..start], source.bytes(added), &original[end..]].concat()
}
