//! Tests a single node: its start, proposals, reads, election timeouts, and when it may campaign.

use super::*;
use prost::Message as _;
use rand_chacha::rand_core::SeedableRng;

const ME: MemberId = MemberId(0x8e9e_05c5_2164_694d);

fn bootstrap_entry() -> raftpb::Entry {
    let change = raftpb::ConfChange {
        id: None,
        r#type: Some(raftpb::ConfChangeType::ConfChangeAddNode as i32),
        node_id: Some(ME.0),
        context: Some(Bytes::from_static(b"{}")),
    };
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        term: Some(1),
        index: Some(1),
        data: Some(change.encode_to_vec().into()),
    }
}

fn voter() -> Node {
    let config = NodeConfig {
        id: ME,
        election_ticks: 10,
        pre_vote: true,
        announces_commits: true,
        applied: LogIndex(0),
        base: EntryId::default(),
        entries: vec![bootstrap_entry()],
        hard_state: raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(1) },
        conf_state: raftpb::ConfState::default(),
    };
    Node::new(config, ChaCha8Rng::from_seed([1; 32])).unwrap()
}

/// A member in term 1 that has applied its only entry.
fn follower_among(voters: Vec<u64>) -> Node {
    let config = NodeConfig {
        id: ME,
        election_ticks: 10,
        pre_vote: true,
        announces_commits: true,
        applied: LogIndex(1),
        base: EntryId { index: 1, term: 1 },
        entries: Vec::new(),
        hard_state: raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(1) },
        conf_state: raftpb::ConfState { voters, ..raftpb::ConfState::default() },
    };
    Node::new(config, ChaCha8Rng::from_seed([1; 32])).unwrap()
}

/// Does all work at once, and returns the committed entries.
fn settle(node: &mut Node) -> Vec<Committed> {
    let mut all = Vec::new();
    while let Some(work) = node.take_work() {
        node.on_persisted(work.number);
        for entry in work.committed {
            if let Payload::ConfChange(change) = &entry.payload {
                node.apply_conf_change(change).unwrap();
            }
            node.on_applied(entry.index);
            all.push(entry);
        }
    }
    all
}

fn leader() -> Node {
    let mut node = voter();
    settle(&mut node);
    node.campaign_if_alone();
    settle(&mut node);
    assert!(node.status().is_leader);
    node
}

#[test]
fn an_initial_member_applies_its_own_membership_then_leads_term_two() {
    let mut node = voter();
    assert!(!node.status().is_sole_voter);
    let bootstrap = settle(&mut node);
    assert!(matches!(
        bootstrap[..],
        [Committed { index: LogIndex(1), term: Term(1), payload: Payload::ConfChange(_) }]
    ));
    node.campaign_if_alone();
    let first = settle(&mut node);
    assert_eq!(first, [Committed { index: LogIndex(2), term: Term(2), payload: Payload::Empty }]);
    let status = node.status();
    assert_eq!(status.leader, Some(ME));
    assert!(status.has_committed_in_term && status.is_sole_voter);
}

#[test]
fn a_batch_is_one_append_and_counts_only_when_persisted() {
    let mut node = leader();
    assert!(node.propose([Bytes::from_static(b"a"), Bytes::from_static(b"b")]));
    let work = node.take_work().unwrap();
    assert_eq!(work.entries.len(), 2);
    assert!(work.must_sync && work.committed.is_empty());
    // The next batch may be handed out before the first is durable. Neither is committed then.
    assert!(node.propose([Bytes::from_static(b"c")]));
    let next = node.take_work().unwrap();
    assert!(next.committed.is_empty() && node.take_work().is_none());
    node.on_persisted(work.number);
    let after = node.take_work().unwrap();
    let payloads: Vec<_> = after.committed.iter().map(|entry| entry.payload.clone()).collect();
    assert_eq!(payloads, [Payload::Request(Bytes::from_static(b"a")), Payload::Request(Bytes::from_static(b"b"))]);
    node.on_persisted(after.number);
    node.on_persisted(next.number);
    assert_eq!(settle(&mut node).len(), 1);
}

