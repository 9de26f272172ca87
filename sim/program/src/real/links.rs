//! The network of real members. A member advertises the addresses of two proxies, for clients and for peers, and listens
//! at two others. The proxies listen only while the member does, so a dead member refuses connections.
//!
//! A cut link delivers no byte in its direction and closes no connection, like a network that drops packets. Waiting
//! bytes arrive after the repair. As in the simulator, a new connection needs both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_sim_world::lock;
use quorate_sim_world::net::{MachineId, NetKnobs, PACKET_BYTES};
use quorate_sim_world::rng::Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

/// The sender of bytes whose link is never cut: a client, or any member in a scenario that cuts no link.
const OUTSIDER: MachineId = 0;

/// The delay of a lost packet, as in the simulator.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// The pause between two attempts to reach a member that starts, or to listen.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// How long a proxy waits for its port. The proxy of the previous process may still have it, or a child of another run
/// that has not executed its program yet.
const PORT_WAIT: Duration = Duration::from_secs(10);

/// The most bytes that are read at once, and the most such pieces that are under way in one direction.
const PIECE_BYTES: usize = 32 << 10;
const PIECES_MAX: usize = 256;

/// The address of a proxy, and the address at which the member listens behind it.
#[derive(Clone, Copy)]
pub struct Port {
    pub advertised: SocketAddr,
    pub listening: SocketAddr,
}

/// The addresses of a machine.
#[derive(Clone, Copy)]
pub struct Ports {
    pub clients: Port,
    pub peers: Port,
    /// For the user's program. It leads to the proxy for clients.
    pub tap: Port,
}

impl Ports {
    /// Chooses ports that are free at `ip`. The kernel gives them to no outgoing connection while the member is down,
    /// because those come from 127.0.0.1.
    pub fn free_at(ip: Ipv4Addr) -> io::Result<Self> {
        // A child of another run may inherit these sockets for a moment. They must not block the ports then.
        let hold = |_| {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind((ip, 0).into()).map(|()| socket)
        };
        let held = (0..5).map(hold).collect::<io::Result<Vec<_>>>()?;
        let port = |first: usize| {
            io::Result::Ok(Port { advertised: held[first].local_addr()?, listening: held[first + 1].local_addr()? })
        };
        let tap = Port { advertised: held[4].local_addr()?, listening: held[0].local_addr()? };
        Ok(Self { clients: port(0)?, peers: port(2)?, tap })
    }
}

/// The links between all machines.
pub struct Links {
    cut: watch::Sender<BTreeSet<(MachineId, MachineId)>>,
    /// The links that hold large pieces back.
    narrow: watch::Sender<BTreeSet<(MachineId, MachineId)>>,
    knobs: Mutex<(NetKnobs, Rng)>,
    /// The process on each machine. `None` if no link is ever cut, so that the opener of a connection does not matter.
    processes: Option<Mutex<BTreeMap<MachineId, u32>>>,
    resets: Mutex<BTreeMap<MachineId, Arc<Notify>>>,
}

impl Links {
    pub fn new(rng: Rng, may_be_cut: bool) -> Arc<Self> {
        Arc::new(Self {
            cut: watch::Sender::default(),
            narrow: watch::Sender::default(),
            knobs: Mutex::new((NetKnobs::default(), rng)),
            processes: may_be_cut.then(Mutex::default),
            resets: Mutex::default(),
        })
    }

    pub fn cut(&self, from: MachineId, to: MachineId) {
        self.cut.send_if_modified(|cut| cut.insert((from, to)));
    }

    pub fn cut_large(&self, from: MachineId, to: MachineId) {
        self.narrow.send_if_modified(|narrow| narrow.insert((from, to)));
    }

    pub fn heal_all(&self) {
        self.narrow.send_modify(BTreeSet::clear);
        self.cut.send_modify(BTreeSet::clear);
    }

    pub fn tune(&self, knobs: NetKnobs) {
        lock(&self.knobs).0 = knobs;
    }

    /// Breaks a connection to `machine`.
    pub fn reset_one(&self, machine: MachineId) {
        self.resets_of(machine).notify_one();
    }

    fn resets_of(&self, machine: MachineId) -> Arc<Notify> {
        Arc::clone(lock(&self.resets).entry(machine).or_default())
    }

    /// Notes that the connections of the process `pid` come from `machine`.
    pub fn runs(&self, machine: MachineId, pid: u32) {
        if let Some(processes) = &self.processes {
            lock(processes).insert(machine, pid);
        }
    }

    /// Serves a port of the machine `to`, until the future is dropped. Open connections outlast it.
    pub async fn serve(self: &Arc<Self>, to: MachineId, port: Port, is_for_peers: bool) -> io::Error {
        // An error closes both connections, and so reaches their other ends.
        accept(port, |opener| drop(tokio::spawn(Arc::clone(self).carry(opener, to, port, is_for_peers)))).await
    }

