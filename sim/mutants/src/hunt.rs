//! Finds out which mutants the simulator catches.
//!
//! The first seed plays each mutant alone, and catches many. Each further seed plays all survivors together, and halves
//! the group only if the run fails. A mutant counts as caught only if it alone fails a seed that passes without it. One
//! survivor can hide another, so the score may be too low, but never too high.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use anyhow::Result;

use crate::runs::{Patience, Run, in_parallel};

/// What has become of a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has changed a decision in this many seeds, and no checker has noticed.
    Survived {
        changed_seeds: u64,
    },
    Caught {
        seed: u64,
        by: String,
    },
}

/// The result of a hunt.
pub struct Bag {
    pub fates: BTreeMap<usize, Fate>,
    /// The seeds that fail without a mutant, and so catch none.
    pub failed_seeds: Vec<u64>,
}

/// Plays a seed with some mutants.
pub type Play<'a> = &'a (dyn Fn(u64, &[usize], Patience) -> Result<Run> + Sync);

struct Hunt<'a> {
    play: Play<'a>,
    bag: Mutex<Bag>,
}

/// Plays the mutants of `sample` on `seeds`. After each seed, `progress` gets the number of survivors.
pub fn hunt(
    sample: &[usize],
    seeds: Range<u64>,
    jobs: u64,
    play: Play,
    progress: impl Fn(usize) + Sync,
) -> Result<Bag> {
    let fates = sample.iter().map(|&mutant| (mutant, Fate::Survived { changed_seeds: 0 })).collect();
    let hunt = Hunt { play, bag: Mutex::new(Bag { fates, failed_seeds: Vec::new() }) };
    let first = seeds.start;
    in_parallel(hunt.suspects(first)?.into_iter(), jobs, |mutant| hunt.narrow(first, &[mutant]))?;
    progress(hunt.survivors().len());
    in_parallel(seeds.skip(1), jobs, |seed| {
        let together = hunt.survivors();
        if hunt.fails(seed, &together)?.is_some() {
            // Most mutants are caught in the first run that they change.
            let is_new = |mutant: &usize| hunt.bag().fates[mutant] == Fate::Survived { changed_seeds: 0 };
            let (new, known): (Vec<_>, _) = hunt.suspects(seed)?.into_iter().partition(is_new);
            new.chunks(1).chain([&known[..]]).try_for_each(|group| hunt.narrow(seed, group))?;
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

    /// The survivors that would change a decision of this seed. None if the seed fails without them.
    fn suspects(&self, seed: u64) -> Result<Vec<usize>> {
        let right = (self.play)(seed, &[], Patience::Long)?;
        if right.failure.is_some() {
            self.bag().failed_seeds.push(seed);
            return Ok(Vec::new());
        }
        Ok(self.survivors().into_iter().filter(|mutant| right.reached.contains(mutant)).collect())
    }

    /// Plays a group, and returns the failure of the run.
    fn fails(&self, seed: u64, group: &[usize]) -> Result<Option<String>> {
        if group.is_empty() {
            return Ok(None);
        }
        let run = (self.play)(seed, group, if group.len() == 1 { Patience::Long } else { Patience::Short })?;
        for mutant in group.iter().filter(|mutant| run.failure.is_none() && run.reached.contains(mutant)) {
            if let Some(Fate::Survived { changed_seeds }) = self.bag().fates.get_mut(mutant) {
                *changed_seeds += 1;
            }
        }
        Ok(run.failure)
    }

    fn narrow(&self, seed: u64, group: &[usize]) -> Result<()> {
        match (self.fails(seed, group)?, group) {
            (None, _) => {}
            (Some(by), &[mutant]) => drop(self.bag().fates.insert(mutant, Fate::Caught { seed, by })),
            (Some(_), _) => group.chunks(group.len().div_ceil(2)).try_for_each(|half| self.narrow(seed, half))?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutant_is_caught_only_if_it_alone_fails_a_seed_that_passes_without_it() {
        let play = |seed: u64, on: &[usize], _| {
            let fails = match seed {
                0 => on.contains(&1),
                3 => on.contains(&2) || on.contains(&5),
                4 => on.contains(&3) && on.contains(&4),
                6 => true,
                _ => false,
            };
            Ok(Run { failure: fails.then(|| "watch".to_owned()), reached: (1..=5).collect() })
        };
        let bag = hunt(&[1, 2, 3, 4, 5, 6], 0..10, 1, &play, |_| ()).unwrap();
        let caught = |seed| Fate::Caught { seed, by: "watch".to_owned() };
        let survived = |changed_seeds| Fate::Survived { changed_seeds };
        let fates: Vec<_> = bag.fates.into_values().collect();
        assert_eq!(fates, [caught(0), caught(3), survived(9), survived(9), caught(3), survived(0)]);
        assert_eq!(bag.failed_seeds, [6]);
    }
}
