//! The simulated network: byte streams between machines, in memory. Members and clients reach it through their runtime,
//! and faults change it.
//!
//! A connection consists of two directed pipes of bytes (see [`connection`]). The bytes that a writer gives to a pipe
//! travel in segments. Each segment has a random arrival time, and segments arrive in order.
//!
//! Between two machines there is a *link* for each direction, and each link can be cut. Segments then wait until the
//! link is healed, as if TCP sent them again and again. So a partition may affect one direction only, and a short
//! partition only delays segments.
//!
//! Lost segments are sent again, or the connection is reset. Bytes are never missing. If a process dies, its machine
//! closes its connections, and the other end sees an end of the stream or a reset after the latency. If a machine loses
//! power, it sends nothing, and its connections stay half-open at the other end. When the machine is back, it responds
//! to the next segment, or the next keepalive of TCP, with a reset.
//!
//! Reads and writes may take fewer bytes than offered.

pub mod conduct;
pub mod connection;
pub mod descriptors;
pub mod frames;
mod listener;
pub mod meter;
mod names;

pub use names::{CLIENT_PORT, client_machine, machine_name, machine_number, member_ip};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use quorate_runtime::net::{Address, BoxStream, ListenOptions, Listener};
use quorate_runtime::sync::Notify;

use crate::clock::{self, SimTime};
use crate::lock;
use crate::net::connection::{End, SimStream, TcpConnection};
use crate::net::listener::SimListener;
use crate::rng::{Latency, Rng};
use crate::trace::{Trace, TraceEvent};

/// The number of a machine.
pub type MachineId = u64;

/// An open descriptor. It is free again when this is dropped.
#[derive(Clone, Default)]
pub struct Descriptor(Arc<()>);

/// How the network behaves. Faults and scenarios may change it at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetKnobs {
    /// How long a segment travels between two machines.
    pub latency: Latency,
    /// The number of segments in a million that are lost and sent again.
    pub loss_per_million: u64,
    /// The number of segments in a million that break their connection.
    pub reset_per_million: u64,
    /// The percentage of reads and writes that take fewer bytes than offered.
    pub partial_percent: u64,
    /// The number of bytes that can be under way in one pipe. Then its writer must wait.
    pub window_bytes: usize,
}

impl Default for NetKnobs {
    fn default() -> Self {
        Self {
            latency: Latency { base_ns: 50_000, spread_ns: 150_000, tail_per_million: 5000, tail_ns: 20_000_000 },
            loss_per_million: 0,
            reset_per_million: 0,
            partial_percent: 2,
            window_bytes: 256 * 1024,
        }
    }
}

/// What happened in the network so far, for the summary of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetCounters {
    /// Connections that were made.
    pub connections: u64,
    /// Reads that returned bytes.
    pub deliveries: u64,
    /// Bytes that readers received.
    pub bytes: u64,
    /// Segments that were lost and sent again.
    pub retransmissions: u64,
    /// Connections that were broken at random or on request.
    pub resets: u64,
    /// How often a link was cut.
    pub cuts: u64,
}

/// The network that all machines share.
pub struct SimNet {
    state: Mutex<NetState>,
    /// Notified when a link is healed.
    healed: Notify,
}

struct NetState {
    knobs: NetKnobs,
    rng: Rng,
    trace: Trace,
    counters: NetCounters,
    machines: BTreeMap<MachineId, NetHost>,
    names: BTreeMap<String, IpAddr>,
    /// The longest latency that a link has beside that of the knobs, and the seed that gives each link its own.
    distances: Option<(u64, u64)>,
    /// The links that are cut, and since when.
    cut: BTreeMap<(MachineId, MachineId), SimTime>,
    /// The links that drop segments of more than [`PACKET_BYTES`].
    narrow: BTreeSet<(MachineId, MachineId)>,
    /// Between these machines a cut spares the connections to this port, as a firewall may.
    spared: Option<(Vec<MachineId>, u16)>,
    /// For each link that was healed: from its cut until its senders have tried again.
    past_cuts: Vec<Range<SimTime>>,
    listeners: BTreeMap<ListenKey, Backlog>,
    connections: BTreeMap<u64, TcpConnection>,
    frames: frames::FrameTraffic,
    conduct: conduct::Conduct,
    starting: BTreeMap<MachineId, bool>,
    next_connection: u64,
    next_listener: u64,
}

