//! Tests of bootstrapping, joining, restarting and `--force-new-cluster`, on a disk in memory that can crash at any
//! write.

use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::{self, ConfChangeType};
use quorate_raft::node::{Committed, Payload};
use quorate_raft::wal::test_disk::{Rng, TestDisk, Torn};
use quorate_raft::wal::{Batch, Recovered, Wal, read_all};
use quorate_runtime::clock::MonoTime;
use quorate_store::{ApplyProgress, Command, Store};
use quorate_types::{LogIndex, Term};

use super::*;
use crate::config::ClusterState;
use crate::data::raise::Cause;

/// The settings of the member `m1`, one of `count` members.
fn config(count: usize) -> MemberConfig {
    let url = |number| format!("http://10.0.0.{number}:2380");
    MemberConfig {
        initial_cluster: (1..=count).map(|number| (format!("m{number}"), vec![url(number)])).collect(),
        wal_segment_bytes: 64 << 10,
        cache_bytes: 1 << 20,
        ..MemberConfig::single("m1", Path::new("/data/m1.etcd"), &url(1), "http://10.0.0.1:2379")
    }
}

fn forced(count: usize) -> MemberConfig {
    MemberConfig { force_new_cluster: true, ..config(count) }
}

/// Starts a member whose other members do not respond.
fn boot_alone(disk: &TestDisk, config: &MemberConfig) -> Result<MemberData, StartError> {
    let plan = match data_dir::has_member(&disk.rt(), config)? {
        true => Plan::Restart,
        false => Plan::Bootstrap(BootstrapPlan::of(config)?),
    };
    boot(&disk.rt(), config, plan, &[])
}

const JOINER: MemberId = MemberId(0xc1dc_01d9_eea5_8c70);

fn joining() -> JoinPlan {
    let other = StoredMember {
        id: MemberId(7),
        peer_urls: vec!["http://10.0.0.7:2380".to_owned()],
        is_learner: false,
        name: "m7".to_owned(),
        client_urls: Vec::new(),
    };
    JoinPlan {
        own: JOINER,
        cluster_id: ClusterId(0x2d02_5cca_6233_67cb),
        others: vec![other],
        lineage: Default::default(),
    }
}

fn boot_joiner(disk: &TestDisk) -> Result<MemberData, StartError> {
    let config = MemberConfig { initial_cluster_state: ClusterState::Existing, ..config(3) };
    let plan = match data_dir::has_member(&disk.rt(), &config)? {
        true => Plan::Restart,
        false => Plan::Join(joining()),
    };
    boot(&disk.rt(), &config, plan, &[])
}

fn log(disk: &TestDisk) -> Recovered {
    read_all(&disk.rt(), &config(1).wal_path()).unwrap()
}

/// The log's entries as `index@term`. Membership changes also have the member that is added (`+`), removed (`-`) or
/// updated (`~`), and the context.
fn told(log: &Recovered) -> Vec<String> {
    let one = |entry: &raftpb::Entry| {
        let position = format!("{}@{}", entry.index(), entry.term());
        if entry.r#type() != raftpb::EntryType::EntryConfChange {
            return position;
        }
        let change = raftpb::ConfChange::decode(entry.data()).unwrap();
        let sign = match change.r#type() {
            ConfChangeType::ConfChangeAddNode => "+",
            ConfChangeType::ConfChangeAddLearnerNode => "+learner ",
            ConfChangeType::ConfChangeRemoveNode => "-",
            ConfChangeType::ConfChangeUpdateNode => "~",
        };
        let context = String::from_utf8_lossy(change.context()).into_owned();
        format!("{position} {sign}{:x} {context}", change.node_id()).trim_end().to_owned()
    };
    log.entries.iter().map(one).collect()
}

fn put(index: u64, term: u64, key: &str) -> raftpb::Entry {
    let put = PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..PutRequest::default() };
    let request = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
    raftpb::Entry { r#type: None, term: Some(term), index: Some(index), data: Some(request.encode_to_vec().into()) }
}

