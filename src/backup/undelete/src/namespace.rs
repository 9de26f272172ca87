//! A namespace of Kubernetes: which keys belong to it, and when its deletion began.
//!
//! Kubernetes first marks the namespace, and only then touches its objects. So the revision before the mark has all of
//! them as they were, and none that was deleted on purpose earlier. But `kubectl delete -f` may delete objects before
//! their namespace. No history tells these two cases apart, so the operator decides about such [`EarlyDeletions`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;

use crate::deletion::is_pause;
use crate::kubernetes::{has_owner, is_object, is_opaque, is_terminating, resource};
use crate::past::{Change, KeyRange, Past, Span, UndeleteError, decoded, pair_at, successor, visit_keys};

/// Encryption keeps the length of a value, up to padding. The mark adds about 15 bytes to a namespace, and with the next
/// update the namespace controller adds five conditions of about 100 bytes each.
const MARK_BYTES_MAX: usize = 64;
const CONDITIONS_BYTES_MIN: usize = 400;

/// A namespace of Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Namespace {
    /// The API server's `--etcd-prefix`, with a slash at its end.
    pub root: Bytes,
    /// Its name.
    pub name: String,
}

/// What a history shows of the last deletion of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Teardown {
    /// It has none.
    None,
    /// It has one, but not its beginning.
    Begun,
    /// It began in this revision.
    At {
        /// The revision.
        revision: i64,
        /// The namespace was created again afterwards.
        is_undone: bool,
    },
}

/// Objects whose deletion began before that of their namespace.
#[derive(Debug, Default)]
pub struct EarlyDeletions {
    /// For each object, the revision that marked or deleted it, and its value before. The oldest deletion is first.
    pub objects: Vec<(i64, KeyValue)>,
    /// The history was compacted shortly before the first of these deletions.
    pub may_begin_earlier: bool,
}

impl Namespace {
    /// The root of an API server without `--etcd-prefix`.
    pub const USUAL_ROOT: &[u8] = b"/registry/";

    /// The namespace below the usual root that `pair` is, or that it belongs to.
    pub fn of(pair: &KeyValue) -> Option<Self> {
        let usual = Self { root: Bytes::from_static(Self::USUAL_ROOT), name: String::new() };
        let resource = usual.resource(&pair.key).filter(|_| is_object(&pair.value))?;
        let rest = str::from_utf8(&pair.key[Self::USUAL_ROOT.len() + resource.len() + 1..]).ok()?;
        let name = if resource == b"namespaces" { rest } else { rest.split_once('/')?.0 };
        Some(Self { name: name.to_owned(), ..usual })
    }

    /// The key of the namespace's own object.
    pub fn key(&self) -> Bytes {
        [&self.root[..], b"namespaces/", self.name.as_bytes()].concat().into()
    }

