//! What a member's ports offer of its self-healing. It is declared here, so that the API and the code that heals need not
//! wait for each other's build.

use bytes::Bytes;
use http::HeaderMap;
use quorate_runtime::BoxFuture;
use quorate_runtime::sync::mpsc;

/// `GET`: returns a `Standing`.
pub const STANDING_PATH: &str = "/members/standing";
/// `POST` a `JoinRequest`: returns a `Result` with the new member's ID.
pub const JOIN_PATH: &str = "/members/join";
/// `POST` a `RepairRequest`: returns empty lines while it works, then a line with a `Result` with a `Confirmation`.
/// If the state was asked for, a snapshot and its SHA-256 follow.
pub const REPAIR_PATH: &str = "/members/repair";

/// The self-healing of a running member.
pub trait SelfHealing: std::fmt::Debug + Send + Sync {
    /// With a desired state: why the platform must not count on this member yet, or any more.
    fn unavailable(&self) -> Option<&'static str>;

    /// The response to [`STANDING_PATH`].
    fn standing(&self) -> Bytes;

    /// The response to [`JOIN_PATH`].
    fn let_join(&self, body: Bytes) -> BoxFuture<'_, Bytes>;

    /// The pieces of the response to [`REPAIR_PATH`].
    fn give_state(&self, body: Bytes) -> mpsc::Receiver<Bytes>;

    /// True if `headers` are those of a learner that asks for its own promotion, and needs no login for that.
    fn grants_own_promotion(&self, headers: &HeaderMap) -> bool;
}
