//! Golden scripts that show every message of the raft loop's hard cases. They are in `src/core/member/tests/scripts`.
//!
//! Each script begins with the loops of three voters, of which n1 leads. The script plays the network and the apply
//! loops, and moves the clocks.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use goldenscript::{Command, Context};
use prost::Message as _;
use quorate_proto::raftpb::{self, ConfChange, ConfChangeType, Message, MessageType};
use quorate_proto::{etcdserverpb as pb, walpb};
use quorate_raft::log::EntryId;
use quorate_raft::node::{Node, NodeConfig, Payload};
use quorate_raft::wal::test_disk::TestDisk;
use quorate_raft::wal::{Batch, Wal, WalOptions};
use quorate_runtime::BoxFuture;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_types::{LogIndex, MemberId, Term};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng as _;

use super::log_writer::LogWriter;
use super::{RaftContext, RaftInbox, RaftLimits, RecoveredRaft};
use crate::config::MemberConfig;
use crate::data::lineage::OwnLineage;
use crate::metrics::Metrics;
use crate::peers::peer_outbox::Outbox;
use crate::shared::messages::{
    ApplyToRaft, Proposal, ProposalBody, ProposalOutcome, ProposalWaiter, RaftCommand, RaftToApply, ReadWaiter,
};
use crate::status::PublishedStatus;
use crate::status::health::Room;
use crate::stopping::StopSignal;

/// The messages that were sent and not yet delivered.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<Vec<Message>>>);

impl Outbox for Network {
    fn send(&mut self, messages: Vec<Message>) {
        self.0.lock().unwrap().extend(messages);
    }
}

/// A raft loop, and the other ends of its queues.
struct Voter {
    running: BoxFuture<'static, ()>,
    disk: TestDisk,
    proposals: mpsc::Sender<Proposal>,
    commands: mpsc::UnboundedSender<RaftCommand>,
    messages: mpsc::Sender<Message>,
    to_raft: mpsc::UnboundedSender<ApplyToRaft>,
    from_raft: mpsc::UnboundedReceiver<RaftToApply>,
    /// The messages that wait while this voter is deaf.
    unheard: Option<Vec<Message>>,
    /// True while its apply loop does nothing.
    hangs: bool,
    status: Arc<PublishedStatus>,
    lineage: Arc<OwnLineage>,
    stopping: Arc<StopSignal>,
    reads: mpsc::UnboundedSender<ReadWaiter>,
    /// The callers of proposals, which never give up.
    outcomes: Vec<oneshot::Receiver<ProposalOutcome>>,
    /// The reads without a response, by their numbers.
    waiting: BTreeMap<u64, oneshot::Receiver<Result<(), quorate_types::Error>>>,
}

