//! What nearly every part of a member needs.

pub(crate) mod barriers;
pub(crate) mod messages;
pub(crate) mod sim_report;

use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_store::StoreReader;
use quorate_types::{ClusterId, MemberId};

use crate::config::MemberConfig;
use crate::data::lineage::OwnLineage;
use crate::metrics::Metrics;
use crate::shared::barriers::Barriers;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// The ids, settings and shared state that most parts of the member use.
#[expect(missing_docs, reason = "the type of each field says what it is")]
#[derive(Clone)]
pub struct Core {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    /// This member.
    pub own: MemberId,
    pub cluster_id: ClusterId,
    pub reader: StoreReader,
    pub metrics: Metrics,
    pub status: Arc<PublishedStatus>,
    pub stopping: Arc<StopSignal>,
    pub lineage: Arc<OwnLineage>,
    pub barriers: Arc<Barriers>,
}
