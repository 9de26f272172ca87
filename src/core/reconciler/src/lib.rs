//! The reconciler of a member's data. It starts the member, and decides whether that member bootstraps, joins, is repaired
//! or restored, goes on alone, or must not serve. docs/data-safety.md and docs/self-healing.md have the rules for operators.
//!
//! The pure functions in [`decide`] make all these decisions. A running member only stops when the decision changes. Its
//! next start does the work, with no file open and no part in Raft. So a crash at any point leads to a start that goes on.
//!
//! | file | who runs it | what it does |
//! |---|---|---|
//! | `look` | both | gathers the facts, from the disk and from the peers |
//! | `start`, `running` | a starting member, a running one | ask `decide`, and do what it says; `words` tells the operator |
//! | `repair`, `give` | a starting member, a running one | replace a database beside a whole log |
//! | `join`, `accept` | a starting member, a running one | give a new ID to a member that has no usable log |
//! | `restore` | a starting member | restores a backup after the loss of all volumes |
//! | `holdings`, `aside` | a starting member | find out what damaged files hold, and move them aside for a successor |
//! | `scrub`, `divergence` | a running member | read its files, and compare its state with the peers' |
//! | `monitor` | a running member | leaves for a repair when a majority can give one; asks for its own promotion |
//! | `lineage` | a running member | saves its lineage, and completes it from the peers' |
//! | `desired` | a running member | brings members and users to the desired state |
//! | `wire`, `trust` | both | the requests between members, and their credential |
//! | `record` | both | the file with the facts that must outlast a restart |

mod accept;
mod aside;
pub mod decide;
mod desired;
mod divergence;
mod give;
mod holdings;
mod join;
mod lineage;
#[doc(hidden)]
pub mod look;
mod monitor;
mod parts;
#[doc(hidden)]
pub mod record;
mod repair;
mod restore;
mod running;
mod scrub;
mod start;
mod trust;
mod waiting;
#[doc(hidden)]
pub mod wire;
mod words;

use std::sync::Arc;

use bytes::Bytes;
use quorate_member::{Lobby, Member, MemberConfig, SelfHealing, StartError, StopReason};
use quorate_raft::transport::Carrier;
use quorate_runtime::sync::mpsc;
use quorate_runtime::{BoxFuture, Rt};

pub use look::disk::{Reading, inspect};
pub use record::ask_for_repair;

/// A handle on a running member and its reconciler. Cheap to clone.
#[derive(Clone)]
pub struct Reconciler {
    parts: Arc<parts::Parts>,
}

impl std::fmt::Debug for Reconciler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the reconciler of {}", self.parts.core.own)
    }
}

impl Reconciler {
    /// Does what the member's data needs, and starts the member on the reactor that calls this. Messages to other members go
    /// through `carrier`, if there is one. The caller must respond on the member's ports from `lobby` while that is open.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start<'a>(
        rt: &'a Rt,
        config: &'a MemberConfig,
        carrier: Option<Arc<dyn Carrier>>,
        lobby: &'a Lobby,
    ) -> BoxFuture<'a, Result<Self, StartError>> {
        Box::pin(async move { Ok(Self { parts: start::start(rt, config, carrier, lobby).await? }) })
    }

    /// The member.
    pub fn member(&self) -> &Member {
        &self.parts.member
    }

    /// Waits until the member has stopped, notes what its next start must know, and releases the data directory.
    pub fn stopped(&self) -> BoxFuture<'_, StopReason> {
        Box::pin(async move {
            self.member().stopped().await;
            running::leave_word(&self.parts).await;
            self.member().stopped().await
        })
    }

    /// With a desired state: tells the peers that this member is to stop, and waits until the quorum can spare it.
    pub fn until_spared(&self) -> BoxFuture<'_, ()> {
        Box::pin(desired::presence::until_spared(&self.parts))
    }
}

impl SelfHealing for Reconciler {
    fn unavailable(&self) -> Option<&'static str> {
        desired::presence::unavailable(&self.parts)
    }

    fn standing(&self) -> Bytes {
        wire::encode(&wire::Standing::Running(Box::new(monitor::standing(&self.parts))))
    }

    fn let_join(&self, body: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move { wire::encode(&accept::handle(&self.parts, &body).await) })
    }

    fn give_state(&self, body: Bytes) -> mpsc::Receiver<Bytes> {
        give::handle(&self.parts, body)
    }

    fn grants_own_promotion(&self, headers: &http::HeaderMap) -> bool {
        let Some(shown) = headers.get(wire::OWN_PROMOTION).filter(|_| self.parts.core.config.auto_promote) else {
            return false;
        };
        trust::check(&self.parts, shown.to_str().ok().and_then(|proof| proof.parse().ok())).is_ok()
    }
}
