//! Replaces the database of a starting member by the state of a peer (`give`). The log stays, and with it the member's
//! id, its vote, and the entries that it has confirmed.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::StatusCode;
use prost::Message as _;
use quorate_member::MemberConfig;
use quorate_member::REPAIR_PATH;
use quorate_member::inner::wal_options;
use quorate_member::peer_http::PeerConnection;
use quorate_proto::raftpb::{self, ConfChangeType, EntryType};
use quorate_proto::walpb;
use quorate_raft::wal::{self, Batch, LoggedRecord, SnapshotPosition, Wal, WalError};
use quorate_runtime::disk::{File, OpenMode, remove_all};
use quorate_runtime::{Rt, clock, invariant_in_tests, mark, witness};
use quorate_store::{ImportOutcome, StoreError, import_snapshot, write_lineage};
use quorate_types::lineage::Lineage;
use quorate_types::{GoDuration, HumanBytes, LogIndex};
use sha2::{Digest as _, Sha256};

use super::waiting::{PATIENCE, Rounds, Starter};
use super::wire::{self, Confirmation, Refusal, RepairRequest, Standing};
use super::{aside, decide, holdings, trust};

/// The state is written in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// What a log says by itself.
#[derive(Clone, Copy, Debug)]
pub struct WholeLog {
    pub id: u64,
    pub cluster: u64,
    /// False if the other voters that it names are too few for a majority.
    pub has_company: bool,
    /// The index of its newest snapshot record.
    base: u64,
}

impl WholeLog {
    /// Reads all records, and changes nothing. Blocking.
    pub fn examine(rt: &Rt, config: &MemberConfig) -> Result<Self, WalError> {
        let (mut ids, mut newest, mut commit, mut changes) = (walpb::Metadata::default(), None, 0, Vec::new());
        wal::verify_records(rt, &config.wal_path(), |record| match record {
            LoggedRecord::Metadata(metadata) => ids = metadata,
            LoggedRecord::HardState(state) => commit = state.commit(),
            LoggedRecord::Snapshot(snapshot) => newest = Some(snapshot),
            LoggedRecord::Entry(entry) => {
                changes.retain(|(index, _)| *index < entry.index());
                if entry.r#type() == EntryType::EntryConfChange {
                    changes.extend(raftpb::ConfChange::decode(entry.data()).map(|change| (entry.index(), change)));
                }
            }
        })?;
        let newest: walpb::Snapshot = newest.ok_or_else(|| WalError::NotFound { dir: config.wal_path() })?;
        let id = ids.node_id();
        let mut voters = BTreeSet::from_iter(newest.conf_state.iter().flat_map(|state| state.voters.clone()));
        for (index, change) in changes.iter().filter(|(index, _)| *index > newest.index()) {
            match change.r#type() {
                // It may still be a learner, and a learner needs no majority of the others.
                _ if *index > commit && change.node_id() == id => {}
                // The others may know that it is committed, and then they can help.
                ConfChangeType::ConfChangeAddNode => drop(voters.insert(change.node_id())),
                ConfChangeType::ConfChangeRemoveNode if *index <= commit => drop(voters.remove(&change.node_id())),
                _ => {}
            }
        }
        Ok(Self {
            id,
            cluster: ids.cluster_id(),
            base: newest.index(),
            has_company: decide::has_company(voters.len(), voters.contains(&id)),
        })
    }
}

/// The response of a peer, as it arrives.
pub struct PeerResponse<'a> {
    rt: &'a Rt,
    connection: PeerConnection,
    body: quorate_member::peer_http::PeerBody,
    arrived: BytesMut,
    silence_max: Duration,
}

impl<'a> PeerResponse<'a> {
    /// Sends `request` to the member at `url`, and waits for its confirmation.
    pub async fn to(
        rt: &'a Rt,
        config: &MemberConfig,
        url: &str,
        request: RepairRequest,
    ) -> Result<(Confirmation, Self), Refusal> {
        Self::begin(rt, config, url, request).await?.confirmation().await
    }