    async fn carry(self: Arc<Self>, mut opener: TcpStream, to: MachineId, port: Port, of_peer: bool) -> io::Result<()> {
        let from = match self.processes.as_ref().filter(|_| of_peer) {
            Some(processes) => {
                let (processes, ends) = (lock(processes).clone(), [opener.peer_addr()?, port.advertised]);
                tokio::task::spawn_blocking(move || owner(ends, &processes)).await??
            }
            None => OUTSIDER,
        };
        if [(from, to), (to, from)].iter().any(|link| self.cut.borrow().contains(link)) {
            self.passable(&[(from, to), (to, from)]).await;
            // On a real network this connection was never made, so its request must not arrive.
            if opener.ready(Interest::READABLE).now_or_never().transpose()?.is_some_and(|it| it.is_read_closed()) {
                return Ok(());
            }
        }
        let mut target = TcpStream::connect(port.listening).await?;
        opener.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let ((requests, to_opener), (responses, to_target)) = (opener.split(), target.split());
        let (there, back) = (self.pump(requests, to_target, (from, to)), self.pump(responses, to_opener, (to, from)));
        let resets = self.resets_of(to);
        quorate_runtime::select! {
            biased;
            ended = futures_util::future::try_join(there, back) => ended.map(drop),
            () = resets.notified() => Ok(()),
        }
    }

    async fn passable(&self, links: &[(MachineId, MachineId)]) {
        let mut cut = self.cut.subscribe();
        drop(cut.wait_for(|cut| !links.iter().any(|link| cut.contains(link))).await);
    }

    /// Copies one direction of a connection. Its end and its failure travel as bytes do.
    async fn pump(
        &self,
        mut source: ReadHalf<'_>,
        mut sink: WriteHalf<'_>,
        link: (MachineId, MachineId),
    ) -> io::Result<()> {
        let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
        let reading = async move {
            let mut buffer = vec![0; PIECE_BYTES];
            loop {
                let piece = source.read(&mut buffer).await.map(|count| buffer[..count].to_vec());
                let is_last = !piece.as_ref().is_ok_and(|piece| !piece.is_empty());
                if sender.send((self.draw_arrival()?, piece)).await.is_err() || is_last {
                    return io::Result::Ok(());
                }
            }
        };
        let writing = async move {
            while let Some((arrival, piece)) = pieces.recv().await {
                if let Some(arrival) = arrival {
                    tokio::time::sleep_until(arrival).await;
                }
                if piece.as_ref().is_ok_and(|piece| piece.len() > PACKET_BYTES) {
                    drop(self.narrow.subscribe().wait_for(|narrow| !narrow.contains(&link)).await);
                }
                self.passable(&[link]).await;
                sink.write_all(&piece?).await?;
            }
            sink.shutdown().await
        };
        futures_util::future::try_join(reading, writing).await.map(drop)
    }

    /// When a piece that is sent now arrives. `None` means at once, and an error that the connection breaks.
    fn draw_arrival(&self) -> io::Result<Option<Instant>> {
        let (knobs, rng) = &mut *lock(&self.knobs);
        if *knobs == NetKnobs::default() {
            return Ok(None);
        }
        if rng.per_million(knobs.reset_per_million) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let lost = if rng.per_million(knobs.loss_per_million) { RETRANSMISSION } else { Duration::ZERO };
        Ok(Some(Instant::now() + Duration::from_nanos(knobs.latency.draw(rng)) + lost))
    }
}

/// Waits until something listens behind `port`, and then passes each connection to `take`.
pub async fn accept(port: Port, take: impl Fn(TcpStream)) -> io::Error {
    while TcpStream::connect(port.listening).await.is_err() {
        tokio::time::sleep(RETRY_AFTER).await;
    }
    let deadline = Instant::now() + PORT_WAIT;
    let listener = loop {
        match TcpListener::bind(port.advertised).await {
            Ok(listener) => break listener,
            Err(error) if Instant::now() > deadline => return error,
            Err(_) => tokio::time::sleep(RETRY_AFTER).await,
        }
    };
    loop {
        match listener.accept().await {
            Ok((opener, _)) => take(opener),
            Err(error) => return error,
        }
    }
}

/// The machine whose process has the socket with this local and this remote address. Fails if the opener has gone.
fn owner(ends: [SocketAddr; 2], processes: &BTreeMap<MachineId, u32>) -> io::Result<MachineId> {
    let ends = ends.map(|end| match end {
        SocketAddr::V4(end) => format!("{:08X}:{:04X}", u32::from_ne_bytes(end.ip().octets()), end.port()),
        SocketAddr::V6(_) => unreachable!("the proxies have IPv4 addresses"),
    });
    let ends = ends.join(" ");
    // The kernel may skip a line if the table changes while it is read.
    for _ in 0..3 {
        let table = std::fs::read_to_string("/proc/net/tcp")?;
        let line = table.lines().find(|line| line.contains(&ends));
        let Some(inode) = line.and_then(|line| line.split_whitespace().nth(9)) else { continue };
        let socket = format!("socket:[{inode}]");
        let has_it = |pid: u32| {
            let mut files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| std::fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == &*socket))
        };
        let found = processes.iter().find(|(_, pid)| has_it(**pid));
        return found.map(|(machine, _)| *machine).ok_or_else(|| io::ErrorKind::NotFound.into());
    }
    Err(io::ErrorKind::NotFound.into())
}