fn change(index: u64, term: u64, kind: ConfChangeType, id: u64, context: Option<String>) -> raftpb::Entry {
    let change = raftpb::ConfChange {
        id: None,
        r#type: Some(kind as i32),
        node_id: Some(id),
        context: context.map(Bytes::from),
    };
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        data: Some(change.encode_to_vec().into()),
        ..put(index, term, "")
    }
}

fn add_learner(index: u64, term: u64, id: u64) -> raftpb::Entry {
    let context = format!(r#"{{"id":{id},"peerURLs":["http://10.0.1.{id}:2380"],"isLearner":true}}"#);
    change(index, term, ConfChangeType::ConfChangeAddLearnerNode, id, Some(context))
}

fn append(wal: &mut Wal, hard_state: (u64, u64, u64), entries: Vec<raftpb::Entry>) {
    let (term, vote, commit) = hard_state;
    let hard_state = raftpb::HardState { term: Some(term), vote: Some(vote), commit: Some(commit) };
    wal.append(&Batch { hard_state: Some(hard_state), entries, sync: true }).unwrap();
}

/// Runs the member as its loops do, until Raft has no more work. The member becomes leader if it is alone. Returns the
/// keys that it has then.
fn run(data: &mut MemberData) -> Vec<String> {
    loop {
        data.node.campaign_if_alone();
        let mut idle = true;
        while let Some(work) = data.node.take_work() {
            idle = false;
            data.wal.append(&Batch { hard_state: work.hard_state, entries: work.entries, sync: true }).unwrap();
            data.node.on_persisted(work.number);
            for entry in work.committed {
                let index = entry.index;
                apply(data, entry);
                data.node.on_applied(index);
            }
        }
        if idle {
            break;
        }
    }
    data.store.publish();
    let all = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        keys_only: true,
        ..RangeRequest::default()
    };
    let view = data.store.reader().view();
    let pairs = view.range(&all).unwrap().kvs;
    let key = |pair: Bytes| KeyValue::decode(pair).unwrap().key;
    pairs.into_iter().map(|pair| String::from_utf8_lossy(&key(pair)).into_owned()).collect()
}

fn apply(data: &mut MemberData, entry: Committed) {
    if entry.index <= data.store.applied().0 {
        return;
    }
    let command = match entry.payload {
        Payload::Empty => Command::Empty,
        Payload::Request(data) => Command::Request(Box::new(InternalRaftRequest::decode(data).unwrap())),
        Payload::ConfChange(change) => match data.store.check_conf_change(&change) {
            Ok(()) => {
                let conf_state = data.node.apply_conf_change(&change).unwrap();
                Command::ConfChange { change, conf_state }
            }
            Err(error) => Command::RefusedConfChange(error),
        },
    };
    let progress = data.store.start(entry.index, entry.term, command).unwrap();
    assert!(matches!(progress, ApplyProgress::Done(_)));
}

/// Writes everything applied to the database.
fn flush(disk: &TestDisk, store: &mut Store) {
    let late = MonoTime::from_nanos(1 << 60);
    while store.durable_index() < store.applied().0 {
        let job = store.take_job(late).expect("something is left to be flushed");
        store.finish_job(job.run(&*disk.rt()), late).unwrap();
    }
}

fn ids(data: &MemberData) -> Vec<MemberId> {
    data.store.reader().view().members().iter().map(|member| member.id).collect()
}