struct NetHost {
    address: IpAddr,
    powered: bool,
    next_port: u16,
    descriptors: descriptors::Descriptors,
}

/// An address at which a process listens. A Unix socket can only be reached from its own machine.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ListenKey {
    Tcp(SocketAddr),
    Unix(MachineId, std::path::PathBuf),
}

struct Backlog {
    /// The number of the listener. It distinguishes listeners at the same address, so that dropping an earlier listener
    /// does not remove this backlog.
    listener: u64,
    machine: MachineId,
    arrived: VecDeque<u64>,
    waiter: Option<Waker>,
}

/// A link that drops large packets carries no larger write.
pub const PACKET_BYTES: usize = 1400;

/// How long a connect tries before it gives up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time until the first retransmission. Each further one takes twice as long.
const RETRANSMIT_NS: u64 = 200_000_000;

/// How often the kernel at `end` of a silent connection asks whether the other end still exists. The production runtime
/// sets the same intervals.
fn keepalive_ns(end: End) -> u64 {
    match end {
        End::Opener => 5_000_000_000,
        End::Accepter => 30_000_000_000,
    }
}

impl SimNet {
    /// Makes a network without machines.
    pub fn new(rng: Rng, trace: Trace) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(NetState {
                knobs: NetKnobs::default(),
                rng,
                trace,
                counters: NetCounters::default(),
                machines: BTreeMap::new(),
                names: BTreeMap::new(),
                cut: BTreeMap::new(),
                narrow: BTreeSet::new(),
                distances: None,
                spared: None,
                past_cuts: Vec::new(),
                listeners: BTreeMap::new(),
                connections: BTreeMap::new(),
                frames: frames::FrameTraffic::default(),
                conduct: conduct::Conduct::default(),
                starting: BTreeMap::new(),
                next_connection: 1,
                next_listener: 1,
            }),
            healed: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, NetState> {
        lock(&self.state)
    }

    /// Connects a machine to the network. Other machines find it by `name` and `address`.
    pub fn add_machine(&self, machine: MachineId, name: &str, address: IpAddr) {
        let mut state = self.state();
        let host = NetHost { address, powered: true, next_port: 32_768, descriptors: Default::default() };
        let old = state.machines.insert(machine, host);
        assert!(old.is_none(), "machine {machine} is plugged in already");
        state.names.insert(name.to_owned(), address);
    }

    /// True if the machine is on the network.
    pub fn has_machine(&self, machine: MachineId) -> bool {
        self.state().machines.contains_key(&machine)
    }

    /// True if the link in either direction is cut.
    pub fn is_cut(&self, one: MachineId, other: MachineId) -> bool {
        [(one, other), (other, one)].iter().any(|link| self.state().cut.contains_key(link))
    }

    /// True if `to` gets something of what `from` sends, at least through a port that cuts spare.
    pub fn carries(&self, from: MachineId, to: MachineId) -> bool {
        let state = self.state();
        !state.cut.contains_key(&(from, to)) || state.spared_port(from, to).is_some()
    }

    /// From now on, cuts between `machines` spare new connections to `port`.
    pub fn spare_port(&self, machines: Vec<MachineId>, port: u16) {
        self.state().spared = Some((machines, port));
    }

    /// Changes how the network behaves.
    pub fn tune(&self, change: impl FnOnce(&mut NetKnobs)) {
        change(&mut self.state().knobs);
    }

    /// The counters of the network so far.
    pub fn counters(&self) -> NetCounters {
        self.state().counters
    }

    /// A number that stays the same while the network loses and holds back nothing. `None` while it holds something back.
    pub fn disturbances(&self) -> Option<u64> {
        let state = self.state();
        let is_held = !state.cut.is_empty() || state.past_cuts.iter().any(|cut| clock::now() < cut.end);
        (!is_held).then_some(state.counters.cuts + state.counters.resets)
    }

    /// Cuts the link from one machine to another, in this direction only.
    pub fn cut(&self, from: MachineId, to: MachineId) {
        let mut state = self.state();
        state.cut.entry((from, to)).or_insert_with(clock::now);
        state.counters.cuts += 1;
        state.trace.note(TraceEvent::Fault, &[from, to], b"cut");
    }

