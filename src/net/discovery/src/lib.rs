//! How the initial members of a cluster find each other, if no flag names them.
//!
//! A member that bootstraps a cluster must know the peer URLs of all initial members, because the member ids and the
//! cluster id are computed from those URLs. There are three ways to find the initial members, the same as in etcd:
//!
//! - [`srv`]: DNS service records name the members. Clients can find servers in the same way.
//! - [`token`]: the members register under a common token in another cluster of etcd or Quorate, and wait there until
//!   all have come.
//! - [`url`]: the members do the same at an HTTP service, with etcd's older protocol. [`server`] is such a service.
//!
//! Nothing here touches a member's data. If discovery fails, the member has created nothing.

mod backoff;
mod form;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod members;
pub mod server;
pub mod srv;
pub mod token;
pub mod url;

pub use members::{InitialCluster, InitialMember, JoinError};