    /// Sends `request` to the member at `url`, and waits until that member has begun to respond.
    pub async fn begin(rt: &'a Rt, config: &MemberConfig, url: &str, request: RepairRequest) -> Result<Self, Refusal> {
        let silence_max = config.request_timeout();
        let asking = async {
            let mut connection = PeerConnection::dial(rt, url, config.peer_dial_timeout()).await?;
            connection.post(REPAIR_PATH, wire::encode(&request)).await.map(|response| (connection, response))
        };
        let (connection, (status, body)) = in_time(rt, silence_max, asking).await?;
        if status != StatusCode::OK {
            return Err(Refusal::of_status(status));
        }
        Ok(Self { rt, connection, body, arrived: BytesMut::new(), silence_max })
    }

    /// Waits for the confirmation. The state follows it.
    pub async fn confirmation(mut self) -> Result<(Confirmation, Self), Refusal> {
        loop {
            match self.arrived.iter().position(|byte| *byte == b'\n') {
                Some(0) => self.arrived.advance(1),
                Some(end) => {
                    let confirmed: Result<_, Refusal> = wire::decode(&self.arrived.split_to(end + 1))?;
                    return Ok((confirmed?, self));
                }
                None if self.arrived.len() > PIECE_BYTES => return Err(Refusal::NotNow("no confirmation".into())),
                None => self.wait_for_more().await?,
            }
        }
    }

    async fn wait_for_more(&mut self) -> Result<(), Refusal> {
        let more = in_time(self.rt, self.silence_max, self.connection.next_data(&mut self.body)).await?;
        self.arrived.extend_from_slice(&more.ok_or_else(|| Refusal::NotNow("its response ends too early".into()))?);
        Ok(())
    }

    async fn take(&mut self, len_bytes: usize) -> Result<Bytes, Refusal> {
        while self.arrived.len() < len_bytes {
            self.wait_for_more().await?;
        }
        Ok(self.arrived.split_to(len_bytes).freeze())
    }
}