#[test]
fn nothing_is_proposed_without_a_leader() {
    let mut node = voter();
    settle(&mut node);
    assert!(!node.propose([Bytes::from_static(b"a")]));
}

#[test]
fn a_read_index_is_confirmed_at_once_by_a_sole_voter() {
    let mut node = leader();
    node.read_index(77);
    let work = node.take_work().unwrap();
    assert_eq!(work.reads, [(77, LogIndex(2))]);
}

#[test]
fn the_same_seed_draws_the_same_timeouts() {
    let draw = |seed| {
        let mut node = voter();
        node.jitter = ChaCha8Rng::from_seed([seed; 32]);
        (0..20)
            .map(|_| {
                node.draw_election_timeout();
                node.election_timeout_ticks
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(draw(3), draw(3));
    assert_ne!(draw(3), draw(4));
    assert!(draw(3).iter().all(|ticks| (10..20).contains(ticks)));
}

#[test]
fn a_member_that_installs_a_snapshot_does_not_campaign_but_votes() {
    const LEADER: u64 = 7;
    let mut node = voter();
    settle(&mut node);
    let conf_state = raftpb::ConfState { voters: vec![ME.0, LEADER], ..raftpb::ConfState::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: Some(100), term: Some(5) };
    let message = |kind: raftpb::MessageType, term| raftpb::Message {
        r#type: Some(kind as i32),
        to: Some(ME.0),
        from: Some(LEADER),
        term: Some(term),
        ..raftpb::Message::default()
    };
    let snapshot = raftpb::Snapshot { data: Some(Bytes::new()), metadata: Some(metadata) };
    node.step(raftpb::Message { snapshot: Some(snapshot), ..message(raftpb::MessageType::MsgSnap, 5) }).unwrap();
    while let Some(work) = node.take_work() {
        node.on_persisted(work.number);
    }
    // The log begins at the snapshot, and the state machine is still behind it.
    let terms = [1, 100, 101].map(|index| node.term_of(LogIndex(index)));
    assert_eq!(terms, [None, Some(Term(5)), None], "a snapshot record must not get a made-up term");
    for _ in 0..100 {
        node.tick();
    }
    node.step(message(raftpb::MessageType::MsgTimeoutNow, 5)).unwrap();
    assert_eq!((node.status().term, node.raw.raft.state), (Term(5), StateRole::Follower));
    let asked = raftpb::Message { index: Some(100), log_term: Some(5), ..message(raftpb::MessageType::MsgVote, 6) };
    node.step(asked).unwrap();
    assert_eq!(node.raw.raft.vote, LEADER, "its leader was not heard of for long");
    node.on_applied(LogIndex(100));
    for _ in 0..100 {
        node.tick();
    }
    assert_eq!(node.raw.raft.state, StateRole::PreCandidate);
}

#[test]
fn a_sole_voter_leads_once_its_log_is_on_disk() {
    const LEADER: u64 = 7;
    let mut node = voter();
    settle(&mut node);
    let message = |kind: raftpb::MessageType| raftpb::Message {
        r#type: Some(kind as i32),
        to: Some(ME.0),
        from: Some(LEADER),
        term: Some(5),
        ..raftpb::Message::default()
    };
    // The last message of the old leader. It has left the cluster, and this member is now the only one.
    let entry = raftpb::Entry { r#type: Some(0), term: Some(5), index: Some(2), data: None };
    let append = raftpb::Message {
        index: Some(1),
        log_term: Some(1),
        commit: Some(1),
        entries: vec![entry],
        ..message(raftpb::MessageType::MsgApp)
    };
    node.step(append).unwrap();
    let work = node.take_work().unwrap();
    assert_eq!(work.entries.len(), 1);
    node.step(message(raftpb::MessageType::MsgTimeoutNow)).unwrap();
    for _ in 0..100 {
        node.tick();
    }
    assert_eq!((node.status().term, node.raw.raft.state), (Term(5), StateRole::Follower));
    node.on_persisted(work.number);
    node.tick();
    assert_eq!((node.status().term, node.raw.raft.state), (Term(6), StateRole::Leader));
}

/// etcd asks a follower whose responses were lost with the same empty append after each heartbeat.
#[test]
fn only_the_append_that_commits_confirmed_entries_gets_no_response() {
    const LEADER: u64 = 7;
    let mut node = follower_among(vec![LEADER, ME.0]);
    let mut responses = |index, entries, commit| {
        let (from, to, term) = (Some(LEADER), Some(ME.0), Some(1));
        let append = raftpb::Message { from, to, term, log_term: term, entries, ..raftpb::Message::default() };
        let kind = Some(raftpb::MessageType::MsgApp.into());
        node.step(raftpb::Message { r#type: kind, index: Some(index), commit: Some(commit), ..append }).unwrap();
        let work = node.take_work().unwrap();
        node.on_persisted(work.number);
        work.messages.len() + work.messages_when_durable.len()
    };
    let entry = raftpb::Entry { term: Some(1), index: Some(2), ..raftpb::Entry::default() };
    assert_eq!([responses(1, vec![entry], 1), responses(2, vec![], 9), responses(2, vec![], 9)], [1, 0, 1]);
}

#[test]
fn a_follower_confirms_no_entry_that_the_append_has_not_shown() {
    const LEADER: u64 = 7;
    let mut node = follower_among(vec![LEADER, ME.0]);
    let mut confirmed = |last: u64| {
        let (from, to, term) = (Some(LEADER), Some(ME.0), Some(1));
        let entries =
            (2..=last).map(|index| raftpb::Entry { term, index: Some(index), ..Default::default() }).collect();
        let append = raftpb::Message { from, to, term, log_term: term, entries, ..raftpb::Message::default() };
        let kind = Some(raftpb::MessageType::MsgApp.into());
        node.step(raftpb::Message { r#type: kind, index: Some(1), commit: Some(last), ..append }).unwrap();
        let work = node.take_work().unwrap();
        node.on_persisted(work.number);
        Vec::from_iter(work.messages.iter().chain(&work.messages_when_durable).map(raftpb::Message::index))
    };
    assert_eq!([confirmed(5), confirmed(2)], [[5], [2]]);
}

#[test]
fn a_sole_voter_tells_no_learner_of_a_term_that_is_not_durable() {
    let mut node = follower_among(vec![ME.0]);
    let kind = raftpb::ConfChangeType::ConfChangeAddLearnerNode;
    let change = raftpb::ConfChange { r#type: Some(kind.into()), node_id: Some(7), ..raftpb::ConfChange::default() };
    node.apply_conf_change(&change).unwrap();
    let tick = |node: &mut Node| {
        (0..30).for_each(|_| node.tick());
        node.take_work().unwrap()
    };
    let first = tick(&mut node);
    assert_eq!(node.leads_in(), Some(Term(2)));
    assert!(first.messages.is_empty() && !first.messages_when_durable.is_empty());
    node.on_persisted(first.number);
    assert!(!tick(&mut node).messages.is_empty());
}

#[test]
fn a_candidate_that_applies_its_own_removal_gives_up() {
    const LEADER: u64 = 7;
    const VOTER: u64 = 8;
    let mut node = follower_among(vec![LEADER, VOTER, ME.0]);
    node.fail_over_fast(Patience::Adaptive, Rank::new(0, 1000));
    let message = |kind: raftpb::MessageType, from, term| raftpb::Message {
        r#type: Some(kind.into()),
        from: Some(from),
        to: Some(ME.0),
        term: Some(term),
        ..raftpb::Message::default()
    };
    node.step(message(raftpb::MessageType::MsgHeartbeat, LEADER, 1)).unwrap();
    node.on_gone(MemberId(LEADER));
    assert_eq!(node.raw.raft.state, StateRole::PreCandidate);
    let kind = Some(raftpb::ConfChangeType::ConfChangeRemoveNode.into());
    node.apply_conf_change(&raftpb::ConfChange { r#type: kind, node_id: Some(ME.0), ..Default::default() }).unwrap();
    for _ in 0..30 {
        for voter in [LEADER, VOTER] {
            node.step(message(raftpb::MessageType::MsgPreVoteResp, voter, 2)).unwrap();
        }
        assert_eq!((node.status().term, node.raw.raft.state), (Term(1), StateRole::Follower));
        node.tick();
    }
}
