//! What a source of earlier states must be able to tell.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Error;
use tonic::Status;

/// The keys of the first page, when their size is not known yet.
pub(crate) const FIRST_PAGE_KEYS: usize = 128;
/// Further pages have as many keys as fit into [`PAGE_BYTES`], going by the page before, up to this number. A member reads
/// more than 2,048 rows past its caches, which is faster.
pub(crate) const PAGE_KEYS_MAX: usize = 4096;
const PAGE_BYTES: usize = 1 << 20;

/// Why keys could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum UndeleteError {
    /// The cluster has refused a call, or has not responded.
    #[error("{}", .0.message())]
    Call(Box<Status>),
    /// The revision is not in the history any more.
    #[error("revision {wanted} is compacted: the history begins at revision {oldest}")]
    Compacted {
        /// The revision that was needed.
        wanted: i64,
        /// The oldest revision that can be read.
        oldest: i64,
    },
    /// The revision is not in the history yet.
    #[error("revision {wanted} is in the future: the history ends at revision {newest}")]
    Future {
        /// The revision that was asked for.
        wanted: i64,
        /// The newest revision.
        newest: i64,
    },
    /// Anything else, in words.
    #[error("{0}")]
    Other(String),
}

impl From<Status> for UndeleteError {
    fn from(status: Status) -> Self {
        Self::Call(Box::new(status))
    }
}

impl UndeleteError {
    /// True if the cluster has responded with `error`.
    pub fn is(&self, error: Error) -> bool {
        matches!(self, Self::Call(status) if status.message().ends_with(error.message()))
    }
}

/// Keys as etcd's requests name them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub key: Bytes,
    /// The key after the last one; empty for one key, and a zero for no end.
    pub end: Bytes,
}

impl KeyRange {
    /// True if `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => self.key == key,
            [0] => self.key[..] <= *key,
            end => self.key[..] <= *key && key < end,
        }
    }
}

/// The revisions that can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The oldest one.
    pub oldest: i64,
    /// The newest one.
    pub newest: i64,
}

impl Span {
    /// The first and the last revision of each stretch between `spans` whose changes none of them has.
    pub fn gaps(spans: &[Self]) -> Vec<(i64, i64)> {
        let mut spans = spans.to_vec();
        spans.sort_by_key(|span| span.oldest);
        let (mut gaps, mut known) = (Vec::new(), spans.first().map_or(0, |first| first.newest));
        for span in spans {
            // What the oldest revision has deleted is compacted.
            gaps.extend((span.oldest > known).then_some((known + 1, span.oldest)));
            known = known.max(span.newest);
        }
        gaps
    }
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// True for a deletion. Then `pair` has only the key and the revision.
    pub is_deletion: bool,
    /// The key after the change.
    pub pair: KeyValue,
}

/// A history of keys.
#[expect(async_fn_in_trait, reason = "callers await the futures on their own thread")]
pub trait Past {
    /// The revisions that can be read. A user needs only the right to read `keys`.
    async fn span(&self, keys: &KeyRange) -> Result<Span, UndeleteError>;

    /// Responds to a range request. With a limit, it may return fewer keys and say that there are more.
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, UndeleteError>;

    /// Calls `visit` for each change of `keys` from the oldest revision of `span` to the newest, in order.
    async fn changes(&self, keys: &KeyRange, span: Span, visit: &mut dyn FnMut(Change)) -> Result<(), UndeleteError>;

    /// The TTL in seconds with which a lease was granted, unless the lease has ended.
    async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, UndeleteError>;

    /// About when `revision` was made, in milliseconds since 1970, if the history has times.
    fn time_ms(&self, _revision: i64) -> Option<u64> {
        None
    }
}

/// The value of `key` at `revision`.
pub(crate) async fn pair_at(past: &impl Past, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, UndeleteError> {
    let mut found = None;
    let keep = |pair| {
        found = Some(pair);
        Ok(())
    };
    visit_keys(past, &KeyRange { key: key.clone(), end: Bytes::new() }, revision, keep).await?;
    Ok(found)
}

/// Calls `visit` for each key of `keys` that existed at `revision`.
pub(crate) async fn visit_keys(
    past: &impl Past,
    keys: &KeyRange,
    revision: i64,
    mut visit: impl FnMut(KeyValue) -> Result<(), UndeleteError>,
) -> Result<(), UndeleteError> {
    assert!(revision > 0, "revision 0 would mean the newest one");
    let mut pages = Pages::new(keys, revision, FIRST_PAGE_KEYS);
    while let Some(page) = pages.next(past).await? {
        page.iter().try_for_each(|pair| visit(decoded(pair)?))?;
    }
    Ok(())
}

/// Reads a range of keys page by page.
pub(crate) struct Pages<'a> {
    keys: &'a KeyRange,
    request: RangeRequest,
    /// True once the last page was returned.
    pub is_done: bool,
    /// The keys after the page that was returned last.
    pub keys_left: u64,
}

impl<'a> Pages<'a> {
    /// With the revision 0, each page shows the newest state.
    pub fn new(keys: &'a KeyRange, revision: i64, first_page_keys: usize) -> Self {
        let (key, range_end, limit) = (keys.key.clone(), keys.end.clone(), first_page_keys as i64);
        let request = RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() };
        Self { keys, request, is_done: false, keys_left: 0 }
    }

    pub fn without_values(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// The next keys, encoded. An empty range has one empty page.
    pub async fn next(&mut self, past: &impl Past) -> Result<Option<Vec<Bytes>>, UndeleteError> {
        if self.is_done {
            return Ok(None);
        }
        let wanted = self.request.revision;
        let page = match past.range(self.request.clone()).await {
            Err(error) if error.is(Error::Compacted) => {
                return Err(UndeleteError::Compacted { wanted, oldest: past.span(self.keys).await?.oldest });
            }
            Err(error) if error.is(Error::FutureRev) => {
                return Err(UndeleteError::Future { wanted, newest: past.span(self.keys).await?.newest });
            }
            page => page?,
        };
        self.keys_left = page.count.unsigned_abs().saturating_sub(page.kvs.len() as u64);
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => {
                let bytes: usize = page.kvs.iter().map(Bytes::len).sum();
                self.request.key = successor(&decoded_in_place(last.clone())?.key);
                self.request.limit = (PAGE_BYTES * page.kvs.len() / bytes.max(1)).clamp(1, PAGE_KEYS_MAX) as i64;
            }
            None => self.is_done = true,
        }
        Ok(Some(page.kvs))
    }
}

/// The first key after `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Decodes a key of a response into memory of its own, so that it does not keep the whole response there.
pub(crate) fn decoded(pair: &[u8]) -> Result<KeyValue, UndeleteError> {
    KeyValue::decode(pair).map_err(invalid_key)
}

/// Decodes a key without a copy, for a caller that drops the whole page soon.
pub(crate) fn decoded_in_place(pair: Bytes) -> Result<KeyValue, UndeleteError> {
    KeyValue::decode(pair).map_err(invalid_key)
}

pub(crate) fn invalid_key(error: prost::DecodeError) -> UndeleteError {
    UndeleteError::Other(format!("the server has sent an invalid key: {error}"))
}
