//! Finds out which mutants the simulator catches.
//!
//! The first run plays each mutant alone, and catches many. Each further run plays all survivors together, and halves
//! the group only if the run fails. A mutant counts as caught only if it alone fails a run that passes without it. One
//! survivor can hide another, so the score may be too low, but never too high.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use anyhow::Result;

use crate::runs::{Patience, Run, in_parallel};

/// What has become of a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has changed a decision in this many runs, and no checker has noticed.
    Survived {
        changed_runs: u64,
    },
    Caught {
        run: String,
        by: String,
    },
}

/// The result of a hunt.
pub struct Bag {
    pub fates: BTreeMap<usize, Fate>,
    /// The runs that fail without a mutant, and so catch none.
    pub failed_runs: Vec<String>,
}

/// Plays a run with some mutants.
pub type Play<'a> = &'a (dyn Fn(&str, &[usize], Patience) -> Result<Run> + Sync);

struct Hunt<'a> {
    play: Play<'a>,
    bag: Mutex<Bag>,
}

/// Plays the mutants of `sample` on `runs`. After each run, `progress` gets the number of survivors.
pub fn hunt(sample: &[usize], runs: &[String], jobs: u64, play: Play, progress: impl Fn(usize) + Sync) -> Result<Bag> {
    let fates = sample.iter().map(|&mutant| (mutant, Fate::Survived { changed_runs: 0 })).collect();
    let hunt = Hunt { play, bag: Mutex::new(Bag { fates, failed_runs: Vec::new() }) };
    let (first, others) = runs.split_first().expect("there is a run");
    in_parallel(hunt.suspects(first)?.into_iter(), jobs, |mutant| hunt.narrow(first, &[mutant]))?;
    progress(hunt.survivors().len());
    in_parallel(others.iter(), jobs, |run| {
        let together = hunt.survivors();
        if hunt.fails(run, &together)?.is_some() {
            // Most mutants are caught in the first run that they change.
            let is_new = |mutant: &usize| hunt.bag().fates[mutant] == Fate::Survived { changed_runs: 0 };
            let (new, known): (Vec<_>, _) = hunt.suspects(run)?.into_iter().partition(is_new);
            new.chunks(1).chain([&known[..]]).try_for_each(|group| hunt.narrow(run, group))?;
        }
        progress(hunt.survivors().len());
        Ok(())
    })?;
    Ok(hunt.bag.into_inner().expect("no thread panics"))
}

impl Hunt<'_> {
    fn bag(&self) -> MutexGuard<'_, Bag> {
        self.bag.lock().expect("no thread panics")
    }

    fn survivors(&self) -> Vec<usize> {
        let bag = self.bag();
        bag.fates.iter().filter(|(_, fate)| matches!(fate, Fate::Survived { .. })).map(|(mutant, _)| *mutant).collect()
    }

    /// The survivors that would change a decision of this run. None if the run fails without them.
    fn suspects(&self, run: &str) -> Result<Vec<usize>> {
        let right = (self.play)(run, &[], Patience::Long)?;
        if right.failure.is_some() {
            self.bag().failed_runs.push(run.to_owned());
            return Ok(Vec::new());
        }
        Ok(self.survivors().into_iter().filter(|mutant| right.reached.contains(mutant)).collect())
    }

    /// Plays a group, and returns the failure of the run.
    fn fails(&self, run: &str, group: &[usize]) -> Result<Option<String>> {
        if group.is_empty() {
            return Ok(None);
        }
        let outcome = (self.play)(run, group, if group.len() == 1 { Patience::Long } else { Patience::Short })?;
        for mutant in group.iter().filter(|mutant| outcome.failure.is_none() && outcome.reached.contains(mutant)) {
            if let Some(Fate::Survived { changed_runs }) = self.bag().fates.get_mut(mutant) {
                *changed_runs += 1;
            }
        }
        Ok(outcome.failure)
    }

    fn narrow(&self, run: &str, group: &[usize]) -> Result<()> {
        match (self.fails(run, group)?, group) {
            (None, _) => {}
            (Some(by), &[mutant]) => drop(self.bag().fates.insert(mutant, Fate::Caught { run: run.to_owned(), by })),
            (Some(_), _) => group.chunks(group.len().div_ceil(2)).try_for_each(|half| self.narrow(run, half))?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutant_is_caught_only_if_it_alone_fails_a_run_that_passes_without_it() {
        let play = |run: &str, on: &[usize], _| {
            let fails = match run.parse().unwrap() {
                0 => on.contains(&1),
                3 => on.contains(&2) || on.contains(&5),
                4 => on.contains(&3) && on.contains(&4),
                6 => true,
                _ => false,
            };
            Ok(Run { failure: fails.then(|| "watch".to_owned()), reached: (1..=5).collect() })
        };
        let bag = hunt(&[1, 2, 3, 4, 5, 6], &(0..10).map(|run| run.to_string()).collect::<Vec<_>>(), 1, &play, |_| ())
            .unwrap();
        let caught = |run: u8| Fate::Caught { run: run.to_string(), by: "watch".to_owned() };
        let survived = |changed_runs| Fate::Survived { changed_runs };
        let fates: Vec<_> = bag.fates.into_values().collect();
        assert_eq!(fates, [caught(0), caught(3), survived(9), survived(9), caught(3), survived(0)]);
        assert_eq!(bag.failed_runs, ["6"]);
    }
}
