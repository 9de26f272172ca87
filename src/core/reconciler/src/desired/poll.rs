//! Asks the other members what they want, and says whether that is enough for a change.

use futures_util::future::join_all;
use quorate_member::DesiredState;
use quorate_member::inner::ask;
use sha2::{Digest as _, Sha256};

use super::passwords::Change;
use super::presence::RESPONSE_LIMIT;
use crate::parts::Parts;
use crate::wire::{self, Intent, Presence, Refusal, Standing};

/// Stand for the members and users, and for the users with a password. Passwords are left out, so that the digests cannot
/// help to guess them.
pub fn digests(state: &DesiredState) -> (u64, u64) {
    (digest(&(&state.members, &state.users)), digest(&Vec::from_iter(state.passwords.keys())))
}

/// Never 0.
fn digest(value: &impl serde::Serialize) -> u64 {
    let json = serde_json::to_vec(value).expect("texts");
    u64::from_be_bytes(Sha256::digest(json)[..8].try_into().expect("eight bytes")) | 1
}

/// The responses of the members.
pub struct Poll {
    own: u64,
    digests: (u64, u64),
    /// The peers that run Quorate, with what they want.
    running: Vec<(u64, Intent)>,
    /// All voters but those that are known to have no desired state, such as an etcd.
    voters: Vec<u64>,
}

impl Poll {
    /// Fails if a peer wants other members or users than `state`. The file of one that stops may never change again.
    pub async fn take(parts: &Parts, state: &DesiredState) -> Result<Self, String> {
        parts.linearizer.linearize().await.map_err(|error| error.to_string())?;
        let (core, peers) = (&parts.core, ask::peers_of(&parts.core.reader.view(), parts.core.own));
        let voters = core.reader.view().conf_state().voters.clone();
        let mut poll = Self { own: core.own.0, digests: digests(state), running: Vec::new(), voters };
        let urls = Vec::from_iter(peers.iter().flat_map(|peer| peer.urls.iter().map(|url| (peer.id.0, url.clone()))));
        let ask = async |(id, url): (u64, String)| (id, wire::standing(&core.rt, &url, RESPONSE_LIMIT).await);
        for (id, response) in join_all(urls.into_iter().map(ask)).await {
            let has_no_state = match response {
                Ok(Standing::Running(peer)) => {
                    let has_no_state = peer.intent.digest == 0;
                    poll.running.push((peer.id, peer.intent));
                    has_no_state
                }
                other => matches!(other, Err(Refusal::NotHere(_))),
            };
            poll.voters.retain(|voter| !has_no_state || *voter != id);
        }
        poll.check_all(|intent| poll.has_same_users(intent), "another desired state")?;
        Ok(poll)
    }

    /// The ids of this member, and of the peers that run.
    pub fn running(&self) -> Vec<u64> {
        self.running.iter().map(|(id, _)| *id).chain([self.own]).collect()
    }

    /// Fails unless the users may be changed. Silence is no consent: the silent members may have the newer file.
    pub fn check_users(&self) -> Result<(), String> {
        self.check_majority(|intent| self.has_same_users(intent), "these users")
    }

    /// Fails unless a password may be set.
    pub fn check_password(&self, change: Change) -> Result<(), String> {
        let wants_it = |intent: &Intent| intent.wanted_passwords.contains(&change.fingerprint);
        self.check_majority(wants_it, "it")?;
        if change.goes_back {
            self.check_all(wants_it, "another one, and this one was replaced before")
        } else {
            Ok(())
        }
    }

    fn has_same_users(&self, intent: &Intent) -> bool {
        (intent.digest, intent.password_holders) == self.digests
    }

    fn check_all(&self, agrees: impl Fn(&Intent) -> bool, other: &str) -> Result<(), String> {
        let objects = |intent: &Intent| intent.digest != 0 && intent.presence == Presence::Stays && !agrees(intent);
        let found = self.running.iter().find(|(_, intent)| objects(intent));
        found.map_or(Ok(()), |(id, _)| Err(format!("the member {id:x} has {other}")))
    }

    fn check_majority(&self, agrees: impl Fn(&Intent) -> bool, what: &str) -> Result<(), String> {
        let votes_for =
            |id: &&u64| **id == self.own || self.running.iter().any(|(of, intent)| of == *id && agrees(intent));
        let (votes, all) = (self.voters.iter().filter(votes_for).count(), self.voters.len());
        if votes > all / 2 || all == 0 {
            Ok(())
        } else {
            Err(format!("only {votes} of {all} voters are known to want {what}"))
        }
    }
}
