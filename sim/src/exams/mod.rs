//! Exams: one client questions a cluster that nothing else disturbs, and compares each answer at once with a model.
//!
//! Among faults and other clients many outcomes are possible, so checkers must accept them all. Here there is only one:
//! the exact refusal, the exact count in a metric, the exact time. Each seed chooses one exam, and its requests.

mod bench;
mod corruption;
mod limits;
mod members;
mod outage;
mod pages;
mod protocols;
mod times;
mod v2;
mod v3;
mod verdict;
mod wire;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

use crate::world::World;

/// Plays an exam in a world without machines. The error says which answer was wrong.
pub type Exam = fn(&Arc<World>) -> LocalBoxFuture<'_, Result<(), String>>;

/// Every exam, with its name.
pub const ALL: &[(&str, Exam)] = &[
    ("rights", |world| Box::pin(v3::sit(world, v3::Topic::Rights))),
    ("v2_keys", |world| Box::pin(v2::keys::sit(world))),
    ("keys", |world| Box::pin(v3::sit(world, v3::Topic::Keys))),
    ("v2_users", |world| Box::pin(v2::users::sit(world))),
    ("pages", |world| Box::pin(pages::sit(world))),
    ("members", |world| Box::pin(members::sit(world))),
    ("times", |world| Box::pin(times::sit(world))),
    ("accounts", |world| Box::pin(v3::sit(world, v3::Topic::Accounts))),
    ("protocols", |world| Box::pin(protocols::sit(world))),
    ("limits", |world| Box::pin(limits::sit(world))),
    ("outage", |world| Box::pin(outage::sit(world))),
    ("corruption", |world| Box::pin(corruption::sit(world))),
];

/// The exam of a seed. Seeds take the exams in turn, so that a few seeds are enough for all of them.
pub fn of_seed(seed: u64) -> (&'static str, Exam) {
    ALL[(seed % ALL.len() as u64) as usize]
}
