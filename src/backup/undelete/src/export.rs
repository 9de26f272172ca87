//! Writes the keys of a prefix at one revision to a file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use bytes::Bytes;
use futures_util::future::try_join;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message;
use quorate_runtime::Rt;

use crate::export_file::{ExportHead, FileWriter, Page};
use crate::past::{FIRST_PAGE_KEYS, KeyRange, PAGE_KEYS_MAX, Pages, Past, UndeleteError, invalid_key};

/// A page of the file has at most this many bytes, or one larger key. An import holds [`CALLS_AT_ONCE`] pages.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// The calls that are under way at a time.
pub(crate) const CALLS_AT_ONCE: usize = 16;
/// When more leases are known, they are forgotten and asked for again.
pub(crate) const KNOWN_LEASES_MAX: usize = 100_000;

/// Is told how far a long work has come.
pub trait Progress {
    /// A step begins, such as `writing`, with this many keys.
    fn begin(&self, step: &'static str, keys: u64);

    /// The step is done with further keys.
    fn advance(&self, keys: u64);
}

impl Progress for () {
    fn begin(&self, _: &'static str, _: u64) {}

    fn advance(&self, _: u64) {}
}

/// What a file has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exported {
    /// All keys.
    pub keys: usize,
    /// Those with a lease that still runs.
    pub leased: usize,
    /// Those whose lease has ended since the revision.
    pub lease_ended: usize,
}

/// Writes `keys`, which are those of the prefix in `head`, as they were at its revision. The file is whole only if this
/// succeeds.
pub async fn export(
    rt: &Rt,
    past: &impl Past,
    keys: &KeyRange,
    head: &ExportHead,
    out: &mut dyn Write,
    progress: &dyn Progress,
) -> Result<Exported, UndeleteError> {
    assert!(head.revision > 0, "revision 0 would mean another one for each page");
    let (mut file, mut exported, mut known) = (FileWriter::begin(out, head)?, Exported::default(), BTreeMap::new());
    let mut pages = Pages::new(keys, head.revision, FIRST_PAGE_KEYS);
    let mut next = pages.next(past).await?;
    progress.begin("exporting", pages.keys_left + next.as_ref().map_or(0, Vec::len) as u64);
    while let Some(pairs) = next {
        let saving = async {
            // Lets the request for the next page leave. A copy on this machine never waits, and the caller may want to stop.
            rt.yield_now().await;
            let leases = leases_of(&pairs)?;
            if known.len() > KNOWN_LEASES_MAX {
                known.clear();
            }
            let unknown = BTreeSet::from_iter(leases.iter().copied().filter(|id| *id != 0 && !known.contains_key(id)));
            let ask = async |id| past.lease_ttl(id).await.map(|ttl| (id, ttl.unwrap_or(0)));
            known.extend(stream::iter(unknown).map(ask).buffered(CALLS_AT_ONCE).try_collect::<Vec<_>>().await?);
            progress.advance(pairs.len() as u64);
            write_pages(&mut file, pairs, &leases, &known, &mut exported)
        };
        (next, ()) = try_join(Box::pin(pages.next(past)), saving).await?;
    }
    file.end().map(|()| exported)
}

fn leases_of(pairs: &[Bytes]) -> Result<Vec<i64>, UndeleteError> {
    /// A `KeyValue` without its other fields, which are skipped.
    #[derive(Message)]
    struct Leased {
        #[prost(int64, tag = "6")]
        lease: i64,
    }
    pairs.iter().map(|pair| Ok(Leased::decode(&pair[..]).map_err(invalid_key)?.lease)).collect()
}

fn write_pages(
    file: &mut FileWriter<'_>,
    pairs: Vec<Bytes>,
    leases: &[i64],
    ttls: &BTreeMap<i64, i64>,
    exported: &mut Exported,
) -> Result<(), UndeleteError> {
    let (mut page, mut bytes, mut rest) = (Page::default(), 0, pairs.into_iter().zip(leases).peekable());
    while let Some((pair, lease)) = rest.next() {
        exported.keys += 1;
        if let Some(&ttl) = ttls.get(lease) {
            page.ttls.insert(*lease, ttl);
            *if ttl > 0 { &mut exported.leased } else { &mut exported.lease_ended } += 1;
        }
        bytes += pair.len();
        page.pairs.push(pair);
        if page.pairs.len() == PAGE_KEYS_MAX || rest.peek().is_none_or(|(next, _)| bytes + next.len() > PAGE_BYTES_MAX)
        {
            file.page(&std::mem::take(&mut page))?;
            bytes = 0;
        }
    }
    Ok(())
}
