//! The exam `peers`: the examiner takes the place of a member that is down, and speaks etcd's protocol for peers. Each
//! request must get etcd's status and text, and be counted and logged.

use prost::Message as _;
use quorate_proto::raftpb::{self, MessageType};
use quorate_serve::Method;
use serde_json::json;

use super::Log;
use super::bench::{Bench, PEER_PORT};
use super::logs::{has, has_some};
use super::verdict::{Verdict, demand, same, took, wait};
use super::wire::{Ask, Examiner, Page, base64};
use crate::world::clock;
use crate::world::disk::Death;

/// The examiner as a peer of one member.
struct Peer {
    port: Examiner,
    cluster: String,
    /// The id that the examiner uses, and that of the member.
    from: u64,
    to: u64,
    term: u64,
}

pub async fn sit(mut bench: Bench, log: Log<'_>) -> Verdict {
    bench.found().await?;
    let ranked = bench.by_rank().await?;
    let (from, host) = (bench.id(ranked[2]).await?, ranked[bench.dice.below(2) as usize]);
    let header = bench.status(host).await?.header.unwrap_or_default();
    bench.end(ranked[2], Death::Kill);
    wait(300).await;
    has_some(log, &["lost TCP streaming connection", &format!("{from:x}")])?;
    has_some(log, &["peer became inactive", &format!("{from:x}")])?;
    let (port, cluster) = (bench.examiner(host).at_port(PEER_PORT), format!("{:x}", header.cluster_id));
    let peer = Peer { port, cluster, from, to: header.member_id, term: header.raft_term };
    let examiner = bench.examiner(host);
    peer.post_messages(&examiner).await?;
    peer.open_streams(log).await?;
    peer.post_snapshots(&examiner).await?;
    let time = peer.port.get("/raft/probing").await?.json()?;
    demand(time["OK"] == true && time["Now"].is_string(), &format!("a probe gets {time}"))?;
    // None of this may have harmed the cluster.
    examiner.ask(Method::Put, &json!({"key": base64("a")})).await?;
    same("the term", bench.status(host).await?.raft_term, peer.term)
}

impl Peer {
    fn ask(&self, line: &str) -> Ask {
        let ask = Ask::new(line).with("x-server-from", &format!("{:x}", self.from));
        let ask = ask.with("x-server-version", "3.7.0").with("x-min-cluster-version", "3.0.0");
        ask.with("x-etcd-cluster-id", &self.cluster)
    }

    fn message(&self, kind: MessageType, to: u64) -> raftpb::Message {
        let (r#type, to, from, term) = (Some(kind as i32), Some(to), Some(self.from), Some(self.term));
        raftpb::Message { r#type, to, from, term, ..Default::default() }
    }

    async fn post(&self, path: &str, body: &[u8]) -> Verdict<Page> {
        let ask = self.ask(&format!("POST {path}")).with("content-length", &body.len().to_string());
        let mut http = self.port.send(&ask).await?;
        http.write(body).await?;
        let page = http.page().await?;
        page.has("x-etcd-cluster-id", &self.cluster)?;
        Ok(page)
    }

    async fn post_messages(&self, examiner: &Examiner) -> Verdict {
        let received = format!(r#"etcd_network_peer_received_bytes_total{{From="{:x}"}}"#, self.from);
        let before = examiner.metrics().await?.get(&received) as i64;
        let harmless = self.message(MessageType::MsgHeartbeatResp, self.to).encode_to_vec();
        self.post("/raft", &harmless).await?.is(204, "")?;
        examiner.metrics().await?.is(&received, before + harmless.len() as i64)?;
        self.post("/raft", &harmless[1..]).await?.is(400, "error unmarshalling raft message\n")?;
        let for_another = self.message(MessageType::MsgHeartbeatResp, self.to ^ 1);
        self.post("/raft", &for_another.encode_to_vec()).await?.is(500, "error processing raft message\n")?;
        // These would start an election or install nothing, if Raft got them.
        for kind in [MessageType::MsgHup, MessageType::MsgSnap] {
            self.post("/raft", &self.message(kind, self.to).encode_to_vec()).await?;
        }
        Ok(())
    }

    async fn open_streams(&self, log: Log<'_>) -> Verdict {
        for kind in ["message", "msgapp"] {
            let ask = self.ask(&format!("GET /raft/stream/{kind}/{:x}", self.from));
            self.port.page(&ask.clone().with("x-raft-to", "1")).await?.is(412, "to field mismatch\n")?;
            let ask = ask.with("x-raft-to", &format!("{:x}", self.to));
            let mut stream = self.port.send(&ask).await?;
            let head = stream.head().await?;
            head.is(200, "")?;
            head.has("x-etcd-cluster-id", &self.cluster)?;
            demand(head.header("x-server-version").starts_with("3."), "a stream does not name its version")?;
            // A peer gives up a stream that is silent for five seconds.
            for _ in 0..2 {
                let began = clock::now();
                stream.fill().await?;
                took("a silence on a stream", began, 0..=2000)?;
            }
            // A new stream of the same kind ends the old one.
            let (mut next, began) = (self.port.send(&ask).await?, clock::now());
            next.head().await?.is(200, "")?;
            while let Ok(Some(_)) = stream.line().await {}
            took("the end of a replaced stream", began, 0..=200)?;
        }
        has(log, 2, &["ignored streaming request; ID mismatch"])
    }

    async fn post_snapshots(&self, examiner: &Examiner) -> Verdict {
        let framed = |message: raftpb::Message| {
            [&(message.encoded_len() as u64).to_be_bytes()[..], &message.encode_to_vec()].concat()
        };
        let with_snapshot = |to| {
            let metadata = raftpb::SnapshotMetadata { index: Some(1000), term: Some(self.term), ..Default::default() };
            let snapshot = raftpb::Snapshot { metadata: Some(metadata), ..Default::default() };
            framed(raftpb::Message { snapshot: Some(snapshot), ..self.message(MessageType::MsgSnap, to) })
        };
        let not_decoded = "failed to decode raft message (";
        for (body, status, text) in [
            (Vec::new(), 400, not_decoded),
            (vec![1; 8], 400, not_decoded),
            (with_snapshot(self.to)[..12].to_vec(), 400, not_decoded),
            (framed(self.message(MessageType::MsgApp, self.to)), 400, "wrong raft message type"),
            (framed(self.message(MessageType::MsgSnap, self.to)), 400, not_decoded),
            (with_snapshot(self.to ^ 1), 500, "failed to process raft message (it is for "),
            ([with_snapshot(self.to), vec![7; 9000]].concat(), 500, "failed to process raft message ("),
        ] {
            let page = self.post("/raft/snapshot", &body).await?;
            let is_right = page.status == status && page.text().starts_with(text);
            demand(
                is_right,
                &format!("a snapshot gets {} {}, and should get {status} {text}", page.status, page.text()),
            )?;
        }
        let metrics = examiner.metrics().await?;
        for (name, count) in [("failures", 1), ("success", 0), ("inflights_total", 0)] {
            metrics.is(&format!(r#"etcd_network_snapshot_receive_{name}{{From="{:x}"}}"#, self.from), count)?;
        }
        Ok(())
    }
}
