//! Typed messages between members: the peer network of runs in *core* depth. The process of each member opens a
//! [`FrameNet`].
//!
//! A frame from one member to another travels as a value, without a connection, an encoding or a reader. It uses the
//! same links as byte streams:
//!
//! - A frame takes the latency of the link, and frames arrive in order. A loss only delays them.
//! - A link that is cut holds its frames. When it is healed, it drops the frames that have waited so long that a real
//!   stream would have timed out.
//! - A reset loses the frames that are under way, and their sender is told.
//!
//! Each process has an *office* where its frames arrive. One task of the process, the *postman*, hands them to the
//! transport. So a paused process receives nothing, and a process that dies loses the frames in its office.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_raft::transport::{CarriedFrame, Carrier, PeerUrl, Refusal, Transport};
use quorate_types::MemberId;

use super::{MachineId, NetState, SimNet};
use crate::clock::{self, SimTime};
use crate::trace::TraceEvent;

/// A cut link holds a frame at most this long. After that, a real stream would be given up, together with its frames.
const HELD_AT_MOST: Duration = Duration::from_secs(5);

/// The offices of all running processes, and the frames that links hold.
#[derive(Default)]
pub(super) struct FrameTraffic {
    offices: BTreeMap<MachineId, Office>,
    links: BTreeMap<(MachineId, MachineId), FrameLink>,
    next_office: u64,
    next_parcel: u64,
}

/// The place where frames arrive for one process.
struct Office {
    /// The parcels by time of arrival. The second part of the key keeps parcels with the same time in order.
    parcels: BTreeMap<(SimTime, u64), Parcel>,
    /// The time for which the postman's alarm is set. A time in the past means that it is not set.
    rings: SimTime,
    postman: Option<Waker>,
    /// A number that no other office has, on any machine.
    number: u64,
    /// The member that has sent frames from here.
    member: Option<MemberId>,
}

#[derive(Default)]
struct FrameLink {
    last_arrival: SimTime,
    /// The parcels that wait because the link is cut, and since when each of them waits.
    held: Vec<(SimTime, Parcel)>,
}

/// A frame, a refusal of a frame, or the notice that a frame was lost or that a member's process has ended.
enum Parcel {
    /// A frame from another member. `office` is the number of the sender's office, which may be closed by now.
    Frame {
        sender: MachineId,
        office: u64,
        frame: CarriedFrame,
    },
    Refused {
        by: MemberId,
        refusal: Refusal,
    },
    Lost {
        to: MemberId,
    },
    Gone(MemberId),
}

impl Office {
    /// Wakes the postman when the next parcel arrives.
    fn arm(&mut self) {
        let (Some((&(next, _), _)), Some(postman)) = (self.parcels.first_key_value(), &self.postman) else { return };
        if next <= clock::now() {
            postman.wake_by_ref();
            self.postman = None;
        } else if self.rings <= clock::now() || self.rings > next {
            self.rings = next;
            clock::wake_at(next, postman);
        }
    }
}

impl NetState {
    fn send(&mut self, from: MachineId, to: MachineId, parcel: Parcel) {
        let link = (from, to);
        if self.cut.contains_key(&link) {
            let held = (clock::now(), parcel);
            return self.frames.links.entry(link).or_default().held.push(held);
        }
        if self.rng.per_million(self.knobs.reset_per_million) {
            self.counters.resets += 1;
            self.lose_under_way(from, to);
            return self.tell_lost(from, parcel);
        }
        let at = clock::now().plus_nanos(self.travel_ns(from, to));
        self.arrive(link, at, parcel);
    }

    /// Responds to a frame with a refusal, if the office of its sender is still open. A later process on that machine,
    /// perhaps another member, has not sent the frame and must not get the response.
    fn refuse(&mut self, from: MachineId, (to, office): (MachineId, u64), refusal: Parcel) {
        if self.frames.offices.get(&to).is_some_and(|open| open.number == office) {
            self.send(from, to, refusal);
        }
    }

    fn arrive(&mut self, (from, to): (MachineId, MachineId), earliest: SimTime, parcel: Parcel) {
        let Some(office) = self.frames.offices.get_mut(&to) else {
            // A machine with power responds that no process listens. A machine without power does not respond.
            if self.machines[&to].powered {
                self.tell_lost(from, parcel);
            }
            return;
        };
        let link = self.frames.links.entry((from, to)).or_default();
        let at = earliest.max(link.last_arrival);
        link.last_arrival = at;
        self.frames.next_parcel += 1;
        office.parcels.insert((at, self.frames.next_parcel), parcel);
        office.arm();
    }

    /// Tells the sender of a lost frame about the loss.
    fn tell_lost(&mut self, sender: MachineId, parcel: Parcel) {
        let Parcel::Frame { frame, .. } = parcel else { return };
        if self.frames.offices.contains_key(&sender) {
            let at = clock::now().plus_nanos(self.knobs.latency.draw(&mut self.rng));
            self.arrive((sender, sender), at, Parcel::Lost { to: frame.to });
        }
    }

