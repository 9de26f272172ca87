//! `continueFrom` in a member that starts with data. Members that return together could form a second cluster. So none runs
//! Raft before it knows what has become of the token.

use quorate_runtime::bug;

use super::holdings;
use super::record::Record;
use super::waiting::{Mender, Rounds};
use super::wire::{Refusal, Standing};
use crate::start::data_dir;
use crate::stopping::Due;

/// Waits until the start can go on. Makes a replacement due if the cluster has continued without this member. Returns true if
/// this start must force a new cluster.
pub async fn decide(mender: &Mender<'_>) -> Result<bool, String> {
    let mut rounds = Rounds::new(mender.rt, None);
    loop {
        let Some(state) = mender.desired().await? else { return Ok(false) };
        if !mender.on_disk(data_dir::has_member).await.unwrap_or(false) {
            return Ok(false);
        }
        let record = mender.on_disk(Record::read).await.map_err(|error| error.to_string())?;
        let (mut wish, mut is_served) =
            (state.continue_from.filter(|wish| !record.continued.has_used(&wish.token)), false);
        for (url, standing) in mender.ask_around(&[]).await {
            let Ok(Standing::Running(peer)) = standing else { continue };
            let theirs = &peer.intent.continued;
            if theirs.forced > record.continued.forced {
                let held = mender.on_disk(holdings::read).await.map_err(|why| why.to_string())?;
                if theirs.supersedes(&peer.history, &record.continued, &held) {
                    let due = (Due::Rejoin, format!("the cluster at {url} has continued without this member"));
                    return mender.change(|record| record.due = Some(due)).await.map(|_| false);
                }
            }
            wish.take_if(|wish| theirs.has_used(&wish.token));
            is_served |= !peer.serves_with.is_empty();
        }
        match wish {
            Some(wish) if wish.member == mender.config.name => {
                return Ok(record.forces == Some(wish.token) && !is_served);
            }
            Some(wish) if !bug!("old-majority-returns-beside-its-successor") => {
                // Alive for the probes, and no founder.
                mender.lobby.show(Some(Standing::Joining { volume: 0, founds: None }));
                let why = "continueFrom names it, and it has not answered. Start it, or remove continueFrom";
                rounds.next(mender.rt, &[(wish.member, Refusal::NotNow(why.to_owned()))]).await?;
            }
            _ => return Ok(false),
        }
    }
}