/// Makes the directory of `m1`, one of three members, which is a follower in term 2. Puts of a, b and c at index 5 to 7
/// are committed, and puts of x, y and z follow at index 8 to 10. The hard state has the commit index `commit`, and the
/// database holds entries up to `flushed`. Returns the directory and the member's id.
fn survivor(commit: u64, flushed: u64) -> (TestDisk, MemberId) {
    let disk = TestDisk::default();
    let mut data = boot_alone(&disk, &config(3)).unwrap();
    let empty = raftpb::Entry { data: None, ..put(4, 2, "") };
    let entries = vec![empty, put(5, 2, "a"), put(6, 2, "b"), put(7, 2, "c")];
    append(&mut data.wal, (2, 7, commit), entries);
    append(&mut data.wal, (2, 7, commit), vec![put(8, 2, "x"), put(9, 2, "y"), put(10, 2, "z")]);
    let own = data.id;
    drop(data);
    if flushed > 0 {
        let mut data = boot_alone(&disk, &config(3)).unwrap();
        data.node = {
            // The leader has told that entries up to `flushed` are committed.
            let mut log = log(&disk);
            log.entries.truncate(flushed as usize);
            log.hard_state.commit = Some(flushed);
            node(&data, log)
        };
        run(&mut data);
        flush(&disk, &mut data.store);
        assert_eq!(data.store.durable_index(), LogIndex(flushed));
    }
    (disk, own)
}

fn node(data: &MemberData, log: Recovered) -> Node {
    let config = NodeConfig {
        id: data.id,
        election_ticks: 10,
        pre_vote: true,
        announces_commits: true,
        applied: data.store.applied().0,
        base: EntryId::default(),
        entries: log.entries,
        hard_state: log.hard_state,
        conf_state: raftpb::ConfState::clone(&data.store.conf_state()),
    };
    Node::new(config, random::generator(&*TestDisk::default().rt())).unwrap()
}

/// The initial members' ids, in ascending order.
fn initial_members() -> Vec<u64> {
    let mut initial_members: Vec<u64> = (1..=3)
        .map(|number| crate::ids::initial_member_id(&[format!("http://10.0.0.{number}:2380")], "etcd-cluster").0)
        .collect();
    initial_members.sort_unstable();
    initial_members
}

#[test]
fn a_bootstrap_interrupted_by_a_crash_is_finished_by_the_next_start() {
    let whole = TestDisk::default();
    drop(boot_alone(&whole, &config(3)).unwrap());
    let expected = log(&whole);
    assert_eq!(expected.entries.len(), 3);
    assert_eq!(expected.hard_state, raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(3) });
    let mut repeated = 0;
    for after in 0..whole.changes() {
        let disk = TestDisk::default();
        disk.fail_after(after);
        drop(boot_alone(&disk, &config(3)));
        disk.crash(&mut Rng::new(after), Torn::Garbage);
        repeated += u64::from(!data_dir::has_member(&disk.rt(), &config(3)).unwrap());
        let mut data = boot_alone(&disk, &config(3)).unwrap_or_else(|error| panic!("crash {after}: {error}"));
        let log = log(&disk);
        assert_eq!((log.entries, log.hard_state), (expected.entries.clone(), expected.hard_state), "crash {after}");
        run(&mut data);
        assert_eq!(ids(&data).len(), 3);
    }
    assert!(repeated > 0 && repeated < whole.changes());
}

#[test]
fn a_join_interrupted_by_a_crash_is_finished_by_the_next_start_and_bootstraps_nothing() {
    let whole = TestDisk::default();
    drop(boot_joiner(&whole).unwrap());
    let mut joined_again = 0;
    for after in 0..whole.changes() {
        let disk = TestDisk::default();
        disk.fail_after(after);
        drop(boot_joiner(&disk));
        disk.crash(&mut Rng::new(after), Torn::Garbage);
        joined_again += u64::from(!data_dir::has_member(&disk.rt(), &config(3)).unwrap());
        let mut data = boot_joiner(&disk).unwrap_or_else(|error| panic!("crash {after}: {error}"));
        assert_eq!((data.id, data.cluster_id), (JOINER, ClusterId(0x2d02_5cca_6233_67cb)));
        run(&mut data);
        let status = data.node.status();
        assert!(!status.is_member && !status.is_leader && status.committed == LogIndex(0), "crash {after}: {status:?}");
        assert_eq!(ids(&data), []);
        assert_eq!(told(&log(&disk)), Vec::<String>::new());
    }
    assert!(joined_again > 0 && joined_again < whole.changes());
}

