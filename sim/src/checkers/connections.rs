//! The checker `connections`: as long as a member serves, it never ends the connection of a client. Calls that are
//! answered, given up, late or numerous must not disturb the other calls and watches on their connection.
//!
//! This holds for the clients of the simulator, which follow all rules of HTTP/2. A connection may still end because
//! the network breaks it, the member's process dies, or the client closes it. It may also end if the member's clock
//! leaps during the handshake, because a handshake has a time limit.
//!
//! `checkers::judge` runs this checker on the evidence of each run.

use super::{Case, Checker};
use crate::world::cluster::CLIENT_PORT;
use crate::world::net::conduct::HangUp;

/// Checks that members do not end the connections of clients.
pub struct ConnectionsChecker;

impl Checker for ConnectionsChecker {
    fn name(&self) -> &'static str {
        "connections"
    }

    fn check(&self, case: &Case) -> Result<(), String> {
        // The peer port is not checked, because a member soon closes peer connections that send no request.
        let is_clients = |hang_up: &&HangUp| hang_up.address.port() == CLIENT_PORT;
        match case.evidence.conduct.hang_ups.iter().find(is_clients) {
            None => Ok(()),
            Some(HangUp { at, caller, address }) => Err(format!(
                "at {at} the member at {address} ended the connection of machine {caller}, though it went on serving others and \
                 nothing had broken the connection"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::*;
    use crate::world::clock::SimTime;
    use crate::world::net::conduct::Conduct;

    fn verdict(port: u16) -> Result<(), String> {
        let hang_up = HangUp { at: SimTime::from_nanos(5), caller: 7, address: ([10, 0, 0, 1], port).into() };
        let conduct = Conduct { hang_ups: vec![hang_up], ..Conduct::default() };
        ConnectionsChecker.check(&Case::of(&Evidence { conduct, ..Evidence::default() }))
    }

    #[test]
    fn a_member_may_hang_up_on_another_member_and_not_on_a_client() {
        assert_eq!(verdict(CLIENT_PORT + 1), Ok(()));
        let found = verdict(CLIENT_PORT).unwrap_err();
        assert!(found.contains("10.0.0.1") && found.contains("machine 7"), "{found}");
    }
}