    /// Lets the link drop large segments, until [`Self::heal_all`].
    pub fn cut_large(&self, from: MachineId, to: MachineId) {
        let mut state = self.state();
        state.narrow.insert((from, to));
        state.counters.cuts += 1;
        state.trace.note(TraceEvent::Fault, &[from, to], b"narrow");
    }

    /// Heals the link from one machine to another, in this direction only. Segments that waited are sent again.
    pub fn heal(&self, from: MachineId, to: MachineId) {
        let mut state = self.state();
        let state = &mut *state;
        let Some(since) = state.cut.remove(&(from, to)) else { return };
        state.trace.note(TraceEvent::Fault, &[from, to], b"mend");
        // The longer the link was cut, the longer the sender waits before it tries again.
        let pause_ns = (clock::now().since(since).as_nanos() as u64).clamp(RETRANSMIT_NS, 5_000_000_000);
        state.past_cuts.push(since..clock::now().plus_nanos(pause_ns));
        for connection in state.connections.values_mut() {
            if let Some(end) = connection.end_towards(from, to) {
                let resume = clock::now().plus_nanos(state.rng.below(pause_ns));
                connection.resume(end, resume);
            }
        }
        let resume = clock::now().plus_nanos(state.rng.below(pause_ns));
        state.release_frames(from, to, resume);
        self.healed.notify_waiters();
    }

    /// For each link that was healed: from its cut until its senders have tried again.
    pub fn past_cuts(&self) -> Vec<Range<SimTime>> {
        self.state().past_cuts.clone()
    }

    /// Heals all links.
    pub fn heal_all(&self) {
        // Their segments wait as those of a cut link do.
        let narrow = std::mem::take(&mut self.state().narrow);
        narrow.into_iter().for_each(|(from, to)| self.cut(from, to));
        let cut: Vec<_> = self.state().cut.keys().copied().collect();
        for (from, to) in cut {
            self.heal(from, to);
        }
    }

    /// Breaks a random connection of `machine`, whatever it carries at the moment. False if the machine has no
    /// connection.
    pub fn reset_one(&self, machine: MachineId) -> bool {
        let mut state = self.state();
        let state = &mut *state;
        let open: Vec<u64> = state
            .connections
            .iter()
            .filter(|(_, connection)| connection.touches(machine) && connection.is_open())
            .map(|(&id, _)| id)
            .collect();
        if open.is_empty() {
            return false;
        }
        let id = *state.rng.pick(&open);
        state.counters.resets += 1;
        state.trace.note(TraceEvent::Connection, &[id], b"reset");
        state.connections.get_mut(&id).expect("it is in the list").reset(clock::now());
        true
    }

    /// Closes all listeners and connections of the process on `machine`, which has died.
    pub fn process_died(&self, machine: MachineId) {
        let mut state = self.state();
        let state = &mut *state;
        state.listeners.retain(|_, backlog| backlog.machine != machine);
        for (&id, connection) in &mut state.connections {
            for end in connection.ends_on(machine) {
                let travel_ns = state.knobs.latency.draw(&mut state.rng);
                let arrives = news_arrive(&state.cut, machine, connection.machine_of(end.other()), travel_ns);
                let abruptly = state.rng.percent(50);
                state.trace.note(TraceEvent::Connection, &[id, end as u64, u64::from(abruptly)], b"died");
                connection.owner_died(end, Some((arrives, abruptly)));
            }
        }
        state.close_office(machine);
        state.drop_finished();
    }

    /// Cuts the power of `machine`. The other ends of its connections are not told.
    pub fn power_failed(&self, machine: MachineId) {
        let mut state = self.state();
        let state = &mut *state;
        state.machines.get_mut(&machine).expect("a known machine").powered = false;
        state.listeners.retain(|_, backlog| backlog.machine != machine);
        for connection in state.connections.values_mut() {
            for end in connection.ends_on(machine) {
                connection.owner_died(end, None);
            }
        }
        state.close_office(machine);
        state.drop_finished();
    }

