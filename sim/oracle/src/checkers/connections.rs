//! The checker `connections`: as long as a member serves, it never ends the connection of a client. Calls that are
//! served, given up, late or numerous must not disturb the other calls and watches on their connection.
//!
//! This holds for the clients of the simulator, which follow all rules of HTTP/2. A connection may still end because
//! the network breaks it, the member's process dies, or the client closes it. It may also end if the member's clock
//! leaps during the handshake, because a handshake has a time limit.
//!
//! A member ends streams, and asks clients to leave their connections, only if a peer proves that the cluster goes on
//! without it. So a peer must lately have had a leader and a way to say so, and the member must have been behind while
//! it ran. A member that steps aside has asked its peers, which the scripted test `full_disk` judges.

use std::ops::Range;
use std::time::Duration;

use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::conduct::HangUp;
use quorate_sim_world::net::{CLIENT_PORT, MachineId};

use super::Case;

/// A departure is noticed this long after its beginning at most.
const NOTICED_WITHIN: Duration = Duration::from_millis(100);

/// A time in which a member ended streams, and what was true at its beginning. Durations count while the member ran.
#[derive(Clone, Debug)]
pub struct Departure {
    /// The member's machine.
    pub machine: MachineId,
    /// When it was seen to do so.
    pub during: Range<SimTime>,
    /// True if it had stepped aside.
    pub is_aside: bool,
    /// For how long it had lacked commits. `None` if only its reads for watchers hung.
    pub behind_for: Option<Duration>,
    /// For how long no peer with a leader could have told it anything.
    pub peer_silent_for: Duration,
    /// The member's request timeout.
    pub request_timeout: Duration,
}

impl Departure {
    /// The bounds leave room for clocks that err.
    fn check(&self) -> Result<(), String> {
        let Self { machine, during, peer_silent_for, request_timeout, .. } = self;
        let lack = match self.behind_for {
            _ if self.is_aside => return Ok(()),
            _ if *peer_silent_for > *request_timeout * 3 / 4 => {
                "no peer with a leader had reached it lately".to_owned()
            }
            Some(time) if time < *request_timeout / 2 => format!("it had been behind for only {time:?} while it ran"),
            _ => return Ok(()),
        };
        Err(format!("at {} the member on machine {machine} ended its streams, though {lack}", during.start))
    }

    fn explains(&self, hang_up: &HangUp) -> bool {
        self.machine == hang_up.server
            && self.during.start <= hang_up.at.plus(NOTICED_WITHIN)
            && hang_up.opened <= self.during.end
    }
}

/// Checks that members do not end the connections and streams of clients without a cause.
pub fn check(case: &Case) -> Result<(), String> {
    let departures = &case.evidence.departures;
    departures.iter().try_for_each(Departure::check)?;
    let is_unexplained = |hang_up: &&HangUp| !departures.iter().any(|departure| departure.explains(hang_up));
    // The peer port is not checked, because a member soon closes peer connections that send no request.
    let is_clients = |hang_up: &&HangUp| hang_up.address.port() == CLIENT_PORT;
    match case.evidence.conduct.hang_ups.iter().filter(is_clients).find(is_unexplained) {
        None => Ok(()),
        Some(HangUp { at, caller, address, .. }) => Err(format!(
            "at {at} the member at {address} ended the connection of machine {caller}, though it went on serving others and \
             nothing had broken the connection"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::*;
    use quorate_sim_world::net::conduct::Conduct;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(secs: u64) -> SimTime {
        SimTime::from_nanos(secs * 1_000_000_000)
    }

    fn hang_up(port: u16) -> HangUp {
        HangUp { opened: at(10), at: at(20), caller: 7, server: 1, address: ([10, 0, 0, 1], port).into() }
    }

    fn proven() -> Departure {
        Departure {
            machine: 1,
            during: at(15)..at(16),
            is_aside: false,
            behind_for: Some(7 * SECOND),
            peer_silent_for: SECOND,
            request_timeout: 7 * SECOND,
        }
    }

    fn verdict(hang_ups: Vec<HangUp>, departures: Vec<Departure>) -> Result<(), String> {
        let conduct = Conduct { hang_ups, ..Conduct::default() };
        super::check(&Case::of(&Evidence { conduct, departures, ..Evidence::default() }))
    }

    #[test]
    fn a_member_may_hang_up_on_another_member_and_not_on_a_client() {
        assert_eq!(verdict(vec![hang_up(CLIENT_PORT + 1)], Vec::new()), Ok(()));
        let found = verdict(vec![hang_up(CLIENT_PORT)], Vec::new()).unwrap_err();
        assert!(found.contains("10.0.0.1") && found.contains("machine 7"), "{found}");
    }

    #[test]
    fn a_departure_explains_only_the_connections_that_were_open_in_it() {
        let explains = |departure| verdict(vec![hang_up(CLIENT_PORT)], vec![departure]).is_ok();
        assert!(explains(proven()));
        assert!(!explains(Departure { machine: 2, ..proven() }));
        assert!(!explains(Departure { during: at(8)..at(9), ..proven() }));
        assert!(!explains(Departure { during: at(21)..at(22), ..proven() }));
    }

    #[test]
    fn streams_must_not_end_for_silence_or_for_a_pause() {
        let found = |departure| verdict(Vec::new(), vec![departure]).unwrap_err();
        assert!(found(Departure { peer_silent_for: 7 * SECOND, ..proven() }).contains("no peer"));
        assert!(found(Departure { behind_for: Some(SECOND / 10), ..proven() }).contains("only 100ms"));
    }
}
