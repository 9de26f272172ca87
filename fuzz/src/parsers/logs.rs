//! Fuzz target `texts`: the logs of members, as `quorate_explain` reads and explains them.

use quorate_explain::Reader;

use super::{Parser, texts};
use crate::cost::Allowance;

pub const PARSERS: &[Parser] = &[Parser {
    name: "logs",
    run: explain,
    examples: || {
        texts(&[
            "2024-05-06 07:08:01.000000 I | etcdmain: etcd Version: 3.3.1\n\
             2024-05-06 07:08:02.000000 I | etcdserver: restarting member a1 in cluster c1 at commit index 9\n\
             2024-05-06 07:08:03.000000 I | raft: a1 became leader at term 2\n\
             2024-05-06 07:08:09.000000 W | wal: sync duration of 4.2s, expected less than 1s\n\
             2024-05-06 07:08:10.000000 I | raft: raft.node: a1 lost leader a1 at term 3\n\
             \x0c\
             May  6 07:08:03 db2 etcd[7]: raft.node: b2 elected leader a1 at term 2\n\
             May  6 07:08:08 db2 etcd[7]: b2 became candidate at term 3\n\
             May  6 07:08:08 db2 etcd[7]: b2 [logterm: 2, index: 9] cast MsgVote for b2 [logterm: 2, index: 9] at term 3\n\
             May  6 07:08:11 db2 etcd[7]: the clock difference against peer a1 is too high [8h0m2.5s > 1s]\n\
             May  6 07:08:12 db2 systemd[1]: etcd.service: Main process exited, code=killed, status=9/KILL\n",
            r#"{"level":"info","ts":"2024-05-06T07:08:01.5+0200","caller":"embed/etcd.go:1","msg":"starting an etcd server","name":"m","heartbeat-interval":"100ms","election-timeout":"1s","initial-cluster":"m=http://m:1"}
               {"level":"info","ts":1714979282.5,"caller":"membership/cluster.go:1","msg":"added member","cluster-id":"c1","local-member-id":"a1","added-peer-id":"b2","added-peer-peer-urls":["http://n:1"]}
               {"level":"warn","ts":"2024-05-06T07:08:04Z","caller":"rafthttp/stream.go:1","msg":"lost TCP streaming connection with remote peer","remote-peer-id":"b2","error":"EOF"}
               {"level":"fatal","ts":"2024-05-06T07:08:05Z","caller":"etcdserver/a.go:1","msg":"alarm raised","alarm":"NOSPACE"}"#,
            "==> a.log <==\n\
             m1 | \x1b[32m2024/05/06 07:08:09 INFO: newRaft a1 [peers: [a1,b2], term: 2, commit: 9]\x1b[0m\n\
             [pod/m2/etcd] 2024-05-06T07:08:09.1Z stderr F panic: a\r\n\
             {\"log\":\"2024-05-06 07:08:09.0 I | raft: a1 switched to configuration voters=(161 178)\\u000a\",\"time\":\"2024-05-06T07:08:09Z\"}\n\
             {\"__REALTIME_TIMESTAMP\":\"1714979289000000\",\"_PID\":\"7\",\"MESSAGE\":\"peer b2 became inactive\",\"SYSLOG_IDENTIFIER\":\"etcd\"}\n",
        ])
    },
    // Each file has buffers of its own.
    allowance: Allowance { fixed_bytes: 8 << 20, ..Allowance::TREE },
}];

/// Explains up to four logs that are separated by form feeds. No response may pass a control character to a terminal.
fn explain(input: &[u8]) {
    let mut reader = Reader::default();
    // What gzip unpacks is not in proportion to the input.
    let texts = input.splitn(4, |byte| *byte == b'\x0c').filter(|log| !log.starts_with(b"\x1f\x8b"));
    for (name, mut log) in ["a.log", "b.log", "c.log", "d.log"].into_iter().zip(texts) {
        reader.read(name, &mut log);
    }
    let Ok(logs) = reader.explain(None) else { return };
    let text = logs.text(true);
    assert!(!text.contains(|letter: char| letter.is_control() && letter != '\n'), "{text:?}");
    let _ = (logs.json(), logs.page());
}
