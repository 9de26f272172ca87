//! This member's lineage (`quorate_types::lineage`). The apply loop extends it, `file` keeps it over a restart, and
//! the reconciler compares it with those of the peers.

pub mod archive_note;
pub mod file;
pub mod record_file;

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_proto::raftpb::{Entry, EntryType};
use quorate_raft::wal::{self, LoggedRecord, WalError};
use quorate_runtime::Rt;
use quorate_runtime::sync::Notify;
use quorate_types::Url;
use quorate_types::lineage::Lineage;

use crate::config::MemberConfig;
use crate::data::old_entries::LoggedRequest;

/// What an operator can do if two lineages conflict.
pub const CHOOSE: &str = "Nothing was replaced. If volumes are missing, mount them. To keep this member's data, stop the \
    other members, move their data away, and start this one once with --force-new-cluster. To keep theirs, move this \
    member's data away and let it join anew (docs/data-safety.md)";

/// No cluster has more members.
const REFUSED_MAX: usize = 32;

/// The lineage of a running member.
#[derive(Default)]
pub struct OwnLineage {
    lineage: Mutex<Lineage>,
    /// The peer URLs of processes that were refused for their lineage since `monitor` last looked.
    refused: Mutex<BTreeSet<String>>,
    /// The longest lineage that a peer has shown, and that has fitted this one then.
    foreseen: Mutex<Lineage>,
    /// Notified when the lineage should be saved.
    pub changed: Notify,
    pub has_refused: Notify,
}

impl OwnLineage {
    pub fn new(lineage: Lineage) -> Self {
        Self { lineage: Mutex::new(lineage), ..Self::default() }
    }

    /// The lineage. Changes through the guard are saved only with the next [`OwnLineage::change`].
    pub fn lock(&self) -> MutexGuard<'_, Lineage> {
        self.lineage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A copy of the lineage.
    pub fn get(&self) -> Lineage {
        self.lock().clone()
    }

    /// Changes the lineage, and has it saved.
    pub fn change(&self, change: impl FnOnce(&mut Lineage)) {
        change(&mut self.lock());
        self.changed.notify_one();
    }

    /// Notes that a process with these peer URLs, separated by commas, was refused for its lineage.
    pub(crate) fn note_refused(&self, urls: &str) {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let room = REFUSED_MAX - refused.len();
        refused.extend(urls.split(',').filter(|url| Url::parse(url).is_ok()).take(room).map(str::to_owned));
        self.has_refused.notify_one();
    }

    /// Notes the lineage of a peer, which may be ahead of this one.
    pub(crate) fn note_accepted(&self, theirs: Lineage) {
        let mut foreseen = self.foreseen.lock().unwrap_or_else(PoisonError::into_inner);
        if theirs.end() > foreseen.end() {
            *foreseen = theirs;
        }
    }

    /// True if a peer has committed another request at this index in this same term.
    pub(crate) fn is_contradicted(&self, index: u64, term: u64, request_id: u64) -> bool {
        let foreseen = self.foreseen.lock().unwrap_or_else(PoisonError::into_inner);
        let conflicts = |id| {
            let mut entry = Lineage::default();
            entry.note(index, term, id);
            foreseen.conflict(&entry).is_some()
        };
        foreseen.common_end(&self.lock()).is_some() && conflicts(request_id) && !conflicts(0)
    }

    /// The peer URLs that were refused since the last call.
    pub fn take_refused(&self) -> Vec<String> {
        Vec::from_iter(std::mem::take(&mut *self.refused.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

/// Describes each small file beside the data that is damaged or missing. `has_served` is true if the database names its
/// lineage, so that the file of the lineage must be there. Blocking.
///
/// # Errors
/// A file cannot be read.
pub fn faults(rt: &Rt, config: &MemberConfig, has_served: bool) -> std::io::Result<Vec<String>> {
    let of_lineage = "the file is damaged or missing. The next start writes it again, from what is left, the database and \
        the WAL";
    let of_archive = "the file differs from its checksum in quorate.history. The member writes both again when it sees \
        its archive";
    let found = [
        (file::path(config), (has_served && !file::is_whole(rt, config)?).then_some(of_lineage)),
        (record_file::path(config), record_file::fault(rt, config)?),
        (archive_note::path(config), (!archive_note::is_whole(rt, config)?).then_some(of_archive)),
    ];
    Ok(found.into_iter().filter_map(|(path, what)| Some(format!("{}: {}", path.display(), what?))).collect())
}

/// The id of the entry's request; 0 if it has none.
pub fn request_id(entry: &Entry) -> u64 {
    let data = entry.data.clone().filter(|_| entry.r#type() == EntryType::EntryNormal);
    data.and_then(|data| LoggedRequest::decode(data).ok()).map_or(0, |request| request.id())
}

/// The entries of a WAL that matter for its lineage: those up to the first request of each term, and the last one.
#[derive(Default)]
pub struct LogOutline {
    /// The first and the last index, the term, and the id of the request at the first index.
    runs: Vec<(u64, u64, u64, u64)>,
}

impl LogOutline {
    /// Reads the whole WAL, up to any error. Also returns its commit index. Blocking.
    pub fn read(rt: &Rt, config: &MemberConfig) -> (Self, u64, Result<(), WalError>) {
        let (mut outline, mut commit) = (Self::default(), 0);
        let visited = wal::verify_records(rt, &config.wal_path(), |record| match record {
            LoggedRecord::Entry(entry) => outline.push(&entry),
            LoggedRecord::HardState(state) => commit = commit.max(state.commit()),
            LoggedRecord::Snapshot(snapshot) => outline.push_snapshot(snapshot.index(), snapshot.term(), commit),
            LoggedRecord::Metadata(_) => {}
        });
        (outline, commit, visited.map(drop))
    }

    /// Adds the next entry of the WAL. It replaces all entries from its index on.
    pub fn push(&mut self, entry: &Entry) {
        let (index, term) = (entry.index(), entry.term());
        self.cut_after(index.saturating_sub(1));
        match self.runs.last_mut() {
            Some((_, last, of_term, id)) if *of_term == term && *id != 0 => *last = index,
            _ => self.runs.push((index, index, term, request_id(entry))),
        }
    }

    /// Adds a snapshot record. Unless the WAL has its entry, it replaces the entries after `commit`.
    fn push_snapshot(&mut self, index: u64, term: u64, commit: u64) {
        if !self.runs.iter().any(|&(first, last, of_term, _)| of_term == term && (first..=last).contains(&index))
            && self.runs.first().is_some_and(|(first, ..)| *first <= index)
        {
            // The record of a leader's snapshot may follow the commit index that came with it.
            self.cut_after(if commit < index { commit } else { 0 });
        }
    }

    /// Forgets the entries after `index`.
    pub fn cut_after(&mut self, index: u64) {
        while self.runs.pop_if(|(first, ..)| *first > index).is_some() {}
        self.runs.last_mut().into_iter().for_each(|(_, last, ..)| *last = index.min(*last));
    }

    /// Adds the entries up to `commit` to `lineage`. Fails if the two conflict.
    pub fn add_to(mut self, lineage: &mut Lineage, commit: u64) -> Result<(), String> {
        self.cut_after(commit);
        let add = |lineage: &mut Lineage| {
            for &(first, last, term, id) in &self.runs {
                lineage.note(first, term, id);
                lineage.reach(last, term);
            }
        };
        let mut alone = Lineage::default();
        add(&mut alone);
        lineage.conflict(&alone).map_or(Ok(()), Err)?;
        add(lineage);
        Ok(())
    }
}