    /// Loses all frames that are on their way from one machine to the other.
    fn lose_under_way(&mut self, from: MachineId, to: MachineId) {
        let Some(office) = self.frames.offices.get_mut(&to) else { return };
        office.parcels.retain(|_, parcel| !matches!(parcel, Parcel::Frame { sender, .. } if *sender == from));
    }

    /// Sends the frames that the link has held, because it works again. Frames that are too old are lost.
    pub(super) fn release_frames(&mut self, from: MachineId, to: MachineId, at: SimTime) {
        let Some(link) = self.frames.links.get_mut(&(from, to)) else { return };
        for (since, parcel) in std::mem::take(&mut link.held) {
            if at.since(since) > HELD_AT_MOST {
                self.tell_lost(from, parcel);
            } else {
                self.arrive((from, to), at, parcel);
            }
        }
    }

    /// Closes the office of the process on `machine`, which is gone. All frames that were on their way to it, or waited
    /// for a link, are lost.
    pub(super) fn close_office(&mut self, machine: MachineId) {
        let Some(office) = self.frames.offices.remove(&machine) else { return };
        let senders = office.parcels.into_values();
        if self.machines[&machine].powered {
            for parcel in senders {
                if let Parcel::Frame { sender, .. } = parcel {
                    self.tell_lost(sender, parcel);
                }
            }
            // The others would see their streams end, and their next dial refused.
            let others: Vec<MachineId> = self.frames.offices.keys().copied().collect();
            for (member, other) in office.member.into_iter().cycle().zip(others) {
                self.send(machine, other, Parcel::Gone(member));
            }
        }
        self.frames.links.retain(|&(from, to), _| from != machine && to != machine);
    }

    fn machine_at(&self, host: &str) -> Option<MachineId> {
        let address: IpAddr = host.parse().ok().or_else(|| self.names.get(host).copied())?;
        self.machines.iter().find(|(_, machine)| machine.address == address).map(|(&id, _)| id)
    }
}

/// Sends and receives the frames of one process.
pub struct FrameNet {
    net: Arc<SimNet>,
    machine: MachineId,
    /// The number of the process's office.
    office: u64,
}

impl FrameNet {
    /// Opens an office for the new process on `machine`.
    pub fn open(net: &Arc<SimNet>, machine: MachineId) -> Arc<Self> {
        let mut state = net.state();
        state.frames.next_office += 1;
        let number = state.frames.next_office;
        let office =
            Office { parcels: BTreeMap::new(), rings: SimTime::default(), postman: None, number, member: None };
        state.frames.offices.insert(machine, office);
        drop(state);
        Arc::new(Self { net: Arc::clone(net), machine, office: number })
    }

    /// Hands each arriving frame to `transport`, and never returns. A task of the process must run this, so that it
    /// ends with the process.
    pub async fn deliver_to(self: Arc<Self>, transport: Arc<Transport>) {
        loop {
            match self.next_parcel().await {
                Parcel::Frame { sender, office, frame } => {
                    let by = frame.to;
                    if let Err(refusal) = transport.receive(frame) {
                        let refusal = Parcel::Refused { by, refusal };
                        self.net.state().refuse(self.machine, (sender, office), refusal);
                    }
                }
                Parcel::Refused { by, refusal } => transport.on_refused(by, refusal),
                Parcel::Lost { to } => transport.on_lost(to),
                Parcel::Gone(member) => transport.on_gone(member),
            }
        }
    }

    async fn next_parcel(&self) -> Parcel {
        poll_fn(|context| {
            let mut state = self.net.state();
            let state = &mut *state;
            // Without an office the process is dead, and this task is about to be dropped.
            let Some(office) = state.frames.offices.get_mut(&self.machine) else { return Poll::Pending };
            let due = office.parcels.first_entry().filter(|entry| entry.key().0 <= clock::now());
            let Some(due) = due else {
                office.postman = Some(context.waker().clone());
                office.arm();
                return Poll::Pending;
            };
            let parcel = due.remove();
            if let Parcel::Frame { sender, frame, .. } = &parcel {
                state.counters.deliveries += 1;
                let words = frame.messages.iter().flat_map(words);
                let words: Vec<u64> = [*sender, self.machine].into_iter().chain(words).collect();
                state.trace.note(TraceEvent::Delivery, &words, &[]);
            }
            Poll::Ready(parcel)
        })
        .await
    }
}

/// The fields of a message that the trace notes. The bytes of entries are noted when they are written to a disk.
fn words(message: &raftpb::Message) -> [u64; 6] {
    [
        message.r#type() as u64,
        message.term(),
        message.log_term(),
        message.index(),
        message.commit(),
        message.entries.len() as u64,
    ]
}