#[test]
fn a_joiner_that_starts_again_ignores_the_flags_and_waits_for_the_leader() {
    let disk = TestDisk::default();
    let first = boot_joiner(&disk).unwrap();
    assert_eq!(first.others.len(), 1);
    drop(first);
    // The flags say `new` and have other names, and no other member responds.
    let elsewhere = MemberConfig { name: "x".to_owned(), initial_cluster: Vec::new(), ..config(3) };
    let mut again = boot(&disk.rt(), &elsewhere, Plan::Restart, &[]).unwrap();
    assert_eq!(again.id, JOINER);
    // The leader's first heartbeat has its term and commits nothing.
    let heartbeat = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgHeartbeat as i32),
        from: Some(7),
        to: Some(JOINER.0),
        term: Some(5),
        commit: Some(0),
        ..raftpb::Message::default()
    };
    again.node.step(heartbeat).unwrap();
    run(&mut again);
    assert_eq!((again.node.status().leader, again.node.status().term), (Some(MemberId(7)), Term(5)));
    assert!(again.node.hears_a_leader());
}

#[test]
fn a_forced_member_keeps_committed_entries_and_stays_alone_after_the_next_start() {
    let (disk, own) = survivor(7, 0);
    let mut data = boot_alone(&disk, &forced(3)).unwrap();
    let others: Vec<u64> = initial_members().into_iter().filter(|id| *id != own.0).collect();
    assert_eq!(data.dropped.iter().map(|id| id.0).collect::<Vec<_>>(), others);
    let written = log(&disk);
    assert_eq!(told(&written)[7..], [format!("8@3 -{:x}", others[0]), format!("9@3 -{:x}", others[1])]);
    assert_eq!(data.recovery.cause, Some(Cause::Forced));
    assert_eq!(written.hard_state, raftpb::HardState { term: Some(3), vote: Some(own.0), commit: Some(9) });
    assert_eq!(run(&mut data), ["a", "b", "c"]);
    assert!(data.node.status().is_leader);
    assert_eq!(ids(&data), [own]);
    let view = data.store.reader().view();
    assert_eq!(view.removed().iter().map(|id| id.0).collect::<Vec<_>>(), others);
    assert_eq!(view.members()[0].peer_urls, ["http://10.0.0.1:2380"]);
    drop(view);
    drop(data);

    // The database has nothing, so the next start without the flag finds everything in the log.
    let mut again = boot_alone(&disk, &config(3)).unwrap();
    assert_eq!(run(&mut again), ["a", "b", "c"]);
    assert!(again.node.status().is_leader);
    assert_eq!((ids(&again), again.dropped.len()), (vec![own], 0));
    assert_eq!(again.recovery.cause, Some(Cause::Forced), "the revision has not risen yet");
}

#[test]
fn entries_in_the_database_count_as_committed_whatever_the_hard_state_says() {
    for flushed in [4, 6, 7] {
        let (disk, own) = survivor(3, flushed);
        let mut data = boot_alone(&disk, &forced(3)).unwrap();
        assert_eq!(run(&mut data), ["a", "b", "c"][..flushed as usize - 4]);
        assert_eq!((ids(&data), data.node.status().is_leader), (vec![own], true));
        flush(&disk, &mut data.store);
        drop(data);
        let mut again = boot_alone(&disk, &config(3)).unwrap();
        assert_eq!(ids(&again), [own]);
        run(&mut again);
        assert!(again.node.status().is_leader);
    }
}

