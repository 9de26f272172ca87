//! An archive's objects by their meaning. Each call has a time limit, and each object that is read is checked.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::{BoxFuture, Rt, clock};
use quorate_types::lineage::Lineage;

use crate::encryption::Identities;
use crate::error::ArchiveError;
use crate::format::{self, Manifest, Piece, Version};
use crate::location::Location;
use crate::names::{self, PieceName, SeriesId, SeriesName, Stamp};
use crate::stores::{COLD, ObjectStore, Page};

/// The time for a call without a large object.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// A put gets a further second for this many bytes.
const SLOWEST_BYTES_PER_SEC: u64 = 128 << 10;
/// The time for reading a piece or a part, whose size is unknown.
const GET_LIMIT: Duration = Duration::from_secs(120);
/// How often a tool tries a call. A restore makes thousands, and S3 fails a few.
const ATTEMPTS: u32 = 4;
/// How often a tool tries a call while the server says that it is busy. The pauses add up to a minute.
const BUSY_ATTEMPTS: u32 = 12;
/// The pause before the second attempt. It doubles.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// An open archive. Cheap to clone.
#[derive(Clone)]
pub struct Archive {
    pub(crate) rt: Rt,
    store: Arc<dyn ObjectStore>,
    identities: Identities,
    /// True for a tool, which repeats calls that fail. A member has loops of its own, and pays for each request.
    pub(crate) insists: bool,
    pub(crate) requests: Arc<AtomicU64>,
}

impl Archive {
    /// Prepares the use of an archive, without touching it.
    ///
    /// # Errors
    /// A file of keys or certificates cannot be read.
    pub fn open(rt: &Rt, location: &Location) -> Result<Self, String> {
        let (store, identities) = (location.open(rt)?, Identities::default());
        Ok(Self { rt: rt.clone(), store, identities, insists: true, requests: Arc::default() })
    }

    /// Sets the private keys with which encrypted objects are read.
    pub fn with_identities(self, identities: Identities) -> Self {
        Self { identities, ..self }
    }

    /// Tells that there has been an archive at this place. An empty directory then counts as a volume that is not mounted.
    pub fn expect_objects(&self) {
        self.store.expect_objects();
    }

    /// Stores an object that [`format::seal`] has made for `path`.
    pub async fn put(&self, path: &str, object: Bytes) -> Result<(), ArchiveError> {
        let limit = CALL_LIMIT + Duration::from_secs(object.len() as u64 / SLOWEST_BYTES_PER_SEC);
        self.call("write", path, limit, || self.store.put(path.to_owned(), object.clone())).await
    }

    pub(crate) async fn delete(&self, path: String) -> Result<(), ArchiveError> {
        self.call("remove", &path, CALL_LIMIT, || self.store.delete(path.clone())).await
    }

    pub(crate) async fn forget_folder(&self, folder: String) {
        // An empty folder that stays does no harm.
        let _ = clock::timeout(&*self.rt, CALL_LIMIT, self.store.forget_folder(folder)).await;
    }

