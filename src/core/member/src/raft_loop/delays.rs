//! Logs the delays from which `quorateutl explain` reads an incident: this member's pauses, slow writes of its WAL, silent
//! peers, and writes that wait. Steps of its wall clock are logged too. The prober logs the round trips.
//!
//! A delay is logged when it ends. While it lasts, it is logged after a second and then each time that it has doubled.
//! A pause of this member counts for no other delay.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::transport::LINK_HEARTBEAT_INTERVAL;
use quorate_runtime::clock::{MonoTime, WallTime};
use quorate_types::{GoDuration, MemberId};

use super::limits::RaftLimits;

/// A delay is logged from a quarter of the election timeout on, and always from this length on.
const LIMIT_MAX: Duration = Duration::from_millis(250);

const FIRST_REPORT: Duration = Duration::from_secs(1);

/// What the raft loop waits for.
#[derive(Default)]
pub struct Delays {
    wal: Wait,
    writes: Wait,
    peers: BTreeMap<MemberId, Wait>,
    /// Both clocks at the last tick.
    clocks: Option<(MonoTime, WallTime)>,
    /// How long writes of the WAL have kept the loop's own thread since the last tick.
    pub in_own_writes: Duration,
}

/// A wait for a counter to change.
#[derive(Default)]
struct Wait {
    /// The counter, and the look that first saw it.
    seen: Option<(u64, MonoTime)>,
    limit: Duration,
    /// Its age at the last look, and at the last report.
    age: Duration,
    told: Duration,
}

/// The length of a delay, and whether it goes on.
type Delay = (Duration, bool);

impl Wait {
    /// `counter` is `None` if nothing is awaited. `limit` holds for a wait that begins now.
    fn look(&mut self, now: MonoTime, pause: Duration, counter: Option<u64>, limit: Duration) -> Option<Delay> {
        self.seen.iter_mut().for_each(|(_, since)| *since = (*since + pause).min(now));
        let age = self.seen.map(|(_, since)| now - since);
        if counter == self.seen.map(|(counter, _)| counter) {
            self.age = age?;
            let is_due = self.age >= self.limit.max(FIRST_REPORT).max(2 * self.told);
            self.told = if is_due { self.age } else { self.told };
            return is_due.then_some((self.age, true));
        }
        let ended = std::mem::replace(self, Self { seen: counter.map(|it| (it, now)), limit, ..Self::default() });
        // The counter may have changed right after the last look.
        age.filter(|_| ended.age >= ended.limit).map(|age| (age, false))
    }
}

/// What the raft loop sees at a tick.
pub struct Tick {
    pub now: MonoTime,
    pub wall: WallTime,
    pub late: Duration,
    /// The number of the write of the WAL that is under way.
    pub write: Option<u64>,
    /// The applied index, if writes wait.
    pub stalled_at: Option<u64>,
    /// For each peer, a counter of what has arrived from it.
    pub heard: Vec<(MemberId, u64)>,
    pub leader: Option<MemberId>,
}

impl Delays {
    /// Logs the delays that have ended, or that have doubled.
    pub fn log(&mut self, own: MemberId, limits: &RaftLimits, tick: Tick) {
        let Tick { now, wall, late, write, stalled_at, heard, leader } = tick;
        let limit = LIMIT_MAX.min(limits.election / 4);
        let tell = |report: Option<Delay>, peer: Option<MemberId>, what: &str| {
            let Some((took, ongoing)) = report else { return };
            let took = GoDuration::from_millis(took.as_millis() as u64);
            let remote_peer_id = peer.map(tracing::field::display);
            tracing::warn!(local_member_id = %own, remote_peer_id, %took, ongoing, "{what}");
        };
        if let Some((then, wall_then)) = self.clocks.replace((now, wall)) {
            let nanos =
                wall.unix_nanos().wrapping_sub(wall_then.unix_nanos()).cast_signed() - (now - then).as_nanos() as i64;
            if Duration::from_nanos(nanos.unsigned_abs()) >= LIMIT_MAX {
                let by = GoDuration { nanos: nanos / 1_000_000 * 1_000_000 };
                tracing::warn!(local_member_id = %own, %by, "the clock of this machine was stepped");
            }
        }
        let ended = |took: Duration| (took >= limit).then_some((took, false));
        let writing = std::mem::take(&mut self.in_own_writes).min(late);
        tell(ended(late - writing), None, "this member did not run: it was paused, or got no CPU time");
        let pause = if late >= limit { late } else { Duration::ZERO };

        let write = self.wal.look(now, pause, write, limit);
        tell(ended(writing).or(write), None, "a write of the WAL is slow");

        let stall = self.writes.look(now, pause, stalled_at, 2 * limit);
        tell(stall, None, "writes wait, and none is applied");

        self.peers.retain(|peer, _| heard.iter().any(|(id, _)| id == peer));
        for (peer, counter) in heard {
            let has_heartbeats = leader == Some(own) || leader == Some(peer);
            let interval = if has_heartbeats { limits.heartbeat } else { LINK_HEARTBEAT_INTERVAL };
            let silence = self.peers.entry(peer).or_default().look(now, pause, Some(counter), interval + limit);
            tell(silence, Some(peer), "nothing arrives from the peer");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports for looks at these tenths of a second, each with a pause before it and with its counter.
    fn reports(looks: impl IntoIterator<Item = (u32, u32, Option<u64>)>) -> Vec<(u128, bool)> {
        let (mut wait, tenth) = (Wait::default(), Duration::from_millis(100));
        let look =
            |(at, pause, counter)| wait.look(MonoTime::from_nanos(0) + at * tenth, pause * tenth, counter, LIMIT_MAX);
        looks.into_iter().filter_map(look).map(|(took, ongoing)| (took.as_millis(), ongoing)).collect()
    }

    #[test]
    fn a_long_wait_is_logged_as_it_doubles_and_at_its_end() {
        let looks = (0..50).map(|at| (at, 0, Some(7))).chain([(50, 0, None), (90, 0, None)]);
        assert_eq!(reports(looks), [(1000, true), (2000, true), (4000, true), (5000, false)]);
    }

    #[test]
    fn neither_rare_looks_nor_a_pause_make_a_delay() {
        assert_eq!(reports([(0, 0, Some(1)), (5, 0, Some(2)), (10, 0, Some(3))]), []);
        assert_eq!(reports([(0, 0, Some(1)), (81, 80, Some(1)), (82, 0, Some(2))]), []);
    }
}
