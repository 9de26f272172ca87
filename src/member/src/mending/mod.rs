//! A member whose data is damaged or lost gets it back from a majority. docs/mending.md has the rules, and why they are
//! safe.
//!
//! A running member only finds out that something is wrong, notes it, and stops. Its next start does the work, with no
//! file open and no part in Raft. So a crash at any point leads to a start that goes on.
//!
//! | file | who runs it | what it does |
//! |---|---|---|
//! | `scrub` | a running member | reads its files in the background |
//! | `monitor` | a running member | leaves for a repair when a majority can give one; asks for its own promotion |
//! | `promises` | a running member | remembers what peers have promised |
//! | `start` | a starting member | decides what to mend |
//! | `repair`, `give` | a starting member, a running one | replace a database beside a whole log |
//! | `join`, `admit` | a starting member, a running one | found a cluster, or replace a member that has no log |
//! | `holdings`, `aside` | a starting member | find out what its files hold, and move them aside for a successor |
//! | `continuing`, `restore` | a starting member | follow the desired state after the loss of a quorum, or of all volumes |
//! | `barriers` | running members | let members compare their states at one index |
//! | `lobby`, `wire` | both | what a starting member answers, and the requests between members |
//! | `trust` | both | the credential that these requests need while authentication is on |
//! | `record` | both | the file that carries all this over a restart |

pub(crate) mod admit;
pub(crate) mod aside;
pub(crate) mod barriers;
mod continuing;
pub(crate) mod divergence;
pub(crate) mod give;
mod holdings;
mod join;
pub(crate) mod lobby;
pub(crate) mod monitor;
pub(crate) mod promises;
pub(crate) mod record;
mod repair;
mod restore;
pub(crate) mod scrub;
pub(crate) mod start;
pub(crate) mod trust;
mod waiting;
pub(crate) mod wire;