    /// The resource of one of its keys, such as `pods` or `example.com/widgets`.
    pub fn resource<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        resource(key, Some(&self.root))
    }

    /// Finds its last deletion in `span`.
    pub async fn teardown(&self, past: &impl Past, span: Span) -> Result<Teardown, UndeleteError> {
        let key = self.key();
        // Each life of the namespace, with its versions and the revision of its end.
        let mut lives = vec![(Vec::from_iter(pair_at(past, &key, span.oldest).await?), None)];
        let mut add = |Change { is_deletion, pair }| {
            let (versions, end) = lives.last_mut().expect("there is a life");
            if is_deletion {
                *end = Some(pair.mod_revision);
                lives.push((Vec::new(), None));
            } else if pair.mod_revision > span.oldest {
                versions.push(pair);
            }
        };
        past.changes(&KeyRange { key, end: Bytes::new() }, span, &mut add).await?;
        let mut is_undone = false;
        for (versions, end) in lives.iter().rev() {
            let is_plain = versions
                .first()
                .is_some_and(|first| !is_opaque(&first.value) || versions.len() == 1 && first.version == 1);
            // Without a mark, the key was deleted in the store, past the API server.
            match marked(versions).or(end.filter(|_| is_plain)) {
                Some(revision) if revision > span.oldest => return Ok(Teardown::At { revision, is_undone }),
                None if end.is_none() => is_undone = !versions.is_empty(),
                _ => return Ok(Teardown::Begun),
            }
        }
        Ok(Teardown::None)
    }

    /// Finds the objects that the `chosen` revisions have deleted before the namespace's `mark`.
    ///
    /// Without a choice, it finds the deletions that lead up to the mark without a pause. Objects with an owner do not
    /// count then, because controllers delete them all the time. Objects with a lease are events, and never count.
    pub async fn early_deletions(
        &self,
        past: &impl Past,
        span: Span,
        mark: i64,
        chosen: Option<RangeInclusive<i64>>,
    ) -> Result<EarlyDeletions, UndeleteError> {
        let created = pair_at(past, &self.key(), mark - 1).await?.map_or(mark, |own| own.create_revision);
        let mut began = BTreeMap::new();
        let mut note = |Change { is_deletion, pair }| {
            if self.has_object(&pair.key) && (is_deletion || is_terminating(&pair.value)) {
                began.entry(pair.key).or_insert(pair.mod_revision);
            } else {
                began.remove(&pair.key);
            }
        };
        let before = Span { oldest: span.oldest.max(created) + 1, newest: mark - 1 };
        past.changes(&folder(&self.root[..self.root.len() - 1]), before, &mut note).await?;
        let mut began = Vec::from_iter(began);
        began.sort_by_key(|(_, revision)| *revision);
        let (mut objects, mut first) = (Vec::new(), mark);
        for (key, revision) in began.into_iter().rev() {
            if chosen.as_ref().map_or_else(|| !is_pause(past, revision, first), |chosen| chosen.contains(&revision))
                && let Some(pair) = pair_at(past, &key, revision - 1).await?
                && pair.lease == 0
                && (chosen.is_some() || !has_owner(&pair.value))
            {
                objects.push((revision, pair));
                first = revision;
            }
        }
        objects.reverse();
        let may_begin_earlier = first < mark && created < span.oldest && !is_pause(past, span.oldest, first);
        Ok(EarlyDeletions { objects, may_begin_earlier })
    }

    fn has_object(&self, key: &[u8]) -> bool {
        let rest = self.resource(key).map(|resource| &key[self.root.len() + resource.len() + 1..]);
        rest.and_then(|rest| rest.strip_prefix(self.name.as_bytes())).is_some_and(|name| name.starts_with(b"/"))
    }

    /// True if `cluster` has the namespace with a mark. `earlier` is its value before the mark.
    pub async fn is_being_deleted(&self, cluster: &impl Past, earlier: &KeyValue) -> Result<bool, UndeleteError> {
        let request = RangeRequest { key: self.key(), ..RangeRequest::default() };
        let Some(present) = cluster.range(request).await?.kvs.pop() else { return Ok(false) };
        let present = decoded(&present)?;
        let has_grown = present.value.len() >= earlier.value.len() + CONDITIONS_BYTES_MIN;
        let is_same = present.create_revision == earlier.create_revision;
        Ok(is_terminating(&present.value) || (is_opaque(&present.value) && is_same && has_grown))
    }

    /// Calls `visit` for the namespace and each of its objects at `revision`. Of other namespaces it reads only one key
    /// for each resource.
    pub(crate) async fn visit(
        &self,
        past: &impl Past,
        revision: i64,
        mut visit: impl FnMut(KeyValue) -> Result<(), UndeleteError>,
    ) -> Result<(), UndeleteError> {
        let Some(own) = pair_at(past, &self.key(), revision).await? else { return Ok(()) };
        visit(own)?;
        let KeyRange { mut key, end } = folder(&self.root[..self.root.len() - 1]);
        loop {
            let request = RangeRequest {
                key,
                range_end: end.clone(),
                revision,
                limit: 1,
                keys_only: true,
                ..RangeRequest::default()
            };
            let Some(next) = past.range(request).await?.kvs.pop() else { return Ok(()) };
            let next = decoded(&next)?.key;
            key = match self.resource(&next) {
                Some(resource) => {
                    let path = [&self.root[..], resource].concat();
                    let objects = folder(&[&path[..], b"/", self.name.as_bytes()].concat());
                    visit_keys(past, &objects, revision, &mut visit).await?;
                    folder(&path).end
                }
                None => successor(&next),
            };
        }
    }
}

/// The keys that begin with `path` and a slash.
fn folder(path: &[u8]) -> KeyRange {
    KeyRange { key: [path, b"/"].concat().into(), end: [path, b"0"].concat().into() }
}

/// The revision that marked a namespace with these versions.
fn marked(versions: &[KeyValue]) -> Option<i64> {
    let is_mark = |three: &&[KeyValue]| {
        let [before, mark, after] = [0, 1, 2].map(|at| three[at].value.len());
        is_opaque(&three[1].value)
            && (before..=before + MARK_BYTES_MAX).contains(&mark)
            && after >= mark + CONDITIONS_BYTES_MIN
    };
    // An earlier mark may have been overwritten.
    let seen = versions.iter().rev().take_while(|version| is_terminating(&version.value)).last();
    seen.or_else(|| Some(&versions.windows(3).rfind(is_mark)?[1])).map(|version| version.mod_revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_of_an_encrypted_namespace_is_the_small_step_before_the_conditions() {
        let marked_among = |lengths: &[usize]| {
            let version = |(length, mod_revision): (&usize, i64)| KeyValue {
                value: format!("{:length$}", "k8s:enc:").into(),
                mod_revision,
                ..KeyValue::default()
            };
            marked(&lengths.iter().zip(1..).map(version).collect::<Vec<_>>())
        };
        assert_eq!(marked_among(&[300, 900, 920, 936, 1900, 1850]), Some(4));
        assert_eq!(marked_among(&[300, 420, 1000]), None);
    }
}
