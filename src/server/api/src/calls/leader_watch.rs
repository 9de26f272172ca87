//! Ends streams whose clients require a leader (header `hasleader`), once the member has had no leader for three
//! election timeouts.
//!
//! A client loses more when an open stream ends than when a new call is refused. So a stream survives a short time
//! without a leader, such as an election. One task checks for all streams, once per election timeout.
//!
//! `state` starts that task, and `call` subscribes each streaming call to it.

use quorate_member::Member;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, bug, select};

/// After this many checks in a row without a leader, streams end (etcd `server/etcdserver/api/v3rpc/interceptor.go`).
const LOOKS_WITHOUT_LEADER_MAX: u32 = 3;

/// Checks whether there is a leader.
pub struct LeaderWatch {
    /// How many checks have found that the leader was missing for too long.
    losses: watch::Receiver<u64>,
}

impl LeaderWatch {
    /// Starts the checks, which end when `member` stops.
    pub fn start(rt: &Rt, member: &Member) -> Self {
        let (tell, losses) = watch::channel(0);
        let (clock, member) = (rt.clone(), member.clone());
        let interval = member.config().election_timeout();
        rt.spawn(Box::pin(async move {
            let mut looks = 0;
            loop {
                select! {
                    biased;
                    () = member.stopping() => return,
                    () = clock.sleep(interval) => {}
                }
                looks = if member.raft_status().leader.is_none() { looks + 1 } else { 0 };
                if looks >= LOOKS_WITHOUT_LEADER_MAX && !bug!("stream-outlives-the-leader") {
                    tell.send_modify(|losses| *losses += 1);
                }
            }
        }));
        Self { losses }
    }

    /// Returns the signal that ends a stream that begins now. It never fires unless the client requires a leader
    /// (`is_wanted`).
    ///
    /// Only checks from now on count. The member has a leader when the stream begins, so any loss that an earlier check
    /// has seen is over.
    pub fn lost(&self, is_wanted: bool) -> LeaderLost {
        let losses_before = *self.losses.borrow();
        LeaderLost { losses: is_wanted.then(|| (self.losses.clone(), losses_before)) }
    }
}

/// Tells one stream that the leader is lost.
pub struct LeaderLost {
    /// The counter of losses, and its value when the stream began. `None` if the client does not need a leader.
    losses: Option<(watch::Receiver<u64>, u64)>,
}

impl LeaderLost {
    /// Completes when the stream has to end.
    pub async fn told(&mut self) {
        if let Some((losses, before)) = &mut self.losses
            && losses.wait_for(|losses| *losses > *before).await.is_ok()
        {
            return;
        }
        // Either the client needs no leader, or the checks have ended because the member stops. A stop ends the stream
        // in another way.
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_stream_ends_only_if_the_leader_is_lost_after_it_began() {
        let (tell, losses) = watch::channel(3);
        let watch = LeaderWatch { losses };
        let (mut wants_leader, mut does_not) = (watch.lost(true), watch.lost(false));
        assert!(wants_leader.told().now_or_never().is_none(), "the losses were before it");
        tell.send_modify(|losses| *losses += 1);
        assert!(wants_leader.told().now_or_never().is_some());
        assert!(does_not.told().now_or_never().is_none());
        assert!(watch.lost(true).told().now_or_never().is_none());
    }
}