#[test]
fn a_forced_sole_voter_keeps_all_its_entries_and_loses_its_learners() {
    let disk = TestDisk::default();
    let mut data = boot_alone(&disk, &config(1)).unwrap();
    let own = data.id;
    run(&mut data);
    append(&mut data.wal, (2, own.0, 1), vec![put(2, 2, "a"), add_learner(3, 2, 9), put(4, 2, "b")]);
    drop(data);
    let mut data = boot_alone(&disk, &forced(1)).unwrap();
    assert_eq!(data.dropped, [MemberId(9)]);
    assert_eq!(told(&log(&disk))[4..], ["5@3 -9"]);
    assert_eq!(run(&mut data), ["a", "b"]);
    assert_eq!((ids(&data), data.node.status().is_leader), (vec![own], true));
    // This entry is acknowledged, and its commit index is not written yet.
    append(&mut data.wal, (4, own.0, 6), vec![put(7, 4, "c")]);
    drop(data);

    // Another start with the flag writes nothing and loses nothing.
    let before = told(&log(&disk));
    let mut again = boot_alone(&disk, &forced(1)).unwrap();
    assert_eq!(told(&log(&disk)), before);
    assert_eq!(run(&mut again), ["a", "b", "c"]);
}

#[test]
fn entries_behind_the_addition_of_a_second_voter_do_not_count_as_committed() {
    let disk = TestDisk::default();
    let mut data = boot_alone(&disk, &config(1)).unwrap();
    let own = data.id;
    let added = r#"{"id":9,"peerURLs":["http://10.0.1.9:2380"]}"#.to_owned();
    let added = change(3, 2, ConfChangeType::ConfChangeAddNode, 9, Some(added));
    append(&mut data.wal, (2, own.0, 1), vec![put(2, 2, "a"), added, put(4, 2, "b")]);
    drop(data);
    let mut data = boot_alone(&disk, &forced(1)).unwrap();
    assert_eq!(run(&mut data), ["a"]);
    assert_eq!((ids(&data), data.node.status().is_leader), (vec![own], true));
}