impl Carrier for FrameNet {
    fn carry(&self, url: &PeerUrl, frame: CarriedFrame) {
        let mut state = self.net.state();
        if let Some(office) = state.frames.offices.get_mut(&self.machine) {
            office.member = Some(frame.from);
        }
        // An unknown host does not respond.
        let Some(to) = state.machine_at(url.host()) else { return };
        state.send(self.machine, to, Parcel::Frame { sender: self.machine, office: self.office, frame });
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use quorate_types::ClusterId;

    use super::super::RETRANSMIT_NS;
    use super::*;
    use crate::World;
    use crate::in_world;

    /// Opens offices on machines 1 and 2.
    fn offices(world: &World) -> [Arc<FrameNet>; 2] {
        [1, 2].map(|machine| {
            world.net.add_machine(machine, &format!("m{machine}"), Ipv4Addr::new(10, 0, 0, machine as u8).into());
            FrameNet::open(&world.net, machine)
        })
    }

    fn send(office: &FrameNet, to: u64, term: u64) {
        let url = PeerUrl::parse(&format!("http://10.0.0.{to}:2380")).unwrap();
        let message = raftpb::Message { term: Some(term), ..raftpb::Message::default() };
        office.carry(
            &url,
            CarriedFrame {
                cluster_id: ClusterId(1),
                from: MemberId(office.machine),
                from_urls: Arc::new([]),
                to: MemberId(to),
                messages: vec![message],
            },
        );
    }

    /// The term in the next frame, or `None` if a loss is reported instead.
    async fn next_term(office: &FrameNet) -> Option<u64> {
        match office.next_parcel().await {
            Parcel::Frame { frame, .. } => Some(frame.messages[0].term()),
            Parcel::Lost { .. } => None,
            Parcel::Refused { .. } | Parcel::Gone(_) => {
                panic!("no member of this test refuses, or ends after it has sent")
            }
        }
    }

    async fn silence(office: &FrameNet) {
        let heard = quorate_runtime::select! {
            biased;
            _ = office.next_parcel() => true,
            () = clock::sleep(Duration::from_secs(30)) => false,
        };
        assert!(!heard, "something arrived");
    }

    #[test]
    fn frames_arrive_in_order_and_later_than_sent() {
        in_world(1, |world| async move {
            let [one, two] = offices(&world);
            world.net.tune(|knobs| knobs.loss_per_million = 100_000);
            let before = clock::now();
            (1..=200).for_each(|term| send(&one, 2, term));
            for term in 1..=200 {
                assert_eq!(next_term(&two).await, Some(term));
            }
            assert!(clock::now().since(before) >= Duration::from_nanos(RETRANSMIT_NS), "some were sent again");
        });
    }

    #[test]
    fn a_cut_link_holds_frames_and_gives_up_old_ones() {
        in_world(2, |world| async move {
            let [one, two] = offices(&world);
            world.net.cut(1, 2);
            send(&one, 2, 1);
            send(&two, 1, 9);
            assert_eq!(next_term(&one).await, Some(9), "the other direction works");
            clock::sleep(Duration::from_secs(20)).await;
            send(&one, 2, 2);
            world.net.heal(1, 2);
            assert_eq!(next_term(&two).await, Some(2));
            assert_eq!(next_term(&one).await, None, "its sender hears that the first is lost");
        });
    }

    #[test]
    fn a_reset_loses_what_is_under_way_and_the_sender_hears_of_it() {
        in_world(3, |world| async move {
            let [one, two] = offices(&world);
            send(&one, 2, 1);
            world.net.tune(|knobs| knobs.reset_per_million = 1_000_000);
            send(&one, 2, 2);
            world.net.tune(|knobs| knobs.reset_per_million = 0);
            assert_eq!(next_term(&one).await, None);
            send(&one, 2, 3);
            assert_eq!(next_term(&two).await, Some(3));
            silence(&two).await;
        });
    }

    #[test]
    fn a_refusal_does_not_reach_a_later_process_on_the_senders_machine() {
        in_world(5, |world| async move {
            let [one, two] = offices(&world);
            send(&one, 2, 1);
            let Parcel::Frame { sender, office, .. } = two.next_parcel().await else { panic!("a frame was sent") };
            let refuse = || {
                let refusal = Parcel::Refused { by: MemberId(2), refusal: Refusal::Removed };
                world.net.state().refuse(2, (sender, office), refusal);
            };
            refuse();
            assert!(matches!(one.next_parcel().await, Parcel::Refused { .. }));
            let next = FrameNet::open(&world.net, 1);
            refuse();
            silence(&next).await;
        });
    }

    #[test]
    fn a_frame_to_a_dead_process_is_reported_as_lost_only_if_its_machine_has_power() {
        in_world(4, |world| async move {
            let [one, two] = offices(&world);
            send(&one, 2, 1);
            world.net.process_died(2);
            assert_eq!(next_term(&one).await, None, "what was under way");
            send(&one, 2, 2);
            assert_eq!(next_term(&one).await, None, "and what came after");
            world.net.power_failed(2);
            send(&one, 2, 3);
            silence(&one).await;
            drop(two);
            world.net.power_returned(2);
            let two = FrameNet::open(&world.net, 2);
            send(&one, 2, 4);
            assert_eq!(next_term(&two).await, Some(4));
        });
    }
}
