//! Reads the owner record again and again, and keeps it true for this member's cluster. All other tasks ask [`owns`] before
//! they change the archive.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Archiver;
use super::pieces::LOOK_EVERY;
use crate::error::ArchiveError;
use crate::owner::{Claimant, Owner};
use crate::stores::VANISHED;

/// True if the record that was read last names this member's cluster.
pub(super) fn owns(of: &Archiver) -> bool {
    let member = of.source.claimant();
    of.knowledge().owner.as_ref().is_some_and(|owner| owner.is(&member))
}

/// Reads the record anew.
pub(super) async fn read(of: &Archiver) -> Result<Option<Owner>, ArchiveError> {
    let owner = Owner::read(&of.archive).await?;
    of.knowledge().owner.clone_from(&owner);
    Ok(owner)
}

pub(super) struct Ownership<'a> {
    of: &'a Archiver,
    /// Stands for the `restore` of the desired state.
    restore: u32,
    /// True once the member has noted that there is an archive at this place.
    is_noted: bool,
    was_refused: bool,
    /// True once this process has seen its cluster as the owner.
    has_owned: bool,
    /// The stored URLs of the voters when this process first had a quorum.
    first_urls: Option<Vec<String>>,
}

impl<'a> Ownership<'a> {
    pub fn new(of: &'a Archiver) -> Self {
        Self { of, restore: 0, is_noted: false, was_refused: false, has_owned: false, first_urls: None }
    }

    pub async fn run(&mut self) {
        let of = self.of;
        let (mut due, mut had_leader, mut has_failed) = (of.rt.mono_now(), false, false);
        loop {
            let has_leader = of.source.leader().is_some();
            let has_news = std::mem::replace(&mut had_leader, has_leader) != has_leader;
            if of.rt.mono_now() >= due || (!has_failed && (has_news || (has_leader && self.wanted().is_some()))) {
                let tended = self.tend(has_leader).await;
                let was_failing = std::mem::replace(&mut has_failed, tended.is_err());
                if let Err(error) = tended {
                    if matches!(&error, ArchiveError::Store { source, .. } if source.kind() == VANISHED) {
                        self.refuse("the archive's directory is empty, so mount its volume again");
                    }
                    of.failed(!was_failing, "owner", &error);
                }
                let is_calm = has_leader && !has_failed && owns(of);
                let usual = of.settings.check_interval();
                due = of.rt.mono_now() + if is_calm { usual } else { usual.min(LOOK_EVERY) };
            }
            of.pause().await;
        }
    }

    /// Records a change of members that has come just before a stop. The only voter may return at its new URL.
    pub async fn finish(&self) -> Result<(), ArchiveError> {
        let is_due = || self.of.source.claimant().is_only_voter && owns(self.of) && self.wanted().is_some();
        if is_due() && read(self.of).await?.is_some() && is_due() {
            self.write(self.wanted()).await?;
        }
        Ok(())
    }

    /// The record that this member should write in place of the one that it has read.
    fn wanted(&self) -> Option<Owner> {
        let (of, member) = (self.of, self.of.source.claimant());
        let owner = of.knowledge().owner.clone()?;
        let writes = of.source.leader() == Some(of.own) || of.is_writing.load(Ordering::Relaxed);
        let may = if owner.is(&member) {
            writes
        } else {
            owner.yields_to(&member) || (self.has_owned && owner.has_displaced(&member))
        };
        Some(self.next(&owner, member)).filter(|next| may && *next != owner)
    }

    fn next(&self, owner: &Owner, mut member: Claimant) -> Owner {
        // A clone has stored the URL of its original. So that of the only voter is added only after a `member update`.
        let is_updated = |url: &String| self.first_urls.as_ref().is_some_and(|first| !first.contains(url));
        member.voter_urls.retain(|url| !member.is_only_voter || owner.lists(url) || is_updated(url));
        owner.held_by(&member, self.restore)
    }

    async fn tend(&mut self, has_leader: bool) -> Result<(), ArchiveError> {
        let (of, source) = (self.of, Arc::clone(&self.of.source));
        self.restore = of.on_worker(move || source.desired_restore()).await;
        // A member that replays its log knows neither its peers nor its lineage.
        let has_work = self.first_urls.is_none() || !owns(of) || self.wanted().is_some();
        let is_current = has_leader && has_work && of.source.catch_up().await.is_ok();
        let owner = read(of).await?;
        if is_current {
            let member = of.source.claimant();
            self.first_urls.get_or_insert_with(|| member.voter_urls.clone());
            let next = match &owner {
                Some(_) => self.wanted(),
                None => self.first_record(&member).await?,
            };
            if !self.write(next).await? && !owns(of) {
                // The lineage may be about to get its id.
                if std::mem::replace(&mut self.was_refused, true) || member.lineage.id() != 0 {
                    let whose = owner.map_or("another cluster".to_owned(), |owner| owner.to_string());
                    self.refuse(&format!("the archive belongs to {whose}, so give this cluster another --archive"));
                }
            }
        }
        if owns(of) {
            (self.was_refused, self.has_owned) = (false, true);
            if of.needs_takeover.swap(false, Ordering::Relaxed) {
                tracing::info!("this cluster owns the archive now");
            }
            if !self.is_noted {
                let source = Arc::clone(&of.source);
                self.is_noted = of.on_worker(move || source.note_archive()).await;
            }
        }
        of.last_index.store(if has_leader { 0 } else { last_index(of).await? }, Ordering::Relaxed);
        Ok(())
    }

    /// The record for an archive that has none, unless that has the data of another cluster.
    async fn first_record(&self, member: &Claimant) -> Result<Option<Owner>, ArchiveError> {
        let is_free = Owner::presumed(&self.of.archive, member).await?.is_none_or(|owner| owner.is(member));
        Ok(is_free.then(|| self.next(&Owner::default(), member.clone())))
    }

    /// Writes `next`, if there is one. It counts only when it is read, because another record may have won.
    async fn write(&self, next: Option<Owner>) -> Result<bool, ArchiveError> {
        let Some(next) = next else { return Ok(false) };
        next.write(&self.of.archive).await?;
        tracing::info!(owner = %next, "wrote the owner record of the archive");
        read(self.of).await.map(|_| true)
    }

    fn refuse(&self, why: &str) {
        if !self.of.needs_takeover.swap(true, Ordering::Relaxed) {
            let (place, urls) = (self.of.settings.location.word(), self.of.source.claimant().advertised);
            let url = urls.first().map_or("URL", String::as_str);
            tracing::error!(
                "cannot write to the archive: {why}. To make this cluster the owner of that place instead, run `quorateutl \
                 archive take-over --archive {place} --peer-url {url}`"
            );
        }
    }
}

/// The last entry in the newest series of this member's cluster; 0 if there is none.
async fn last_index(of: &Archiver) -> Result<u64, ArchiveError> {
    let Some(newest) = of.archive.series_in_order().await?.into_iter().rfind(|name| name.cluster == of.cluster) else {
        return Ok(0);
    };
    let head = of.archive.head(newest.id).await?.map_or(0, |head| head.index);
    Ok(of.archive.pieces(newest.id, head).await?.last().map_or(0, |piece| piece.last.index))
}
