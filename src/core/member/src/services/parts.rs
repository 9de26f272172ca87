//! Connects the parts that serve the calls of `Member`. All clones of `Member` share them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_raft::transport::Transport;
use quorate_runtime::sync::{mpsc, oneshot, watch};
use quorate_store::Comparison;
use quorate_types::Revision;

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::calls::readers::Readers;
use crate::calls::refusal::EarlyRefusal;
use crate::calls::timed_out::TimeoutCauses;
use crate::ids::RequestIds;
use crate::services::auth::Logins;
use crate::services::leases::{LeaderClient, LeaderConnections, LeaseHandler, Lessor};
use crate::services::maintenance::defragment::Defragmenter;
use crate::services::maintenance::disk_room::DiskRoom;
use crate::services::maintenance::erase::Eraser;
use crate::services::maintenance::full_quotas::FullQuotas;
use crate::services::maintenance::hasher::Hasher;
use crate::services::maintenance::leadership::LeadershipTransfer;
use crate::services::membership::Reconfigurer;
use crate::services::prefix_limits::PrefixLimits;
use crate::services::v2::{V2Clock, V2Handler, V2Readers};
use crate::services::versions::downgrade::Downgrades;
use crate::services::watches::WatchHubs;
use crate::shared::Core;
use crate::shared::messages::{ApplyCommand, Proposal, RaftCommand, ReadWaiter};

/// The ends of the loops' queues that the member's handles use.
pub struct HandleQueues {
    pub proposals: mpsc::Sender<Proposal>,
    pub reads: mpsc::UnboundedSender<ReadWaiter>,
    pub raft_commands: mpsc::UnboundedSender<RaftCommand>,
    pub apply_commands: mpsc::UnboundedSender<ApplyCommand>,
    /// The revision up to which compaction has removed rows.
    pub compacted: watch::Receiver<Revision>,
    /// True once the member may serve.
    pub ready: watch::Receiver<bool>,
}

/// Everything that a handle of a member can reach. Only the start, the reconciler and [`Member`](crate::Member)
/// see all of it; each loop and each background task gets only the parts that it uses.
#[expect(missing_docs, reason = "the type of each field says what it is")]
pub struct MemberParts {
    pub core: Core,
    pub transport: Arc<Transport>,
    pub proposer: Arc<Proposer>,
    pub linearizer: Arc<Linearizer>,
    pub hasher: Hasher,
    pub readers: Readers,
    pub watches: WatchHubs,
    pub leases: LeaseHandler,
    pub logins: Logins,
    pub v2: V2Handler,
    pub members: Reconfigurer,
    pub leadership: LeadershipTransfer,
    pub downgrades: Downgrades,
    pub defragmenter: Defragmenter,
    pub eraser: Eraser,
    pub prefix_limits: Option<Arc<PrefixLimits>>,
    pub full_quotas: Arc<FullQuotas>,
    /// The revision up to which compaction has removed rows.
    pub compacted: watch::Receiver<Revision>,
    /// True once the member may serve.
    pub ready: watch::Receiver<bool>,
}

impl MemberParts {
    /// Writes `comparison` into the database. False if the member has stopped first.
    pub async fn note_comparison(&self, comparison: Comparison) -> bool {
        let (reply, noted) = oneshot::channel();
        let _ = self.defragmenter.apply_commands.send(ApplyCommand::NoteComparison { comparison, reply });
        noted.await == Ok(true)
    }

