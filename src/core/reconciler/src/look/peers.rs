//! Asks the processes at all addresses that a member knows what they are, and puts that into `decide`'s terms.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, Method};
use quorate_member::peer_http;
use quorate_runtime::{Rt, bug};
use quorate_store::Member as StoredMember;
use quorate_types::lineage::Lineage;

use super::{Own, overlap, seat_of, voters};
use crate::decide::{Activity, Peer, PeerResponse, Reason, Resident, Seat, Told};
use crate::wire::{self, Refusal, Response, Running, Standing};

/// The responses of one round. Both lists have the same order.
#[derive(Default)]
pub struct Around {
    pub peers: Vec<Peer>,
    /// The URL at which each peer has responded, or its first one.
    pub responses: Vec<(String, Response)>,
}

impl Around {
    /// What the peer `index` tells of its data.
    pub fn told(&self, index: usize) -> Option<&Running> {
        self.responses[index].1.as_ref().ok()?.with_data()
    }

    pub fn lineage(&self, index: usize) -> Option<Lineage> {
        self.told(index)?.lineage()
    }

    /// The URL and the lineage of the peer that `reason` names, if this member gives way to it.
    pub fn in_the_way(&self, reason: Reason) -> Option<(String, String)> {
        let Reason::InTheWay(index) = reason else { return None };
        Some((self.responses[index].0.clone(), self.told(index)?.lineage.clone()))
    }

    /// The numbers of the volumes with which the volume `own` bootstraps a cluster.
    pub fn first_volumes(&self, own: u64) -> Vec<u64> {
        let mut empty = vec![own];
        for (peer, (_, standing)) in self.peers.iter().zip(&self.responses) {
            match standing {
                Ok(Standing::Running(its)) if its.first_volumes.contains(&own) => return its.first_volumes.clone(),
                Ok(Standing::Joining { volume, .. }) if peer.is_in_flags => empty.push(*volume),
                _ => {}
            }
        }
        empty.sort_unstable();
        empty
    }

    /// Why the log of `own`, which ends with this term and index, has lost a promise. The flag is false if the peer that says so
    /// may be of another lineage.
    pub fn broken_promise(&self, own: Own<'_>, log: (u64, u64)) -> Option<(bool, String)> {
        let accusations = self.peers.iter().enumerate().filter_map(|(index, peer)| {
            let PeerResponse::Member(Told { conflicts: false, contains, .. }) = peer.response else { return None };
            let mut promises = self.told(index).filter(|_| peer.seat != Seat::Outside)?.promises.iter();
            let (_, (term, entry)) = promises.find(|(member, promised)| *member == own.id && *promised > log)?;
            let reason = format!(
                "this member's log has gone back: it ends in term {} at entry {}, and {} has heard it in term {term}, up to \
                 entry {entry}",
                log.0, log.1, self.responses[index].0
            );
            Some((own.lineage.id() != 0 || contains, reason))
        });
        accusations.max()
    }
}

/// Asks at all [`addresses`]. `bootstraps` is the cluster that this member would bootstrap.
pub async fn ask(rt: &Rt, own: Own<'_>, callers: &[String], bootstraps: Option<u64>, limit: Duration) -> Around {
    let addresses = addresses(own, callers);
    let responses = join_all(addresses.iter().map(|urls| standing_at(rt, own, urls, limit))).await;
    let peers = facts(own, callers, bootstraps, addresses.iter().zip(responses.iter().map(|(_, response)| response)));
    Around { peers, responses }
}

async fn standing_at(rt: &Rt, own: Own<'_>, urls: &[String], limit: Duration) -> (String, Response) {
    let (url, standing) = wire::standing_at(rt, urls, limit).await;
    if matches!(standing, Err(Refusal::NotHere(_))) && own.listing().is_some() {
        let listed = peer_http::call(rt, &url, Method::GET, "/members", HeaderMap::new(), Bytes::new(), limit).await;
        let members: Option<Vec<_>> = listed.ok().and_then(|(.., body)| wire::decode(&body).ok());
        return (url, foreign_etcd(own, &members.unwrap_or_default()).map_or(standing, Err));
    }
    (url, standing)
}

/// An etcd with these `members` counts as no response if it is of another cluster.
pub fn foreign_etcd(own: Own<'_>, members: &[StoredMember]) -> Option<Refusal> {
    let is_foreign = own.listing().is_some() && members.iter().all(|it| it.id.0 != own.id);
    is_foreign.then(|| Refusal::NotNow("it is an etcd that does not list this member".to_owned()))
}

/// Who has given this `response` at the address at which the files list this member. `is_called` is true if a peer has called
/// this process by that member's ID.
pub fn resident(own: Own<'_>, response: &Response, process: u64, is_called: bool) -> Resident {
    match response {
        Ok(Standing::Joining { waits: Some(its), .. }) if its.process == process => Resident::This,
        Ok(Standing::Running(its)) if its.id == own.id => Resident::Original,
        Err(Refusal::NotHere(_)) => Resident::Original,
        _ if is_called => Resident::This,
        _ => Resident::Unknown,
    }
}

/// The URLs of each other process that this member knows: from its membership, its flags, its record, and `callers`.
pub fn addresses(own: Own<'_>, callers: &[String]) -> Vec<Vec<String>> {
    let members = own.members.iter().filter(|member| member.id.0 != own.id).map(|member| &member.peer_urls[..]);
    let flags = others_in_flags(own).map(|(_, urls)| &urls[..]);
    let further = own.record.peers.iter().chain(own.record.yielded_to.keys()).chain(callers).map(std::slice::from_ref);
    let mut addresses: Vec<Vec<String>> = Vec::new();
    for urls in members.chain(flags).chain(further) {
        if !addresses.iter().any(|known| overlap(known, urls)) {
            let urls = Vec::from_iter(urls.iter().filter(|url| !own.config.advertise_peer_urls.contains(url)).cloned());
            addresses.extend(Some(urls).filter(|urls| !urls.is_empty()));
        }
    }
    addresses
}

