//! Asks the processes at all addresses that a member knows what they are, and puts their answers into `decide`'s terms.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, Method};
use quorate_member::peer_http;
use quorate_runtime::{Rt, bug};
use quorate_store::Member as StoredMember;
use quorate_types::history::History;

use super::{Own, overlap, seat_of, voters};
use crate::decide::{Activity, Answer, Peer, Seat, Told};
use crate::wire::{self, Refusal, Running, Standing};

/// The answers of one round. Both lists have the same order.
#[derive(Default)]
pub struct Around {
    pub peers: Vec<Peer>,
    /// The URL at which each peer has answered, or its first one.
    pub answers: Vec<(String, Result<Standing, Refusal>)>,
}

impl Around {
    /// What the peer `index` tells of its data.
    pub fn told(&self, index: usize) -> Option<&Running> {
        self.answers[index].1.as_ref().ok()?.with_data()
    }

    pub fn history(&self, index: usize) -> Option<History> {
        self.told(index)?.history()
    }

    /// Why the log of `own`, which ends with this term and index, has lost a promise. The flag is false if the peer that says so
    /// may be of another history.
    pub fn broken_promise(&self, own: Own<'_>, log: (u64, u64)) -> Option<(bool, String)> {
        let accusations = self.peers.iter().enumerate().filter_map(|(index, peer)| {
            let Answer::Member(Told { conflicts: false, contains, .. }) = peer.answer else { return None };
            let mut promises = self.told(index).filter(|_| peer.seat != Seat::Outside)?.promises.iter();
            let (_, (term, entry)) = promises.find(|(member, promised)| *member == own.id && *promised > log)?;
            let reason = format!(
                "this member's log has gone back: it ends in term {} at entry {}, and {} has heard it in term {term}, up to \
                 entry {entry}",
                log.0, log.1, self.answers[index].0
            );
            Some((own.history.id() != 0 || contains, reason))
        });
        accusations.max()
    }
}

/// Asks the members, the addresses in the flags and in the record, and `callers`. `founds` is the cluster that this member
/// would bootstrap.
pub async fn ask(rt: &Rt, own: Own<'_>, callers: &[String], founds: Option<u64>, limit: Duration) -> Around {
    let members = own.members.iter().filter(|member| member.id.0 != own.id).map(|member| member.peer_urls.clone());
    let flags = others_in_flags(own).map(|(_, urls)| urls.clone());
    let further =
        own.record.peers.iter().chain(own.record.yielded_to.keys()).chain(callers).map(|url| vec![url.clone()]);
    let mut addresses: Vec<Vec<String>> = Vec::new();
    for mut urls in members.chain(flags).chain(further) {
        urls.retain(|url| !own.config.advertise_peer_urls.contains(url));
        if !urls.is_empty() && !addresses.iter().any(|known| overlap(known, &urls)) {
            addresses.push(urls);
        }
    }
    let answers = join_all(addresses.iter().map(|urls| standing_at(rt, own, urls, limit))).await;
    let mut volumes = Vec::from_iter(own.record.volume);
    let peers = addresses.iter().zip(&answers).map(|(urls, (_, standing))| {
        let member = own.members.iter().find(|member| member.id.0 != own.id && overlap(&member.peer_urls, urls));
        let name = others_in_flags(own).find(|(_, listed)| overlap(listed, urls)).map(|(name, _)| name);
        let before = urls.iter().find_map(|url| own.record.yielded_to.get(url));
        let place = Place {
            seat: member.map(|member| member.id.0),
            name,
            has_called: before.is_some() || overlap(urls, callers),
        };
        let answer = match standing {
            Ok(Standing::Running(its)) => {
                // A removed member may still believe in this one as its leader. Being followed alone proves nothing: a new
                // bootstrap with the same flags has the same ID.
                let is_left_over = its.leader == own.id && own.removed.iter().any(|id| id.0 == its.id);
                let activity = match its.serves_with.is_empty() || is_left_over {
                    true => Activity::Runs,
                    // Release 0.4.0 does not say whether it is current, but a leader steps down without a quorum.
                    false if its.is_current || (its.name.is_empty() && its.leader == its.id) => Activity::Serves,
                    false => Activity::Follows,
                };
                Answer::Member(told(own, &place, its, activity))
            }
            Ok(Standing::Joining { waits: Some(waits), .. }) => {
                let activity =
                    if waits.would_vote { Activity::Waits { forces: waits.forces } } else { Activity::Stuck };
                Answer::Member(told(own, &place, &waits.with, activity))
            }
            Ok(Standing::Joining { volume, founds: its, .. }) => {
                // Two names in the flags may lead to one process.
                let is_new = !volumes.contains(volume);
                volumes.extend(name.map(|_| *volume));
                Answer::Empty { would_bootstrap: is_new && its.is_some() && *its == founds }
            }
            Ok(Standing::Repairing { .. }) => Answer::Member(Told::default()),
            Err(Refusal::NotHere(_)) => Answer::Etcd,
            Err(_) => Answer::Silent,
        };
        let served = before.and_then(|text| History::decode(text));
        let survivor = own.desired.and_then(|state| state.continue_from.as_ref()).map(|wish| &wish.member);
        Peer {
            is_in_flags: name.is_some(),
            seat: seat_of(member),
            is_survivor: survivor.is_some() && (name == survivor || member.map(|member| &member.name) == survivor),
            was_in_the_way: served.as_ref().is_some_and(|its| !own.history.contains(its)),
            was_related: served.is_some_and(|its| !own.history.is_unrelated_to(&its)),
            answer,
        }
    });
    Around { peers: peers.collect(), answers }
}