async fn in_time<T, E: ToString>(
    rt: &Rt,
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Refusal> {
    match clock::timeout(&**rt, limit, work).await {
        Ok(done) => done.map_err(|error| Refusal::NotNow(error.to_string())),
        Err(clock::Elapsed) => Err(Refusal::NotNow(format!("no answer within {}", GoDuration::from(limit)))),
    }
}

/// Asks the others until one gives its state, and makes that the database. `known` are further peer URLs.
pub async fn repair(starter: &Starter<'_>, log: WholeLog, known: &[String]) -> Result<(), Refusal> {
    let (rt, began_at) = (starter.rt, starter.rt.mono_now());
    starter.lobby.show(Some(("repairing", wire::encode(&Standing::Repairing { id: log.id }))));
    witness::repairs(log.id);
    let held = starter.on_disk(holdings::read).await?;
    let mut rounds = Rounds::new(rt, Some(PATIENCE));
    loop {
        let mut refusals = Vec::new();
        for (url, standing) in starter.ask_around(known).await {
            let fetched = match standing {
                Ok(_) => fetch(starter, &url, log, &held).await,
                Err(why) => Err(why),
            };
            match fetched {
                Ok(state) => {
                    let (revision, index) = (state.revision.0, state.index.0);
                    starter.on_disk(move |rt, config| install(rt, config, state)).await.map_err(Refusal::Never)?;
                    mark!("database_repaired");
                    starter.config.audit_own(rt, "Repaired", format_args!("from:{url:?} revision:{revision}"));
                    let took = GoDuration::from(rt.mono_now() - began_at);
                    tracing::info!(from = url, revision, index, %took, "repaired the database with a peer's state");
                    return Ok(());
                }
                Err(Refusal::Removed) => return Err(Refusal::Removed),
                Err(Refusal::Never(why)) => return Err(Refusal::Never(format!("{url}: {why}"))),
                Err(why) => refusals.push((url, why)),
            }
        }
        rounds.next(rt, &refusals).await.map_err(Refusal::Never)?;
    }
}

/// The received snapshot, and the database that is built from it. A start removes files with such names.
fn work_files(config: &MemberConfig) -> [PathBuf; 2] {
    ["repair.snap.db", "incoming-repair.redb"].map(|name| config.snap_dir().join(name))
}

/// Refuses the state of another lineage than `held`. Returns true if it is proven to be of that lineage, and false if a side
/// has no id yet. The state may be older than `held`, because the WAL stays.
pub fn judge(held: &Lineage, confirmation: &Confirmation) -> Result<bool, Refusal> {
    let Some(theirs) = Lineage::decode(&confirmation.lineage) else { return Ok(false) };
    if held.conflict(&theirs).is_some() {
        holdings::prove(held, &theirs)?;
    }
    match holdings::prove(&held.up_to(theirs.end().0), &theirs) {
        Err(_) if held.id() == 0 || theirs.id() == 0 => Ok(false),
        proven => proven.map(|()| true),
    }
}

/// Receives the state of the member at `url`, and builds a database from it.
async fn fetch(starter: &Starter<'_>, url: &str, log: WholeLog, held: &Lineage) -> Result<ImportOutcome, Refusal> {
    let desired = starter.desired().await.map_err(Refusal::NotNow)?;
    let request = RepairRequest {
        cluster: log.cluster,
        id: log.id,
        wants_state: true,
        reads_packed: true,
        is_damaged: true,
        proof: trust::proof_of_starting(&starter.config, desired.as_ref(), url),
        ..RepairRequest::default()
    };
    let (confirmation, response) = PeerResponse::to(starter.rt, &starter.config, url, request).await?;
    let (len_bytes, reached) =
        (confirmation.len_bytes, Lineage::decode(&confirmation.lineage).map(|theirs| theirs.end().0));
    let is_proven = judge(held, &confirmation)?;
    if reached.is_some_and(|index| index < log.base) {
        return Err(Refusal::NotNow("its state is older than this member's WAL".to_owned()));
    }
    tracing::info!(from = url, size = %HumanBytes(len_bytes), "fetching a state on which a majority agrees");
    let received = receive(starter, response, len_bytes, is_proven).await;
    let lineage = held.clone();
    starter
        .on_disk(move |rt, config| {
            let [snapshot, database] = work_files(config);
            let built = received.and_then(|()| {
                let options = config.store_options();
                let built = import_snapshot(rt, &snapshot, &database, &options)
                    .and_then(|built| write_lineage(rt, &database, lineage, &options).map(|()| built));
                built.map_err(|error| match error {
                    StoreError::Io { source, .. } => own_disk(source),
                    other => Refusal::NotNow(other.to_string()),
                })
            });
            for file in [snapshot, database.with_extension("redb.new")] {
                remove_all(&**rt, &file).map_err(own_disk)?;
            }
            built
        })
        .await
}

fn own_disk(error: io::Error) -> Refusal {
    Refusal::Never(format!("its state cannot be written to this member's volume: {error}"))
}

async fn receive(
    starter: &Starter<'_>,
    mut response: PeerResponse<'_>,
    len_bytes: u64,
    is_proven: bool,
) -> Result<(), Refusal> {
    let opened = starter.on_disk(move |rt, config| {
        let files = work_files(config);
        files.iter().try_for_each(|file| remove_all(&**rt, file))?;
        let old = rt.open(&config.database_path(), OpenMode::ReadOnly).and_then(|file| file.occupied_bytes());
        let (old_bytes, free_bytes) = (old.unwrap_or(0), rt.free_space_bytes(&config.snap_dir())?);
        if free_bytes.saturating_add(old_bytes) < len_bytes {
            let (needed, free) = (HumanBytes(len_bytes), HumanBytes(free_bytes));
            return Err(io::Error::other(format!("the snapshot alone needs {needed}, and {free} are free")));
        }
        // The damaged file may go for a proven successor, if the snapshot and the new database need its room.
        let needed_bytes = len_bytes.saturating_add(old_bytes.max(len_bytes / 4) * 3 / 2);
        if free_bytes < needed_bytes && is_proven {
            aside::move_database(rt, config)?;
            aside::make_room(rt, config, needed_bytes)?;
        }
        rt.open(&files[0], OpenMode::CreateNew)
    });
    let file: Arc<dyn File> = opened.await.map_err(own_disk)?.into();
    let (mut digest, mut offset, mut logs_at) = (Sha256::new(), 0, starter.rt.mono_now() + PROGRESS_INTERVAL);
    while offset < len_bytes {
        let piece = response.take((len_bytes - offset).min(PIECE_BYTES as u64) as usize).await?;
        let (file, at) = (Arc::clone(&file), offset);
        offset += piece.len() as u64;
        let written = starter.on_disk(move |_, _| file.write_all_at(&piece, at).map(|()| digest.chain_update(&piece)));
        digest = written.await.map_err(own_disk)?;
        if starter.rt.mono_now() >= logs_at {
            logs_at = starter.rt.mono_now() + PROGRESS_INTERVAL;
            tracing::info!(received = %HumanBytes(offset), size = %HumanBytes(len_bytes), "still fetching the state");
        }
    }
    invariant_in_tests!(offset == len_bytes, "the digest follows the whole state");
    let digest = digest.finalize();
    if response.take(digest.len()).await?[..] != digest[..] {
        return Err(Refusal::NotNow("its state was changed on the way".to_owned()));
    }
    Ok(())
}

/// Makes the new database the member's. A crash leaves the old database, none, or the new one. Blocking.
fn install(rt: &Rt, config: &MemberConfig, state: ImportOutcome) -> Result<(), String> {
    let (dir, text) = (config.wal_path(), |error: WalError| error.to_string());
    let base = wal::newest_snapshot(rt, &dir, LogIndex(u64::MAX)).map_err(text)?.unwrap_or(SnapshotPosition::START);
    let (mut wal, log) = Wal::open(rt.clone(), &dir, base, LogIndex(0), wal_options(config)).map_err(text)?;
    let (index, term) = (state.index.0, state.term.0);
    // If the log has the state's last entry, it must keep those after it: this member may have confirmed them.
    let is_in_log = log.entries.iter().any(|entry| (entry.index(), entry.term()) == (index, term))
        || (state.index, state.term) == (base.index, base.term);
    if !is_in_log && index <= log.hard_state.commit().max(base.index.0) {
        return Err(format!(
            "the majority is at entry {index}, behind this member's log: it was restored or rolled back"
        ));
    }
    let io = |error: io::Error| format!("{}: {error}", config.snap_dir().display());
    aside::move_database(rt, config).map_err(io)?;
    if !is_in_log {
        mark!("repair_overtakes_the_log");
        if log.hard_state.term() < term {
            let hard_state = raftpb::HardState { term: Some(term), vote: Some(0), ..log.hard_state };
            wal.append(&Batch { hard_state: Some(hard_state), entries: Vec::new(), sync: true }).map_err(text)?;
        }
        let record = walpb::Snapshot { index: Some(index), term: Some(term), conf_state: Some(state.conf_state) };
        wal.record_snapshot(record).map_err(text)?;
    }
    invariant_in_tests!(wal.last_index().0 >= index, "the WAL reaches the new database");
    invariant_in_tests!(wal.is_synced(), "the WAL's record is durable before the new database is in its place");
    rt.rename(&work_files(config)[1], &config.database_path()).map_err(io)?;
    rt.sync_dir(&config.snap_dir()).map_err(io)
}