    /// Gives `machine` its power back. From now on it responds to segments of connections that it does not know with a
    /// reset.
    pub fn power_returned(&self, machine: MachineId) {
        let mut state = self.state();
        let state = &mut *state;
        state.machines.get_mut(&machine).expect("a known machine").powered = true;
        for connection in state.connections.values_mut() {
            for end in connection.ends_on(machine) {
                if connection.is_silent(end) {
                    let asks =
                        if connection.has_unheard_bytes(end) { 2 * RETRANSMIT_NS } else { keepalive_ns(end.other()) };
                    let travel_ns = state.rng.below(asks);
                    let arrives = news_arrive(&state.cut, machine, connection.machine_of(end.other()), travel_ns);
                    connection.reset_end(end.other(), arrives);
                }
            }
        }
    }

    /// Listens at `address` for a process on `machine`.
    pub fn listen(
        self: &Arc<Self>,
        machine: MachineId,
        address: Address,
        options: ListenOptions,
    ) -> io::Result<Box<dyn Listener>> {
        let mut state = self.state();
        let state = &mut *state;
        let host = state.machines.get_mut(&machine).expect("a known machine");
        let key = match address {
            Address::Unix(path) => ListenKey::Unix(machine, path),
            Address::Tcp(wanted) => {
                if !wanted.ip().is_unspecified() && wanted.ip() != host.address {
                    return Err(io::ErrorKind::AddrNotAvailable.into());
                }
                let mut port = wanted.port();
                if port == 0 {
                    port = host.next_port;
                    host.next_port += 1;
                }
                ListenKey::Tcp(SocketAddr::new(host.address, port))
            }
        };
        if state.listeners.contains_key(&key) {
            let shared = if options.reuse_port { " (one listener an address in the simulator)" } else { "" };
            return Err(io::Error::new(io::ErrorKind::AddrInUse, format!("address in use{shared}")));
        }
        let listener = state.next_listener;
        state.next_listener += 1;
        state.listeners.insert(key.clone(), Backlog { listener, machine, arrived: VecDeque::new(), waiter: None });
        Ok(Box::new(SimListener { net: Arc::clone(self), machine, key, listener }))
    }

    /// Gives each direction of each link a further latency, up to `most`. Healing does not change it.
    pub fn set_distances(&self, most: Duration, seed: u64) {
        self.state().distances = Some((most.as_nanos() as u64, seed));
    }

    /// Connects a process on `machine` to `address`.
    pub async fn connect(self: Arc<Self>, machine: MachineId, address: Address) -> io::Result<BoxStream> {
        let key = match address {
            Address::Tcp(address) => ListenKey::Tcp(address),
            Address::Unix(path) => ListenKey::Unix(machine, path),
        };
        let descriptor = self.descriptor(machine)?;
        let gives_up = clock::now().plus_nanos(CONNECT_TIMEOUT.as_nanos() as u64);
        let mut pause_ns = 1_000_000_000;
        loop {
            let (there, back) = {
                let mut state = self.state();
                (state.latency(), state.latency())
            };
            clock::sleep(there).await;
            let attempt = self.state().try_connect(machine, &key);
            match attempt {
                ConnectAttempt::Connected(id) => {
                    // The stream exists during the wait, so that it is closed if the caller gives up.
                    let stream = SimStream::new(self, id, End::Opener, descriptor);
                    clock::sleep(back).await;
                    return Ok(Box::new(stream));
                }
                ConnectAttempt::Refused => {
                    clock::sleep(back).await;
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                ConnectAttempt::NoResponse => {
                    let next = clock::now().plus_nanos(pause_ns);
                    if next > gives_up {
                        clock::sleep_until(gives_up).await;
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    clock::sleep_until(next).await;
                    pause_ns *= 2;
                }
            }
        }
    }

    /// Waits as long as one small message travels between two machines, and as long as the link is cut. False if the
    /// message is lost, because a connection breaks or the receiving machine has no power.
    pub async fn travel(&self, from: MachineId, to: MachineId) -> bool {
        loop {
            // Subscribe before the check, so that a link that is healed in between is not missed.
            let healed = self.healed.notified();
            if !self.state().cut.contains_key(&(from, to)) {
                break;
            }
            healed.await;
        }
        let (latency, breaks) = {
            let mut state = self.state();
            let state = &mut *state;
            let latency = Duration::from_nanos(state.travel_ns(from, to));
            let breaks = state.rng.per_million(state.knobs.reset_per_million);
            state.counters.resets += u64::from(breaks);
            (latency, breaks)
        };
        clock::sleep(latency).await;
        !breaks && self.state().machines[&to].powered
    }

    /// The addresses of the machine with this name.
    pub(crate) fn lookup(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let found = self.state().names.get(name).copied();
        found.map(|address| vec![address]).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("no machine is called {name:?} in this simulation"))
        })
    }
}

