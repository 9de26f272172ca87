//! What a starting member shows to its peers, and what it asks them.

use quorate_member::inner::Finding;
use quorate_runtime::{mark, spawn};
use quorate_types::Revision;

use super::{Failure, Starting};
use crate::decide::{Fault, Resident};
use crate::look::peers::{self, Around};
use crate::look::{disk, hashes};
use crate::restore;
use crate::waiting::{PATIENCE, Rounds};
use crate::wire::{self, Refusal};

impl Starting<'_> {
    /// Gives the volume a number, unless it has got one at this address. A copy of the volume would have that number too.
    pub(super) async fn draw_number(&mut self, is_used_up: bool) -> Result<(), Failure> {
        self.hold_directory().await?;
        let (drawn, urls) = (self.starter.rt.random_u64(), self.starter.config.advertise_peer_urls.clone());
        if is_used_up || self.volume.record.volume.is_none() || self.volume.record.volume_at != urls {
            self.note(move |record| (record.volume, record.volume_at) = (Some(drawn), urls)).await?;
        }
        Ok(())
    }

    /// Responds on the member's ports from now on.
    pub(super) fn show(&self) {
        let standing = self.own().response(self.volume.files, self.waits_for, self.process);
        self.starter.lobby.show(Some(("joining", wire::encode(&standing))));
    }

    pub(super) async fn ask_peers(&mut self) -> Result<(), Failure> {
        let (starter, rt, config) = (self.starter, self.starter.rt, &self.starter.config);
        if self.volume.files.is_none() && config.auto_join {
            if self.lock.is_none() && self.desired.is_some() {
                self.hold_directory().await?;
                starter.on_disk(restore::clear).await.map_err(|error| Refusal::Never(error.to_string()))?;
                self.volume.mark = starter.on_disk(disk::mark).await.map_err(|error| Failure::Ended(error.into()))?;
            }
            self.draw_number(false).await?;
        }
        let is_in_doubt = self.own().may_be_a_clone();
        if is_in_doubt || self.lock.is_some() {
            self.show();
        }
        // Members that restart together do not respond to each other yet, so their wait is short.
        let is_in_a_hurry = self.volume.opened.is_some() && self.desired.is_none();
        let limit = if is_in_a_hurry { config.election_timeout() / 2 } else { config.peer_dial_timeout() };
        let callers = Vec::from_iter(starter.lobby.callers().into_keys());
        let mut around =
            peers::ask(rt, self.own(), &callers, self.own().would_bootstrap(self.volume.files), limit).await;
        if let Some(listing) = self.own().listing().filter(|_| is_in_doubt) {
            let (_, response) = wire::standing_at(rt, &listing.peer_urls, limit).await;
            let is_called = starter.lobby.was_called_as(self.volume.id);
            self.at_own_address = peers::resident(self.own(), &response, self.process, is_called);
        }
        if self.volume.files.is_some_and(|files| files.lacks_lineage) {
            self.compare_data(&mut around).await;
        }
        // The promises of its original are no fault of a clone.
        let is_here = !is_in_doubt || self.at_own_address == Resident::This;
        let log_end = self.volume.log_end.filter(|_| config.auto_join && is_here && self.volume.trouble.is_none());
        if let Some((is_certain, reason)) = log_end.and_then(|end| around.broken_promise(self.own(), end)) {
            mark!("rollback_noticed_at_the_start");
            let peers = Vec::from_iter(around.responses.iter().map(|(url, _)| url.clone()));
            let found = Some((Finding::LostLog, reason.clone()));
            if is_certain {
                self.note(|record| (record.finding, record.peers) = (found, peers)).await?;
            }
            self.volume.files.get_or_insert_default().fault = Some(Fault::Log);
            self.volume.trouble = Some((reason, None));
            self.rounds = Rounds::new(rt, Some(PATIENCE).filter(|_| self.desired.is_none()));
        }
        self.around = Some(around);
        Ok(())
    }

    async fn compare_data(&mut self, around: &mut Around) {
        if let Some(opened) = self.volume.opened.as_ref().filter(|_| !hashes::in_doubt(self.own(), around).is_empty()) {
            let view = opened.stopped.store.reader().view();
            // Damage is left to the repair.
            let hash =
                spawn::run_on(&*self.starter.worker, move || view.hash_kv(Revision(0)).ok()).await.ok().flatten();
            self.hash = hash.map(|hash| (opened.stopped.cluster_id, hash));
        }
        if let Some(hash) = self.hash {
            hashes::compare(self.starter.rt, self.own(), hash, around).await;
        }
    }
}
