//! Keeps a member that starts with data from forming a second cluster among the desired members. It runs Raft only when it knows
//! what has become of `continueFrom`, and when no other history has taken the place of its own.

use quorate_runtime::bug;
use quorate_types::MemberId;

use super::holdings;
use super::record::Record;
use super::waiting::{Mender, Rounds};
use super::wire::{Refusal, Running, Standing};
use crate::config::desired::DesiredState;
use crate::history;
use crate::start::data_dir;
use crate::stopping::Due;

const SUCCEEDED: &str = "it has served another history, which is not proven to contain this member's data. Nothing was replaced. \
    Empty the volumes of the side that you give up";
const AWAITED: &str =
    "continueFrom names it, and it has not answered. Start it, or name another member with a new token";

enum Decision {
    Start,
    Force,
    /// The peers that are in the way, and why.
    Wait(Vec<String>, &'static str),
}

/// Waits until the start can go on. Makes a replacement due if the cluster has continued without this member. Returns true if
/// this start must force a new cluster.
pub async fn decide(mender: &Mender<'_>) -> Result<bool, String> {
    let mut rounds = Rounds::new(mender.rt, None);
    while let Some(state) = mender.desired().await?
        && mender.on_disk(data_dir::has_member).await.unwrap_or(false)
    {
        let (peers, why) = match look(mender, &state).await? {
            Decision::Start => break,
            Decision::Force => return Ok(true),
            Decision::Wait(peers, why) => (peers, why),
        };
        // Alive for the probes, and no founder.
        mender.lobby.show(Some(Standing::Joining { volume: 0, founds: None }));
        rounds.next(mender.rt, &[(peers.join(","), Refusal::NotNow(why.to_owned()))]).await?;
    }
    Ok(false)
}

async fn look(mender: &Mender<'_>, state: &DesiredState) -> Result<Decision, String> {
    let record = mender.on_disk(Record::read).await.map_err(|error| error.to_string())?;
    let saved = mender.on_disk(history::file::read).await.map_err(|error| error.to_string())?;
    let (own, saved) = saved.map_or((MemberId(0), Default::default()), |((own, _), history)| (own, history));
    let has_left = |peer: &Running| peer.intent.continued.has_left(&record.continued);
    let (mut fellows, mut others, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    for (url, standing) in mender.ask_around(&[]).await {
        match standing {
            Ok(Standing::Running(peer))
                if has_left(&peer) || peer.history().is_some_and(|its| saved.conflict(&its).is_some()) =>
            {
                others.push((url, peer))
            }
            Ok(Standing::Running(peer)) => fellows.push(peer),
            Ok(_) => {}
            Err(_) => silent.push(url),
        }
    }
    let wish = state.continue_from.as_ref().filter(|wish| {
        !record.continued.has_used(&wish.token)
            && !fellows.iter().any(|peer| peer.intent.continued.has_used(&wish.token))
    });
    let is_named = wish.is_some_and(|wish| wish.member == mender.config.name);
    let is_served = fellows.iter().any(|peer| peer.serves_with.contains(&own.0));
    if let Some((url, peer)) = others.iter().find(|(_, peer)| has_left(peer) && !is_served) {
        let (theirs, is_given_up) =
            (peer.history().unwrap_or_default(), peer.intent.continued.supersedes(&record.continued, state));
        // The WAL is read only if the history's file leaves a chance.
        let is_contained = async || {
            theirs.contains(&saved) && mender.on_disk(holdings::read).await.is_ok_and(|held| theirs.contains(&held))
        };
        if (is_given_up && !theirs.is_unrelated_to(&saved)) || is_contained().await {
            let due = (Due::Rejoin, format!("the cluster at {url} has continued without this member"));
            return mender
                .change(|record| (record.due, record.rivals) = (Some(due), Vec::new()))
                .await
                .map(|_| Decision::Start);
        }
    }
    // A cluster that has served stays in the way while it restarts, unless this member's side has begun to run again.
    let lingers = |url: &String| record.rivals.contains(url) && fellows.is_empty() && !is_named;
    others.retain(|(url, peer)| !is_served && (has_left(peer) || !peer.serves_with.is_empty() || lingers(url)));
    let rivals = Vec::from_iter(others.into_iter().map(|(url, _)| url).chain(silent.into_iter().filter(lingers)));
    if rivals != record.rivals {
        let rivals = rivals.clone();
        mender.change(|record| record.rivals = rivals).await?;
    }
    Ok(match wish {
        _ if is_served => Decision::Start,
        _ if !rivals.is_empty() => Decision::Wait(rivals, SUCCEEDED),
        Some(wish) if is_named && record.forces.as_ref() == Some(&wish.token) => Decision::Force,
        Some(wish) if !is_named && !bug!("old-majority-returns-beside-its-successor") => {
            Decision::Wait(vec![wish.member.clone()], AWAITED)
        }
        _ => Decision::Start,
    })
}