/// An etcd of another cluster counts as no answer.
async fn standing_at(rt: &Rt, own: Own<'_>, urls: &[String], limit: Duration) -> (String, Result<Standing, Refusal>) {
    let (url, standing) = wire::standing_at(rt, urls, limit).await;
    if matches!(standing, Err(Refusal::NotHere(_))) && own.listing().is_some() {
        let listed = peer_http::call(rt, &url, Method::GET, "/members", HeaderMap::new(), Bytes::new(), limit).await;
        if !listed.is_ok_and(|(.., body)| {
            wire::decode::<Vec<StoredMember>>(&body).is_ok_and(|all| all.iter().any(|it| it.id.0 == own.id))
        }) {
            return (url, Err(Refusal::NotNow("it is an etcd that does not list this member".to_owned())));
        }
    }
    (url, standing)
}

fn others_in_flags<'a>(own: Own<'a>) -> impl Iterator<Item = &'a (String, Vec<String>)> {
    own.config.initial_cluster.iter().filter(move |(name, _)| *name != own.config.name)
}

/// What a member knows of an address.
struct Place<'a> {
    /// The ID that its files list there.
    seat: Option<u64>,
    /// The name that its flags give there.
    name: Option<&'a String>,
    has_called: bool,
}

/// Release 0.4.0 tells no name, flags or URLs, so it is taken at its word.
fn told(own: Own<'_>, place: &Place<'_>, its: &Running, activity: Activity) -> Told {
    let (theirs, is_older) = (its.history().unwrap_or_default(), its.name.is_empty());
    let lists =
        |name: &String, urls: &[String]| its.members.iter().any(|it| it.name == *name && overlap(&it.peer_urls, urls));
    let here = its.members.iter().find(|member| own.advertises(&member.peer_urls));
    // Without files, this member's ID is the one in the flags of a peer that its own flags name.
    let is_founder = is_older && own.members.is_empty() && place.name.is_some();
    let has_id = its.serves_with.contains(&own.id) || its.members.iter().any(|member| member.id.0 == own.id);
    let is_called = place.has_called || (is_older && place.seat.is_some());
    // The cluster that this one was forced from goes on, and will differ with its next entry.
    let is_parent = place.seat.is_none() && theirs.id() != 0 && theirs.id() == own.history.parent();
    let wish = own.desired.and_then(|state| state.continue_from.as_ref());
    let (used, continued) = (&its.intent.continued, &own.record.continued);
    Told {
        activity,
        has_that_seat: place.seat == Some(its.id),
        conflicts: own.history.conflict(&theirs).is_some() || (is_parent && activity == Activity::Serves),
        is_related: !own.history.is_unrelated_to(&theirs),
        has_this_in_flags: its.flags.iter().any(|(name, urls)| *name == own.config.name && own.advertises(urls)),
        is_smaller: voters(&its.members) < voters(own.members),
        contains: theirs.contains(own.history) || bug!("replaced-without-a-proof"),
        lacks_data: false,
        lists_id: its.id != own.id && here.map_or(is_founder || (has_id && is_called), |member| member.id.0 == own.id),
        lists_address: here.is_some(),
        is_meant: place.name.is_some_and(|name| is_older || *name == its.name)
            || others_in_flags(own).any(|(name, urls)| lists(name, urls))
            || (others_in_flags(own).next().is_none()
                && (is_older || here.is_some_and(|it| it.name == own.config.name))),
        knows_volume: own.record.volume.is_some_and(|volume| its.founders.contains(&volume)),
        knows_token: wish.is_some_and(|wish| used.has_used(&wish.token)),
        has_left: used.has_left(continued),
        supersedes: used.supersedes(continued, own.desired),
    }
}