    /// The names in `folder` after `after`, up to the end of the first page with a name that `is_enough`.
    pub(crate) async fn names(
        &self,
        folder: &str,
        mut after: String,
        is_enough: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, ArchiveError> {
        let (mut all, mut token) = (Vec::<String>::new(), None);
        loop {
            let ask = || self.store.page(folder.to_owned(), after.clone(), token.clone());
            let Page { names, next } = self.call("list", folder, CALL_LIMIT, ask).await?;
            let ends = names.last().is_some_and(|last| is_enough(last));
            all.extend(names);
            match (next, all.last()) {
                _ if ends => return Ok(all),
                (Some(next), _) if Some(&next) == token.as_ref() => return Err(endless(folder)),
                (Some(next), _) => token = Some(next),
                // Some servers end a listing early, and do not say so.
                (None, Some(last)) if self.insists && *last > after => (after, token) = (last.clone(), None),
                (None, _) => return Ok(all),
            }
        }
    }

    /// All names in `folder` after `after` that `parse` accepts, in the order of `T`.
    pub(crate) async fn list<T: Ord>(
        &self,
        folder: &str,
        after: String,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, ArchiveError> {
        let mut all: Vec<_> =
            self.names(folder, after, |_| false).await?.iter().filter_map(|name| parse(name)).collect();
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    pub(crate) async fn series(&self) -> Result<Vec<SeriesName>, ArchiveError> {
        self.list(names::SERIES, String::new(), SeriesName::parse).await
    }

    /// The series that have a folder, whether they are announced or not.
    pub(crate) async fn folders(&self) -> Result<BTreeSet<SeriesId>, ArchiveError> {
        const TOP: &str = "the folders";
        let (mut all, mut token) = (BTreeSet::new(), None);
        loop {
            let Page { names, next } = self.call("list", TOP, CALL_LIMIT, || self.store.folders(token.clone())).await?;
            all.extend(names.iter().filter_map(|name| SeriesId::parse(name)));
            match next {
                None => return Ok(all),
                next if next == token => return Err(endless(TOP)),
                next => token = next,
            }
        }
    }

    pub(crate) async fn snapshots(&self, series: SeriesId) -> Result<Vec<Stamp>, ArchiveError> {
        self.list(&series.snapshots(), String::new(), Stamp::parse).await
    }

    /// The pieces that end with the entry `index` or a later one.
    pub(crate) async fn pieces(&self, series: SeriesId, index: u64) -> Result<Vec<PieceName>, ArchiveError> {
        self.list(&series.changes(), names::from_index(index), PieceName::parse).await
    }

    /// The parts of the snapshots at the entry `index` and at later ones, each with its number.
    pub(crate) async fn parts(&self, series: SeriesId, index: u64) -> Result<Vec<(Stamp, u32)>, ArchiveError> {
        self.list(&series.parts(), names::from_index(index), Stamp::parse_part).await
    }

    /// The end that a writer has last seen. A head that is missing or damaged proves nothing, and counts as none.
    pub(crate) async fn head(&self, series: SeriesId) -> Result<Option<Stamp>, ArchiveError> {
        let head = self.text(&series.head()).await?.and_then(|text| Stamp::parse(&text));
        let later = self.heads(series, head.map_or(0, |head| head.index)).await?;
        Ok(later.into_iter().chain(head).max_by_key(|head| (head.index, head.time_ms)))
    }

    /// The heads from the entry `index` on that were written under names of their own.
    pub(crate) async fn heads(&self, series: SeriesId, index: u64) -> Result<Vec<Stamp>, ArchiveError> {
        self.list(&series.heads(), names::from_index(index), Stamp::parse).await
    }

    /// The newest lineage of a series. It is empty for a series of release 0.3.0 or older.
    pub async fn lineage(&self, series: SeriesId) -> Result<Lineage, ArchiveError> {
        let folder = series.lineages();
        for name in self.names(&folder, String::new(), |_| false).await?.iter().rev() {
            if let Some(lineage) = self.text(&format!("{folder}/{name}")).await?.and_then(|text| Lineage::decode(&text))
            {
                return Ok(lineage);
            }
        }
        Ok(Lineage::default())
    }

    /// The lineage of a series whose pieces end at `last`. A writer adds a lineage before its first piece of each term. If
    /// that object is missing, the result conflicts with the real log, and so proves no successor.
    pub(crate) async fn lineage_up_to(&self, series: SeriesId, last: u64) -> Result<Lineage, ArchiveError> {
        let mut lineage = self.lineage(series).await?;
        let (index, term) = lineage.end();
        lineage.reach(index.max(last), term);
        Ok(lineage.up_to(last))
    }

    /// True if any series has a snapshot.
    pub async fn has_data(mut self) -> Result<bool, ArchiveError> {
        self.insists = false;
        let mut all = self.folders().await?;
        all.extend(self.series().await?.iter().map(|name| name.id));
        for series in all {
            if !self.snapshots(series).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// True if there is an object at `path`, whatever it holds.
    pub(crate) async fn has(&self, path: &str) -> Result<bool, ArchiveError> {
        let (folder, name) = path.rsplit_once('/').expect("each object is in a folder");
        Ok(self.names(folder, String::new(), |_| false).await?.iter().any(|found| found == name))
    }

    /// True if a lifecycle rule has moved the snapshot to cold storage. Such rules spare small objects, so a part is tried.
    pub(crate) async fn is_cold(&self, series: SeriesId, snapshot: Stamp) -> Result<bool, ArchiveError> {
        let path = format!("{}/{}", series.parts(), snapshot.part(0));
        self.call("read", &path, CALL_LIMIT, || self.store.is_cold(path.clone())).await
    }

    /// The body of a small object; `None` if it is missing or damaged.
    pub(crate) async fn text(&self, path: &str) -> Result<Option<String>, ArchiveError> {
        match self.read(path, CALL_LIMIT).await {
            Err(error) if error.is_damage() => Ok(None),
            read => Ok(Some(String::from_utf8_lossy(&read?.1).into_owned())),
        }
    }

    /// True if the series has a head that cannot be read.
    pub(crate) async fn has_damaged_head(&self, series: SeriesId) -> Result<bool, ArchiveError> {
        let path = series.head();
        match self.call("read", &path, CALL_LIMIT, || self.store.get(path.clone())).await {
            Err(ArchiveError::Store { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(false),
            object => {
                let body = format::open_versioned(&path, object?).ok();
                Ok(body.and_then(|(_, body)| Stamp::parse(&String::from_utf8_lossy(&body))).is_none())
            }
        }
    }

    /// Reads a piece.
    pub async fn piece(&self, series: SeriesId, name: PieceName) -> Result<Piece, ArchiveError> {
        let path = format!("{}/{name}", series.changes());
        Piece::decode(&name, self.read_secret(&path).await?).map_err(|what| damaged(&path, what))
    }

    /// Reads the description of a snapshot.
    pub async fn manifest(&self, series: SeriesId, snapshot: Stamp) -> Result<Manifest, ArchiveError> {
        Ok(self.manifest_and_recipients(series, snapshot).await?.0)
    }

    /// Reads the description of a snapshot, and the public keys to which it is encrypted, as a list with commas.
    pub async fn manifest_and_recipients(
        &self,
        series: SeriesId,
        snapshot: Stamp,
    ) -> Result<(Manifest, String), ArchiveError> {
        let path = format!("{}/{snapshot}", series.snapshots());
        let (version, mut body) = self.read(&path, CALL_LIMIT).await?;
        let keys = body.split_off(if version == Version::Two { body.len().min(Manifest::BYTES) } else { body.len() });
        let manifest = Manifest::decode(body).map_err(|what| damaged(&path, what))?;
        Ok((manifest, keys.escape_ascii().to_string()))
    }

    /// Reads a part of a snapshot. All parts together are a file as `snapshot save` writes it.
    pub async fn part(&self, series: SeriesId, snapshot: Stamp, number: u32) -> Result<Bytes, ArchiveError> {
        self.read_secret(&format!("{}/{}", series.parts(), snapshot.part(number))).await
    }

    /// Reads the body of a piece or a part.
    async fn read_secret(&self, path: &str) -> Result<Bytes, ArchiveError> {
        let (version, body) = self.read(path, GET_LIMIT).await?;
        if version == Version::One {
            return Ok(body);
        }
        let mut plain = Vec::with_capacity(body.len());
        let locked = |what| ArchiveError::Encrypted { name: path.to_owned(), what };
        let read = self.identities.decrypt(&body[..]).map_err(locked)?.read_to_end(&mut plain);
        read.map(|_| plain.into()).map_err(|_| damaged(path, "was changed after its encryption".to_owned()))
    }

    async fn read(&self, path: &str, limit: Duration) -> Result<(Version, Bytes), ArchiveError> {
        match self.call("read", path, limit, || self.store.get(path.to_owned())).await {
            Err(ArchiveError::Store { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Err(damaged(path, "is missing".to_owned()))
            }
            Err(ArchiveError::Store { source, .. }) if source.kind() == COLD => {
                Err(damaged(path, format!("cannot be read: {source}")))
            }
            object => format::open_versioned(path, object?).map_err(|what| damaged(path, what)),
        }
    }

    async fn call<'a, T>(
        &self,
        action: &'static str,
        name: &str,
        limit: Duration,
        call: impl Fn() -> BoxFuture<'a, io::Result<T>>,
    ) -> Result<T, ArchiveError> {
        let late = |_| Err(io::Error::other(format!("no answer in {} s", limit.as_secs())));
        let (mut attempt, mut pause) = (1, PAUSE);
        loop {
            self.requests.fetch_add(1, Ordering::Relaxed);
            let source = match clock::timeout(&*self.rt, limit, call()).await.unwrap_or_else(late) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let attempts = match source.kind() {
                ErrorKind::ResourceBusy => BUSY_ATTEMPTS,
                ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::InvalidInput | COLD => 1,
                _ => ATTEMPTS,
            };
            if !self.insists || attempt >= attempts {
                return Err(ArchiveError::Store { action, name: name.to_owned(), source });
            }
            self.rt.sleep(pause).await;
            (attempt, pause) = (attempt + 1, PAUSE_MAX.min(pause * 2));
        }
    }
}

fn endless(folder: &str) -> ArchiveError {
    let source = io::Error::other("the server gives the same page again and again");
    ArchiveError::Store { action: "list", name: folder.to_owned(), source }
}

fn damaged(path: &str, what: String) -> ArchiveError {
    ArchiveError::Damaged { name: path.to_owned(), what }
}
