//! The tap: for each revision that no served write accounts for, it reads the changes from the store and records
//! them. This is called *explaining* the revision. The workloads `compaction` and `quota` must do this before they
//! compact, because compaction hides the change. `run` does it for the remaining revisions at the end of a run.
//!
//! Such a revision may come from a write whose response was lost. The difference between the whole store at this
//! revision and at the one before shows what the write did. The replay of the history needs this to place the write.
//! The stores of presets are too large for that, so their checkers take such revisions from the committed entries.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome, RevisionDiff};
use quorate_sim_world::clock;
use quorate_types::Error;

use super::SimClient;

/// On busy machines, hundreds of reads would use up the time in which the cluster must recover.
const READING_LIMIT: Duration = Duration::from_secs(15);

/// Explains every revision from 2 to `to`. False if a revision could not be read now.
///
/// Revisions that a member has compacted by itself are left out, and so are those for which there was no time. The
/// checkers know them from the committed entries.
pub(crate) async fn explain(client: &mut SimClient, to: i64) -> bool {
    if !client.taps() {
        return true;
    }
    let losses = client.recorder.losses().len();
    let explained = match explain_since(client, to, losses).await {
        // If a revision is compacted, all revisions before it are hidden as well.
        Ok(()) | Err(ReadFailure::Compacted) => true,
        Err(ReadFailure::NotNow) => false,
    };
    // If revisions were declared lost meanwhile, the states that were read may belong to the lost history.
    explained && client.recorder.losses().len() == losses
}

/// Explains the revisions from `to` backwards. Stops if there are more than `losses` declared losses.
async fn explain_since(client: &mut SimClient, to: i64, losses: usize) -> Result<(), ReadFailure> {
    // The state that was read last, and its revision. If two revisions follow each other, the state before the later
    // one is the state after the earlier one.
    let mut last: Option<(i64, StoreContents)> = None;
    let deadline = clock::now().plus(READING_LIMIT);
    for revision in client.recorder.unexplained((client.recorder.untapped_until() + 1).max(2), to).rev() {
        if clock::now() > deadline {
            client.recorder.leave_untapped(revision);
            break;
        }
        let after = match last.take() {
            Some((at, state)) if at == revision => state,
            _ => read_at(client, revision).await?,
        };
        let before = read_at(client, revision - 1).await?;
        if client.recorder.losses().len() > losses {
            // The two states may belong to histories that differ.
            return Err(ReadFailure::NotNow);
        }
        let mut diff = RevisionDiff::new();
        for (key, row) in &after {
            if before.get(key) != Some(row) {
                diff.insert(key.clone(), Some(row.clone()));
            }
        }
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            diff.insert(key.clone(), None);
        }
        client.recorder.tap(revision, diff);
        last = Some((revision - 1, before));
    }
    Ok(())
}

/// The state of the whole store: the encoded row of each key.
type StoreContents = BTreeMap<Bytes, Bytes>;

/// Why a state could not be read.
enum ReadFailure {
    Compacted,
    NotNow,
}

async fn read_at(client: &mut SimClient, revision: i64) -> Result<StoreContents, ReadFailure> {
    let everything = Bytes::from_static(b"\0");
    let range = pb::RangeRequest { key: everything.clone(), range_end: everything, revision, ..Default::default() };
    match client.call(KvRequest::Range(range)).await {
        Outcome::Served(KvResponse::Range(response)) => {
            let rows = response.kvs.into_iter().map(|row| Some((KeyValue::decode(row.clone()).ok()?.key, row)));
            rows.collect::<Option<StoreContents>>().ok_or(ReadFailure::NotNow)
        }
        Outcome::Refused { message, .. } if message == Error::Compacted.message() => Err(ReadFailure::Compacted),
        _ => Err(ReadFailure::NotNow),
    }
}
