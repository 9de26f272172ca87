//! Checks the conditions that lines of a timeline demand.

use std::collections::BTreeSet;

use quorate_sim_world::clock;
use quorate_sim_world::net::machine_name;

use super::{LineResult, Player};
use crate::scenario::calls::ToldEvents;
use crate::timeline::{Comparison, Condition, NumberExpression, Patience, TimelineCall, WatchedEvents};

impl Player {
    pub(super) async fn expect(&mut self, condition: &Condition, patience: Patience) -> LineResult {
        match patience {
            Patience::Now => self.holds(condition).await,
            Patience::Within(time) => {
                let deadline = clock::now().plus(time);
                loop {
                    let held = self.holds(condition).await;
                    if held.is_ok() || clock::now() >= deadline {
                        return held;
                    }
                    clock::sleep(self.processes.look_every()).await;
                }
            }
            Patience::During(percent, time) => {
                let deadline = clock::now().plus(time);
                let (mut looks, mut held, mut last) = (0u64, 0u64, String::new());
                while clock::now() < deadline {
                    looks += 1;
                    match self.holds(condition).await {
                        Ok(()) => held += 1,
                        Err(why) => last = why,
                    }
                    if percent == 100 && held < looks {
                        return Err(last);
                    }
                    clock::sleep(self.processes.look_every()).await;
                }
                if held * 100 >= looks * percent {
                    return Ok(());
                }
                Err(format!("it held in {held} of {looks} checks; the last failure: {last}"))
            }
        }
    }

    async fn holds(&mut self, condition: &Condition) -> LineResult {
        match condition {
            Condition::SomeLeader => self.leader().await.map(drop).ok_or_else(|| "no member leads".to_owned()),
            Condition::NoLeader => {
                let known = self.raft_views().await.into_iter().find_map(|(_, view)| view.leader);
                known.map_or(Ok(()), |leader| Err(format!("{leader:x} leads")))
            }
            Condition::Leads(who) => {
                let number = self.one(who).await?;
                match self.leader().await {
                    Some(leader) if leader == number => Ok(()),
                    Some(leader) => Err(format!("{} leads", machine_name(leader))),
                    None => Err("no member leads".to_owned()),
                }
            }
            Condition::Serves(who) => {
                for machine in self.which(who).await? {
                    let read = TimelineCall::Get { key: "k000".to_owned(), local: false, is: None };
                    self.caller.call(&read, None, Some(machine), false).await?;
                }
                Ok(())
            }
            Condition::Ended(who, words) => {
                for machine in self.machines_of(who).await? {
                    let last_words = self.processes.last_words(machine.machine, words.as_deref());
                    let last_words = last_words.ok_or_else(|| format!("{} has not ended", machine.name))?;
                    if !words.as_ref().is_none_or(|words| last_words.contains(words.as_str())) {
                        return Err(format!("{} said \"{last_words}\"", machine.name));
                    }
                }
                Ok(())
            }
            Condition::Logged(who, words, wanted) => {
                for machine in self.which(who).await? {
                    let how = match self.processes.has_logged(machine, words) {
                        Some(found) if found == *wanted => continue,
                        Some(true) => "has it",
                        Some(false) => "lacks it",
                        None => "lacks it in the lines that were kept; older ones were dropped",
                    };
                    return Err(format!("the log of {} {how}", machine_name(machine)));
                }
                Ok(())
            }
            Condition::Number(quantity, who, comparison, figure) => {
                let other = self.value(figure)?;
                for machine in self.which(who).await? {
                    let number = self.processes.number(quantity, machine).await?;
                    let holds = match comparison {
                        Comparison::Is => number == other,
                        Comparison::AtLeast => number >= other,
                        Comparison::AtMost => number <= other,
                    };
                    if !holds {
                        return Err(format!("the {quantity} of {} is {number}", machine_name(machine)));
                    }
                }
                Ok(())
            }
            Condition::Watch { key, from, at, user, sees } => {
                let from = i64::try_from(self.value(from)?).unwrap_or(i64::MAX);
                for machine in self.which(at).await? {
                    let told = self.caller.watch(user.as_deref(), key.as_deref(), from, machine).await;
                    is_told(sees, told).map_err(|why| format!("at {}: {why}", machine_name(machine)))?;
                }
                Ok(())
            }
            Condition::OpenWatch(name, sees) => {
                let watch = self.watches.get_mut(name).ok_or_else(|| format!("no watch has the name {name}"))?;
                is_told(sees, watch.look().await)
            }
            Condition::Token(user, who, is_valid) => {
                for machine in self.which(who).await? {
                    if self.caller.is_token_valid(user, machine).await? != *is_valid {
                        let how = if *is_valid { "refuses" } else { "accepts" };
                        return Err(format!("{} {how} it", machine_name(machine)));
                    }
                }
                Ok(())
            }
            Condition::Same(quantity, who) => {
                let mut numbers = Vec::new();
                for machine in self.which(who).await? {
                    numbers.push(self.processes.number(quantity, machine).await?);
                }
                if numbers.windows(2).all(|pair| pair[0] == pair[1]) {
                    Ok(())
                } else {
                    Err(format!("they are {numbers:?}"))
                }
            }
        }
    }

    pub(super) fn value(&self, figure: &NumberExpression) -> Result<u64, String> {
        let base = match &figure.name {
            Some(name) => *self.numbers.get(name).ok_or_else(|| format!("there is no number {name}"))?,
            None => 0,
        };
        Ok(base + figure.figure)
    }
}

/// Checks that a watch has delivered what it should.
fn is_told(sees: &WatchedEvents, told: Result<ToldEvents, String>) -> LineResult {
    let told = match (sees, told) {
        (WatchedEvents::Failure(words), Err(why)) if why.contains(words.as_str()) => return Ok(()),
        (_, told) => told?,
    };
    let is_so = match sees {
        WatchedEvents::Events(count) => {
            let revisions: BTreeSet<i64> = told.iter().map(|(revision, _)| *revision).collect();
            told.len() as u64 == *count && revisions.len() == told.len()
        }
        WatchedEvents::Value(value) => matches!(&told[..], [(_, Some(only))] if only == value),
        WatchedEvents::Failure(_) => false,
    };
    if is_so { Ok(()) } else { Err(format!("the watch was told {told:?}")) }
}
