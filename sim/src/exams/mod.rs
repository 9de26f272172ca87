//! Exams: one client questions a cluster that nothing else disturbs, and compares each answer at once with a model.
//!
//! Among faults and other clients many outcomes are possible, so checkers must accept them all. Here there is only one:
//! the exact refusal, the exact count in a metric, the exact time. Each seed chooses one exam, and its requests.

mod bench;
mod corruption;
mod crowds;
mod damage;
pub mod failover;
mod growth;
mod limits;
mod logs;
mod members;
mod mending;
mod outage;
mod pages;
mod peers;
mod protocols;
mod times;
mod top;
mod v2;
mod v3;
pub(crate) mod verdict;
pub(crate) mod volumes;
mod warnings;
mod wire;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

pub(crate) use self::warnings::check as check_warnings;
use crate::world::World;

/// Returns the lines that members have logged so far.
pub type Log<'a> = &'a dyn Fn() -> Vec<String>;

/// Plays an exam in a world without machines. The error says which answer was wrong.
pub type Exam = for<'a> fn(&'a Arc<World>, Log<'a>) -> LocalBoxFuture<'a, Result<(), String>>;

/// Every exam, with its name.
pub static ALL: &[(&str, Exam)] = &[
    ("rights", |world, _| Box::pin(v3::sit(world, v3::Topic::Rights))),
    ("v2_keys", |world, _| Box::pin(v2::keys::sit(world))),
    ("keys", |world, _| Box::pin(v3::sit(world, v3::Topic::Keys))),
    ("v2_users", |world, _| Box::pin(v2::users::sit(world))),
    ("pages", |world, _| Box::pin(pages::sit(world))),
    ("members", |world, _| Box::pin(members::sit(world))),
    ("times", |world, _| Box::pin(times::sit(world))),
    ("accounts", |world, _| Box::pin(v3::sit(world, v3::Topic::Accounts))),
    ("protocols", |world, _| Box::pin(protocols::sit(world))),
    ("limits", |world, _| Box::pin(limits::sit(world))),
    ("outage", |world, _| Box::pin(outage::sit(world))),
    ("failover", |world, log| Box::pin(failover::sit(world, log))),
    ("corruption", |world, _| Box::pin(corruption::sit(world))),
    ("logs", |world, log| Box::pin(logs::sit(world, log))),
    ("top", |world, _| Box::pin(top::sit(world))),
    ("growth", |world, log| Box::pin(growth::sit(world, log))),
    ("damage", |world, log| Box::pin(damage::sit(world, log))),
    ("peers", |world, log| Box::pin(peers::sit(world, log))),
    ("mending", |world, log| Box::pin(mending::sit(world, log))),
    ("crowds", |world, _| Box::pin(crowds::sit(world))),
];

/// The exam of a seed. Seeds take the exams in turn, so that a few seeds are enough for all of them.
pub fn of_seed(seed: u64) -> (&'static str, Exam) {
    ALL[(seed % ALL.len() as u64) as usize]
}