#[test]
fn a_forced_learner_becomes_the_only_voter() {
    let disk = TestDisk::default();
    let mut data = boot_joiner(&disk).unwrap();
    let voter = r#"{"id":7,"peerURLs":["http://10.0.0.7:2380"],"name":"m7"}"#.to_owned();
    let entries = vec![
        change(1, 1, ConfChangeType::ConfChangeAddNode, 7, Some(voter)),
        put(2, 2, "a"),
        add_learner(3, 2, JOINER.0),
        put(4, 2, "b"),
        put(5, 2, "x"),
    ];
    append(&mut data.wal, (2, 0, 4), entries);
    drop(data);
    let mut data = boot_alone(&disk, &forced(3)).unwrap();
    let written = told(&log(&disk));
    assert_eq!(run(&mut data), ["a", "b"]);
    assert_eq!((ids(&data), data.node.status().is_leader), (vec![JOINER], true));
    assert!(!data.store.reader().view().members()[0].is_learner);
    let expected =
        [format!(r#"5@3 +{JOINER} {{"id":{},"peerURLs":null,"isPromote":true}}"#, JOINER.0), "6@3 -7".to_owned()];
    assert_eq!(written[4..], expected);
}

#[test]
fn a_forced_member_that_its_log_does_not_know_is_added_with_etcds_default_url() {
    let disk = TestDisk::default();
    let mut data = boot_joiner(&disk).unwrap();
    let voter = r#"{"id":7,"peerURLs":["http://10.0.0.7:2380"],"name":"m7"}"#.to_owned();
    append(
        &mut data.wal,
        (2, 0, 2),
        vec![change(1, 1, ConfChangeType::ConfChangeAddNode, 7, Some(voter)), put(2, 2, "a")],
    );
    drop(data);
    let mut data = boot_alone(&disk, &forced(3)).unwrap();
    let written = told(&log(&disk));
    assert_eq!(run(&mut data), ["a"]);
    assert!(data.node.status().is_leader);
    let view = data.store.reader().view();
    assert_eq!((view.members().len(), view.members()[0].id), (1, JOINER));
    assert_eq!(view.members()[0].peer_urls, ["http://localhost:2380"]);
    let expected = format!(r#"3@3 +{JOINER} {{"id":{},"peerURLs":["http://localhost:2380"]}}"#, JOINER.0);
    assert_eq!(written[2..], [expected, "4@3 -7".to_owned()]);
}

#[test]
fn a_removed_member_starts_neither_with_the_flag_nor_without_it() {
    let (disk, own) = survivor(7, 0);
    let mut data = boot_alone(&disk, &config(3)).unwrap();
    append(&mut data.wal, (2, 7, 8), vec![change(8, 2, ConfChangeType::ConfChangeRemoveNode, own.0, None)]);
    drop(data);
    let before = told(&log(&disk));
    // First the removal is only in the log, and then also in the database.
    for is_flushed in [false, true] {
        let refused = boot_alone(&disk, &forced(3)).err().expect("refused").to_string();
        assert!(refused.contains("was removed from its cluster"), "{refused}");
        assert_eq!(told(&log(&disk)), before);
        match boot_alone(&disk, &config(3)) {
            Ok(mut data) => {
                assert!(!is_flushed);
                run(&mut data);
                assert!(!data.node.status().is_member);
                flush(&disk, &mut data.store);
            }
            Err(error) => {
                assert!(is_flushed);
                assert!(matches!(error, StartError::Removed { id } if id == own), "{error}");
            }
        }
    }
}

#[test]
fn after_a_crash_of_a_forced_start_the_member_has_the_old_cluster_or_the_new_one_or_asks_for_the_flag_again() {
    let (whole, own) = survivor(7, 0);
    let before = whole.changes();
    drop(boot_alone(&whole, &forced(3)).unwrap());
    let changes = whole.changes() - before;
    let mut seen = std::collections::BTreeSet::new();
    for after in 0..=changes {
        let (disk, _) = survivor(7, 0);
        disk.fail_after(after);
        drop(boot_alone(&disk, &forced(3)));
        disk.crash(&mut Rng::new(after), Torn::Garbage);
        match boot_alone(&disk, &config(3)) {
            Ok(mut data) => {
                run(&mut data);
                let is_alone = ids(&data) == [own];
                assert_eq!(data.node.status().is_leader, is_alone);
                if !is_alone {
                    assert_eq!(ids(&data).len(), 3);
                    assert!(log(&disk).entries.iter().all(|entry| entry.term() < 3), "crash {after}");
                }
                seen.insert(if is_alone { "new" } else { "old" });
            }
            Err(error) => {
                assert!(error.to_string().contains("start it once with that flag"), "{error}");
                seen.insert("interrupted");
            }
        }
        let mut data = boot_alone(&disk, &forced(3)).unwrap_or_else(|error| panic!("crash {after}: {error}"));
        assert_eq!(run(&mut data), ["a", "b", "c"], "crash {after}");
        assert_eq!((ids(&data), data.node.status().is_leader), (vec![own], true));
        drop(data);
        let mut again = boot_alone(&disk, &config(3)).unwrap();
        run(&mut again);
        assert!(again.node.status().is_leader, "crash {after}");
    }
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), ["interrupted", "new", "old"]);
}

#[test]
fn a_look_at_a_member_that_has_never_had_a_leader_keeps_its_volumes() {
    let (disk, config, volumes) = (TestDisk::default(), config(3), [7, 8, 9]);
    let rt = disk.rt();
    let mut data = boot(&rt, &config, Plan::Bootstrap(BootstrapPlan::of(&config).unwrap()), &volumes).unwrap();
    data.lineage.reach(3, 1);
    data.lineage_file.as_mut().unwrap().save(&data.lineage).unwrap();
    let bootstrapped = data.lineage.clone();
    drop(data);
    drop(examine(&rt, &config, &volumes).unwrap());
    let (_, saved) = crate::data::lineage::file::read(&rt, &config).unwrap().unwrap();
    assert_eq!(saved.conflict(&bootstrapped), None);
}
