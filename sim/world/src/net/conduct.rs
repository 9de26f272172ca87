//! Notes two ways in which a member can mistreat a connection of a client or another member: it hangs up without cause,
//! or it reads too much before other tasks get their turn. The checkers `connections` and `turns` judge these notes.

use std::net::SocketAddr;

use quorate_runtime::net::Address;

use super::connection::{End, TcpConnection};
use super::{ListenKey, MachineId, NetState, SimNet};
use crate::clock::{self, SimTime};

/// The highest number of long turns that are noted. One is enough for a failure.
const NOTED_MAX: usize = 10;

/// The cases in which servers mistreated connections.
#[derive(Clone, Debug, Default)]
pub struct Conduct {
    /// Connections that a server ended by itself while it continued to accept others.
    pub hang_ups: Vec<HangUp>,
    /// Turns in which a server read more from one connection than it should.
    pub long_turns: Vec<LongTurn>,
    /// Calls that waited while later ones were served: see [`quorate_sim::cluster::line`].
    pub starved: Vec<String>,
    /// For each connection that a listening server has dropped: false if a fault excuses that.
    pub judged_ends: Vec<bool>,
}

/// A connection that the accepting side has ended, although the other side still held it and the network had not broken
/// it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HangUp {
    /// When the connection was made.
    pub opened: SimTime,
    /// When the connection ended.
    pub at: SimTime,
    /// The machine that had connected.
    pub caller: MachineId,
    /// The machine that has ended it.
    pub server: MachineId,
    /// The address at which the server listens.
    pub address: SocketAddr,
}

/// A turn of a server's task in which it read too much from one connection. `meter` measures the turns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LongTurn {
    /// When the turn took place.
    pub at: SimTime,
    /// The other end of the connection, which had sent the bytes.
    pub caller: Address,
    /// The machine that has read them.
    pub server: MachineId,
    /// The number of bytes that were read before the server asked for more.
    pub read_bytes: usize,
    /// The number of bytes after which the turn should have ended.
    pub turn_bytes: usize,
}

impl SimNet {
    /// Must be called when the clock of `machine` leaps. The time limit of a handshake that is under way may then have
    /// passed, and the machine may end that connection.
    pub fn clock_leapt(&self, machine: MachineId) {
        let mut state = self.state();
        let accepted =
            state.connections.values_mut().filter(|connection| connection.machine_of(End::Accepter) == machine);
        accepted.for_each(TcpConnection::clock_leapt);
    }

    /// Tells that the newest connection of `caller` has an open request of HTTP/1. A server can end that only by hanging up.
    pub fn allow_hang_up(&self, caller: MachineId) {
        let mut state = self.state();
        let newest = state.connections.values_mut().rfind(|open| open.machine_of(End::Opener) == caller);
        newest.into_iter().for_each(|connection| connection.may_time_out = true);
    }

    /// Tells whether the member on `machine` is starting. While it heals itself then, it sends clients away.
    pub fn set_starting(&self, machine: MachineId, is_starting: bool) {
        self.state().starting.insert(machine, is_starting);
    }

    /// Tells that the member on `machine` has waited to join. It ends the connections of that time a moment later.
    pub fn lobby_closed(&self, machine: MachineId) {
        let mut state = self.state();
        let accepted = state.connections.values_mut().filter(|open| open.machine_of(End::Accepter) == machine);
        accepted.for_each(|connection| connection.met_the_lobby = true);
    }

    /// Notes a turn that was too long.
    pub(super) fn note_long_turn(&self, turn: LongTurn) {
        let long_turns = &mut self.state().conduct.long_turns;
        if long_turns.len() < NOTED_MAX {
            long_turns.push(turn);
        }
    }

    /// Notes a call that has starved.
    pub fn note_starved(&self, what: String) {
        self.state().conduct.starved.push(what);
    }

    /// The cases so far in which servers mistreated connections.
    pub fn conduct(&self) -> Conduct {
        self.state().conduct.clone()
    }
}

impl NetState {
    /// Called when the accepting side drops its end of connection `id`. Notes a hang-up unless the drop has a cause:
    /// the listener is gone, the member is starting, a clock leap may have timed out the handshake, or the connection was over already.
    pub(super) fn note_drop(&mut self, id: u64) {
        let connection = &self.connections[&id];
        let listens = self.listeners.iter().find(|(_, backlog)| backlog.listener == connection.listener());
        let Some((ListenKey::Tcp(address), _)) = listens else { return };
        let is_starting =
            connection.met_the_lobby || self.starting.get(&connection.machine_of(End::Accepter)) == Some(&true);
        let (is_excused, is_hang_up) = (is_starting || connection.may_time_out, connection.is_heard_by(End::Accepter));
        self.conduct.judged_ends.push(!(is_hang_up && is_excused));
        // All are noted, because the checker excuses those of a member that sends its clients away.
        if is_hang_up && !is_excused {
            let (caller, server) = (connection.machine_of(End::Opener), connection.machine_of(End::Accepter));
            self.conduct.hang_ups.push(HangUp {
                opened: connection.opened,
                at: clock::now(),
                caller,
                server,
                address: *address,
            });
        }
    }
}