    /// What calls hold of this member, by kind. Without calls, each number returns to 0.
    pub fn in_use(&self) -> [(&'static str, usize); 7] {
        let proposals = &self.proposer.proposals;
        [
            ("permits for writes", self.proposer.bound.in_use()),
            ("queued proposals", proposals.max_capacity() - proposals.capacity()),
            ("workers for reads", self.readers.in_use()),
            ("windows of prefixes", self.prefix_limits.as_ref().map_or(0, |limits| limits.in_use())),
            ("bytes of events", self.watches.held_bytes()),
            ("v2 watchers", self.core.reader.v2_statistics().watchers as usize),
            ("bytes in spool files", self.core.status.disk_use.spooled_bytes.load(Ordering::Relaxed) as usize),
        ]
    }

    /// Makes all parts, and connects them to the loops' `queues` and to `transport`.
    pub(crate) fn new(core: &Core, queues: HandleQueues, transport: &Arc<Transport>, hasher: Hasher) -> Self {
        let Core { rt, config, own, reader, metrics, status, stopping, .. } = core;
        let own = *own;
        let HandleQueues { proposals, reads, raft_commands, apply_commands, compacted, ready } = queues;
        let (readers, full_quotas) = (Readers::new(rt), FullQuotas::new(core));
        let linearizer = Arc::new(Linearizer {
            rt: rt.clone(),
            request_timeout: config.request_timeout(),
            asks_again: config.fast_failover,
            reads,
            status: Arc::clone(status),
            slow_read_indexes: metrics.slow_read_indexes.clone(),
        });
        let proposer = Arc::new(Proposer {
            rt: rt.clone(),
            config: Arc::clone(config),
            request_ids: RequestIds::new(own, rt.random_u64()),
            proposals,
            bound: crate::admission::writes::WriteBound::new(),
            reader: reader.clone(),
            status: Arc::clone(status),
            times: Arc::clone(&metrics.times),
            timeout_causes: TimeoutCauses {
                own,
                election_timeout: config.election_timeout(),
                status: Arc::clone(status),
                reader: reader.clone(),
                transport: Arc::clone(transport),
            },
            early_refusal: EarlyRefusal { reader: reader.clone(), linearizer: Arc::clone(&linearizer) },
            readers: readers.clone(),
            stopping: Arc::clone(stopping),
        });
        let leader = LeaderClient {
            rt: rt.clone(),
            config: Arc::clone(config),
            status: Arc::clone(status),
            reader: reader.clone(),
            stopping: Arc::clone(stopping),
            connections: LeaderConnections::default(),
            renewals: std::sync::Mutex::default(),
        };
        let defragmenter = Defragmenter {
            reader: reader.clone(),
            linearizer: Arc::clone(&linearizer),
            disk_room: DiskRoom { rt: rt.clone(), config: Arc::clone(config), worker: Arc::clone(&hasher.worker) },
            apply_commands: apply_commands.clone(),
        };
        let lessor = Lessor::new(config.lease_checkpoint_interval);
        Self {
            logins: Logins::new(rt, reader, &linearizer, &proposer, apply_commands.clone()),
            leases: LeaseHandler {
                rt: rt.clone(),
                config: Arc::clone(config),
                lessor: Arc::clone(&lessor),
                status: Arc::clone(status),
                reader: reader.clone(),
                linearizer: Arc::clone(&linearizer),
                proposer: Arc::clone(&proposer),
                apply_commands: apply_commands.clone(),
                leader,
                renewed: metrics.leases_renewed.clone(),
            },
            v2: V2Handler {
                rt: rt.clone(),
                reader: reader.clone(),
                status: Arc::clone(status),
                proposer: Arc::clone(&proposer),
                linearizer: Arc::clone(&linearizer),
                clock: Arc::new(V2Clock::new(reader.v2_time(), rt.mono_now())),
                readers: Arc::new(V2Readers::new(
                    rt.clone(),
                    own,
                    reader.clone(),
                    Arc::clone(transport),
                    config.peer_dial_timeout(),
                )),
                stopping: Arc::clone(stopping),
            },
            members: Reconfigurer {
                rt: rt.clone(),
                config: Arc::clone(config),
                own,
                status: Arc::clone(status),
                reader: reader.clone(),
                transport: Arc::clone(transport),
                proposer: Arc::clone(&proposer),
                raft_commands: raft_commands.clone(),
                stopping: Arc::clone(stopping),
                promotions: metrics.promotions.clone(),
                promotions_failed: metrics.promotions_failed.clone(),
            },
            leadership: LeadershipTransfer {
                rt: rt.clone(),
                config: Arc::clone(config),
                own,
                status: Arc::clone(status),
                reader: reader.clone(),
                transport: Arc::clone(transport),
                lessor,
                raft_commands: raft_commands.clone(),
            },
            downgrades: Downgrades {
                reader: reader.clone(),
                linearizer: Arc::clone(&linearizer),
                proposer: Arc::clone(&proposer),
            },
            eraser: Eraser { defragmenter: defragmenter.clone(), proposer: Arc::clone(&proposer), raft_commands },
            defragmenter,
            prefix_limits: PrefixLimits::of(core, &linearizer, &full_quotas),
            full_quotas,
            watches: WatchHubs::new(rt, config.watch_limits, metrics),
            transport: Arc::clone(transport),
            core: core.clone(),
            proposer,
            linearizer,
            hasher,
            readers,
            compacted,
            ready,
        }
    }
}