/// Puts the response from each of the [`addresses`] into `decide`'s terms.
pub fn facts<'a>(
    own: Own<'_>,
    callers: &[String],
    bootstraps: Option<u64>,
    responses: impl Iterator<Item = (&'a Vec<String>, &'a Response)>,
) -> Vec<Peer> {
    let mut volumes = Vec::from_iter(own.record.volume);
    let peers = responses.map(|(urls, standing)| {
        let member = own.members.iter().find(|member| member.id.0 != own.id && overlap(&member.peer_urls, urls));
        let name = others_in_flags(own).find(|(_, listed)| overlap(listed, urls)).map(|(name, _)| name);
        let before = urls.iter().find_map(|url| own.record.yielded_to.get(url));
        let address = KnownAddress {
            seat: member.map(|member| member.id.0),
            name,
            has_called: before.is_some() || overlap(urls, callers),
        };
        let response = match standing {
            Ok(Standing::Running(its)) => {
                // A removed member may still believe in this one as its leader. Being followed alone proves nothing: a new
                // bootstrap with the same flags has the same ID.
                let is_left_over = its.leader == own.id && own.removed.iter().any(|id| id.0 == its.id);
                let activity = match its.serves_with.is_empty() || is_left_over {
                    true => Activity::Runs,
                    false if its.is_current => Activity::Serves,
                    false => Activity::Follows,
                };
                PeerResponse::Member(told(own, &address, its, activity))
            }
            Ok(Standing::Joining { waits: Some(waits), .. }) => {
                let activity =
                    if waits.would_vote { Activity::Waits { forces: waits.forces } } else { Activity::Stuck };
                PeerResponse::Member(told(own, &address, &waits.with, activity))
            }
            Ok(Standing::Joining { volume, bootstraps: its, .. }) => {
                // Two names in the flags may lead to one process.
                let is_new = !volumes.contains(volume);
                volumes.extend(name.map(|_| *volume));
                PeerResponse::Empty { would_bootstrap: is_new && its.is_some() && *its == bootstraps }
            }
            Ok(Standing::Repairing { .. }) => PeerResponse::Member(Told::default()),
            Err(Refusal::NotHere(_)) => PeerResponse::Etcd,
            Err(_) => PeerResponse::Silent,
        };
        let served = before.and_then(|text| Lineage::decode(text));
        let survivor = own.desired.and_then(|state| state.continue_from.as_ref()).map(|wish| &wish.member);
        Peer {
            is_in_flags: name.is_some(),
            seat: seat_of(member),
            is_survivor: survivor.is_some() && (name == survivor || member.map(|member| &member.name) == survivor),
            was_in_the_way: served.as_ref().is_some_and(|its| !own.lineage.contains(its)),
            was_related: served.is_some_and(|its| !own.lineage.is_unrelated_to(&its)),
            response,
        }
    });
    peers.collect()
}

fn others_in_flags<'a>(own: Own<'a>) -> impl Iterator<Item = &'a (String, Vec<String>)> {
    own.config.initial_cluster.iter().filter(move |(name, _)| *name != own.config.name)
}

/// What a member knows of an address.
struct KnownAddress<'a> {
    /// The ID that its files list there.
    seat: Option<u64>,
    /// The name that its flags give there.
    name: Option<&'a String>,
    has_called: bool,
}

fn told(own: Own<'_>, address: &KnownAddress<'_>, its: &Running, activity: Activity) -> Told {
    let theirs = its.lineage().unwrap_or_default();
    let lists =
        |name: &String, urls: &[String]| its.members.iter().any(|it| it.name == *name && overlap(&it.peer_urls, urls));
    let here = its.members.iter().find(|member| own.advertises(&member.peer_urls));
    let has_id = its.members.iter().any(|member| member.id.0 == own.id);
    // The cluster that this one was forced from goes on, and will differ with its next entry.
    let is_parent = address.seat.is_none() && theirs.id() != 0 && theirs.id() == own.lineage.parent();
    let wish = own.desired.and_then(|state| state.continue_from.as_ref());
    let (used, continued) = (&its.intent.continued, &own.record.continued);
    Told {
        activity,
        has_that_seat: address.seat == Some(its.id),
        conflicts: own.lineage.conflict(&theirs).is_some() || (is_parent && activity == Activity::Serves),
        is_related: !own.lineage.is_unrelated_to(&theirs),
        has_this_in_flags: its.flags.iter().any(|(name, urls)| *name == own.config.name && own.advertises(urls)),
        is_smaller: voters(&its.members) < voters(own.members),
        contains: theirs.contains(own.lineage) || bug!("replaced-without-a-proof"),
        lacks_data: false,
        lists_id: its.id != own.id && here.map_or(has_id && address.has_called, |member| member.id.0 == own.id),
        lists_address: here.is_some(),
        is_meant: address.name.is_some_and(|name| *name == its.name)
            || others_in_flags(own).any(|(name, urls)| lists(name, urls))
            || (others_in_flags(own).next().is_none() && here.is_some_and(|it| it.name == own.config.name)),
        knows_volume: own.record.volume.is_some_and(|volume| its.first_volumes.contains(&volume)),
        knows_token: wish.is_some_and(|wish| used.has_used(&wish.token)),
        has_left: used.has_left(continued),
        supersedes: used.supersedes(continued, own.desired),
    }
}