fn change(kind: ConfChangeType, id: u64) -> ConfChange {
    ConfChange { id: Some(id), r#type: Some(kind as i32), node_id: Some(id), context: Some(Bytes::from_static(b"{}")) }
}

impl Voter {
    fn new(id: u64, network: &Network) -> Self {
        let initial_member = |index| raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            term: Some(1),
            index: Some(index),
            data: Some(change(ConfChangeType::ConfChangeAddNode, index).encode_to_vec().into()),
        };
        let hard_state = raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(3) };
        let first = Batch { hard_state: Some(hard_state), entries: (1..=3).map(initial_member).collect(), sync: true };
        let (disk, own, dir) = (TestDisk::default(), MemberId(id), Path::new("/log"));
        let (rt, options) = (disk.rt(), WalOptions { segment_bytes: 1 << 16, unsafe_no_fsync: false });
        let wal = Wal::create_with(rt.clone(), dir, walpb::Metadata::default(), &first, options).unwrap();
        let config = NodeConfig {
            id: own,
            election_ticks: 10,
            pre_vote: true,
            announces_commits: true,
            applied: LogIndex(0),
            base: EntryId::default(),
            hard_state,
            entries: first.entries,
            conf_state: raftpb::ConfState::default(),
        };
        let node = Node::new(config, ChaCha8Rng::from_seed([1; 32])).unwrap();
        let ((proposals, proposed), (messages, peer_messages)) = (mpsc::channel(16), mpsc::channel(64));
        let (commands, commanded) = mpsc::unbounded_channel();
        let ((to_raft, from_apply), (to_apply, from_raft)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let status = Arc::new(PublishedStatus::new(own, LogIndex(0)));
        let ((reads, asked), peer_reports) = (mpsc::unbounded_channel(), mpsc::unbounded_channel().1);
        let inbox = RaftInbox {
            proposals: proposed,
            reads: asked,
            commands: commanded,
            from_apply,
            peer_messages,
            peer_reports,
        };
        let log = LogWriter::new(rt.clone(), rt.worker("wal"), Box::new(wal), to_apply.clone());
        let (lineage, stopping) = Default::default();
        let context = RaftContext {
            rt,
            own,
            limits: RaftLimits::of(&MemberConfig::single("n", dir, "http://0:1", "http://0:2")),
            wal_dir: dir.to_owned(),
            snapshot_slot: Arc::default(),
            to_apply,
            lineage: Arc::clone(&lineage),
            status: Arc::clone(&status),
            stopping: Arc::clone(&stopping),
            metrics: Metrics::new(),
        };
        let recovered = RecoveredRaft { node, snapshot_index: LogIndex(0), applied: (LogIndex(0), Term(0)) };
        let running = Box::pin(super::run(context, inbox, log, Box::new(network.clone()), recovered));
        Self {
            running,
            disk,
            proposals,
            commands,
            messages,
            to_raft,
            from_raft,
            unheard: None,
            hangs: false,
            status,
            lineage,
            stopping,
            reads,
            outcomes: Vec::new(),
            waiting: BTreeMap::new(),
        }
    }

    /// Lets the loop run, and applies what it has committed.
    fn turn(&mut self, id: u64, output: &mut String) {
        assert!(self.running.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_pending());
        self.waiting.retain(|number, response| {
            response.try_recv().map(|result| writeln!(output, "    n{id} serves read {number}: {result:?}")).is_err()
        });
        while !self.hangs
            && let Ok(message) = self.from_raft.try_recv()
        {
            let RaftToApply::Committed(entries) = message else { continue };
            for entry in entries {
                let what = match entry.payload {
                    Payload::Empty => "empty".to_owned(),
                    Payload::Request(data) => format!("request {}", data[0]),
                    Payload::ConfChange(change) => {
                        let what = format!("{} n{}", change.r#type().as_str_name(), change.node_id());
                        self.to_raft.send(ApplyToRaft::ConfChange { change, reply: oneshot::channel().0 }).unwrap();
                        what
                    }
                };
                writeln!(output, "    n{id} applies entry {}: {what}", entry.index).unwrap();
                self.lineage.lock().reach(entry.index.0, entry.term.0);
                self.to_raft.send(ApplyToRaft::Applied { index: entry.index, term: entry.term }).unwrap();
            }
        }
    }

    fn propose(&mut self, body: ProposalBody) {
        let (reply, outcome) = oneshot::channel();
        self.outcomes.push(outcome);
        let deadline = MonoTime::from_nanos(0) + Duration::from_secs(7);
        let waiter = ProposalWaiter::new(1, deadline, 0, reply);
        self.proposals.try_send(Proposal { body, waiter }).unwrap();
    }
}

struct Script {
    voters: BTreeMap<u64, Voter>,
    network: Network,
}

impl Script {
    /// Three voters, of which the first leads in term 2.
    fn elected() -> Self {
        let network = Network::default();
        let mut script = Self { voters: (1..=3).map(|id| (id, Voter::new(id, &network))).collect(), network };
        script.settle();
        let kind = Some(MessageType::MsgTimeoutNow as i32);
        let stand = Message { r#type: kind, from: Some(2), to: Some(1), term: Some(1), ..Message::default() };
        script.voters[&1].messages.try_send(stand).unwrap();
        assert!(script.settle().contains("n3 applies entry 4"));
        script
    }

    /// Runs the loops until nothing happens any more, and tells what has happened.
    fn settle(&mut self) -> String {
        let mut output = String::new();
        loop {
            let told = output.len();
            for (id, voter) in &mut self.voters {
                voter.turn(*id, &mut output);
            }
            for message in self.network.0.lock().unwrap().drain(..) {
                output += &describe(&message);
                match self.voters.get_mut(&message.to()) {
                    Some(Voter { unheard: Some(unheard), .. }) => {
                        output += "   DELAYED";
                        unheard.push(message);
                    }
                    Some(voter) => voter.messages.try_send(message).unwrap(),
                    None => output += "   LOST",
                }
                output.push('\n');
            }
            if output.len() == told {
                return output;
            }
        }
    }

    /// Responds to the survey of a voter at once, if it wants one.
    fn survey(&self, id: u64) {
        let asking = &self.voters[&id];
        if asking.status.health.wants_survey.notified().now_or_never().is_some() {
            let (now, others) = (asking.disk.rt().mono_now(), self.voters.iter().filter(|(other, _)| **other != id));
            let responses = others.map(|(other, voter)| (MemberId(*other), (now, voter.status.health.findings().own)));
            asking.status.health.findings().peers = responses.collect();
        }
    }

    /// Moves the clock of one voter tick by tick. Heartbeats are left out.
    fn wait(&mut self, id: u64, ms: u64) -> String {
        let mut output = String::new();
        for passed_ms in (100..=ms).step_by(100) {
            self.voters[&id].disk.pass(Duration::from_millis(100));
            for line in self.settle().lines().filter(|line| !line.contains("MsgHeartbeat")) {
                writeln!(output, "{passed_ms:4} ms: {line}").unwrap();
            }
            self.survey(id);
        }
        output
    }
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut number = || args.next_pos().ok_or("a number is missing").map(str::parse::<u64>);
        let id = number()??;
        let voter = self.voters.get_mut(&id).ok_or("no such voter")?;
        match command.name.as_str() {
            "wait" => return Ok(self.wait(id, number()??)),
            "read" => {
                let (applied, response) = oneshot::channel();
                voter.waiting.insert(number()??, response);
                assert!(voter.reads.send(ReadWaiter { confirmed: None, applied }).is_ok());
            }
            "hang_database" => voter.hangs = true,
            "fill_volume" => voter.status.health.findings().room = Room::Spared,
            "free_volume" => voter.status.health.findings().room = Room::Enough,
            "deliver_one_to" => voter.messages.try_send(voter.unheard.as_mut().ok_or("none is delayed")?.remove(0))?,
            "propose" => voter.propose(ProposalBody::Request(vec![u8::try_from(number()??)?].into())),
            "update" => {
                voter.propose(ProposalBody::ConfChange(change(ConfChangeType::ConfChangeUpdateNode, number()??).into()))
            }
            "remove" => {
                voter.propose(ProposalBody::ConfChange(change(ConfChangeType::ConfChangeRemoveNode, number()??).into()))
            }
            "transfer" => voter.commands.send(RaftCommand::TransferLeader(MemberId(number()??)))?,
            "delay_messages_to" => voter.unheard = Some(Vec::new()),
            "deliver_to" => {
                voter.unheard.take().into_iter().flatten().for_each(|late| voter.messages.try_send(late).unwrap())
            }
            "stall_disk" => voter.disk.hold_reports(true),
            "release_disk" => {
                voter.disk.hold_reports(false);
                voter.disk.deliver_reports();
            }
            other => return Err(format!("unknown command {other}").into()),
        }
        Ok(self.settle())
    }
}

fn describe(message: &Message) -> String {
    let mut text = format!("n{} → n{} {}", message.from(), message.to(), message.r#type().as_str_name());
    let entries = (!message.entries.is_empty()).then_some(message.entries.len() as u64);
    for (name, value) in
        [("term", message.term), ("index", message.index), ("entries", entries), ("commit", message.commit)]
    {
        text.extend(value.map(|value| format!(" {name}={value}")));
    }
    text
}

#[test]
fn scripts_show_what_they_expect() {
    let of_troubles = ["hanging_database", "full_volume"];
    for name in ["held_proposals", "delayed_commit", "far_reads", "next_read"].into_iter().chain(of_troubles) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(name);
        goldenscript::run(&mut Script::elected(), path).expect("a script that runs");
    }
}

#[test]
fn a_request_that_goes_at_once_keeps_its_place_during_a_slow_write() {
    let (mut script, mut output) = (Script::elected(), String::new());
    script.voters[&1].disk.hold_reports(true);
    // 1 is being written, 2 waits for that, 3 is of a former term, and 5 is forwarded.
    for (id, number, term) in [(1, 1, None), (1, 2, None), (1, 3, Some(1)), (1, 4, Some(2)), (2, 5, None)] {
        let (voter, data) = (script.voters.get_mut(&id).unwrap(), Bytes::from(vec![number]));
        match term {
            Some(term) => voter.commands.send(RaftCommand::ProposeAtOnce(Term(term), data)).unwrap(),
            None => voter.propose(ProposalBody::Request(data)),
        }
        output += &script.settle();
    }
    script.voters[&1].disk.hold_reports(false);
    script.voters[&1].disk.deliver_reports();
    output += &script.settle();
    let applied = output.lines().filter(|line| line.contains("n1 applies")).filter_map(|line| line.rsplit(' ').next());
    assert_eq!(Vec::from_iter(applied), ["1", "2", "4", "5"], "{output}");
}

/// The voter has applied the entries 1 to 3 of term 1, and request 7 as entry 4 of term 2.
#[test]
fn a_voter_stops_at_a_leader_whose_entries_differ_from_those_that_it_has_applied() {
    // The term of the message, and its entry. A majority that was rolled back can use term 2 a second time.
    for (term, (index, of, id), stops) in [
        (2, (3, 1, 0), false),
        (3, (4, 2, 7), false),
        (1, (3, 2, 0), false),
        (2, (3, 2, 0), true),
        (3, (3, 3, 0), true),
        (2, (4, 2, 8), true),
    ] {
        let mut voter = Script::elected().voters.remove(&3).unwrap();
        voter.lineage.lock().note(4, 2, 7);
        let header = Some(pb::RequestHeader { id, ..Default::default() });
        let request = pb::InternalRaftRequest { header, put: Some(Default::default()), ..Default::default() };
        let data = Some(request.encode_to_vec().into());
        let append = Message {
            r#type: Some(MessageType::MsgApp as i32),
            from: Some(2),
            to: Some(3),
            term: Some(term),
            index: Some(index - 1),
            log_term: Some(1),
            entries: vec![raftpb::Entry { index: Some(index), term: Some(of), data, ..Default::default() }],
            ..Message::default()
        };
        voter.messages.try_send(append).unwrap();
        _ = voter.running.as_mut().now_or_never();
        assert_eq!(voter.stopping.is_asked(), stops, "in term {term}, with request {id} as entry {index} of term {of}");
    }
}