/// The time at which machine `to` learns that no process on `from` holds their connection any more. `NEVER` while the
/// link is cut.
fn news_arrive(
    cut: &BTreeMap<(MachineId, MachineId), SimTime>,
    from: MachineId,
    to: MachineId,
    travel_ns: u64,
) -> SimTime {
    match cut.contains_key(&(from, to)) {
        true => SimTime::NEVER,
        false => clock::now().plus_nanos(travel_ns),
    }
}

enum ConnectAttempt {
    Connected(u64),
    Refused,
    NoResponse,
}

impl NetState {
    fn latency(&mut self) -> Duration {
        Duration::from_nanos(self.knobs.latency.draw(&mut self.rng))
    }

    /// Draws how long a segment travels on a link that works, including retransmissions.
    fn travel_ns(&mut self, from: MachineId, to: MachineId) -> u64 {
        let distance_ns = self.distances.filter(|_| from != to).map_or(0, |(most_ns, seed)| {
            // From the whole time down to a sixteenth of it.
            most_ns >> (crc32c::crc32c([seed, from, to].map(u64::to_le_bytes).as_flattened()) % 5)
        });
        let mut travel_ns = distance_ns + self.knobs.latency.draw(&mut self.rng);
        let mut again_ns = RETRANSMIT_NS;
        while self.rng.per_million(self.knobs.loss_per_million) && again_ns < 20 * RETRANSMIT_NS {
            self.counters.retransmissions += 1;
            travel_ns += again_ns;
            again_ns *= 2;
        }
        travel_ns
    }

    fn spared_port(&self, from: MachineId, to: MachineId) -> Option<u16> {
        self.spared.as_ref().filter(|(among, _)| among.contains(&from) && among.contains(&to)).map(|(_, port)| *port)
    }

    fn try_connect(&mut self, from: MachineId, key: &ListenKey) -> ConnectAttempt {
        let target = match key {
            ListenKey::Unix(machine, _) => Some(*machine),
            ListenKey::Tcp(address) => {
                self.machines.iter().find(|(_, machine)| machine.address == address.ip()).map(|(&id, _)| id)
            }
        };
        let Some(to) = target else { return ConnectAttempt::NoResponse };
        let is_cut = self.cut.contains_key(&(from, to)) || self.cut.contains_key(&(to, from));
        let is_spared = matches!(key, ListenKey::Tcp(address) if self.spared_port(from, to) == Some(address.port()));
        if (is_cut && !is_spared) || !self.machines[&to].powered {
            return ConnectAttempt::NoResponse;
        }
        let opener_address = {
            let opener = self.machines.get_mut(&from).expect("a known machine");
            opener.next_port = opener.next_port.checked_add(1).unwrap_or(32_768);
            SocketAddr::new(opener.address, opener.next_port)
        };
        let Some(backlog) = self.listeners.get_mut(key) else { return ConnectAttempt::Refused };
        let id = self.next_connection;
        self.next_connection += 1;
        backlog.arrived.push_back(id);
        if let Some(waiter) = backlog.waiter.take() {
            waiter.wake();
        }
        let listener = backlog.listener;
        let mut connection = TcpConnection::new(from, to, Address::Tcp(opener_address), listener);
        connection.is_spared = is_spared;
        self.connections.insert(id, connection);
        self.counters.connections += 1;
        self.trace.note(TraceEvent::Connection, &[id, from, to], b"open");
        ConnectAttempt::Connected(id)
    }

    fn drop_finished(&mut self) {
        self.connections.retain(|_, connection| !connection.is_finished());
    }
}

#[cfg(test)]
mod tests;
