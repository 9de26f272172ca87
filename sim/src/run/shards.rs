//! A soak on many machines. Each plays a *shard*, which is every n-th seed, and leaves its result as JSON. The merged
//! results equal those of one soak over all seeds.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use quorate_sim_oracle::checkers::Violation;
use serde::{Deserialize, Serialize};

use super::RunReport;
use super::soak::Tally;

/// More shards than this are a mistake. It is the limit of an Indexed Job in Kubernetes.
const SHARDS_MAX: u64 = 100_000;

/// One of the parts of a soak. It is written as `index/count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Shard {
    index: u64,
    count: u64,
}

impl Shard {
    /// The only shard of a soak on one machine.
    pub const WHOLE: Self = Self { index: 0, count: 1 };

    /// The seeds of this shard among `all`.
    pub fn seeds(self, all: Range<u64>) -> impl Iterator<Item = u64> + Send + use<> {
        all.skip(self.index as usize).step_by(self.count as usize)
    }

    /// The name of the file with its result.
    pub fn file_name(self) -> String {
        format!("shard-{}-of-{}.json", self.index, self.count)
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('/').map(|(index, count)| (index.parse(), count.parse())) {
            Some((Ok(index), Ok(count))) if index < count && count <= SHARDS_MAX => Ok(Self { index, count }),
            _ => Err(format!("a shard is I/N, with I from 0 to N-1 and N up to {SHARDS_MAX}: 0/4, 1/4, 2/4 or 3/4")),
        }
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

impl TryFrom<String> for Shard {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Shard> for String {
    fn from(shard: Shard) -> Self {
        shard.to_string()
    }
}

/// What all shards of one soak have in common.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoakIdentity {
    /// A checksum of the program. In another build a seed may give another run.
    pub build: String,
    /// The options that decide which runs there are.
    pub options: String,
    /// False if the options leave faults out, so that the demands of a soak do not apply.
    pub has_all_faults: bool,
}

type Counts = BTreeMap<String, u64>;

/// The result of a shard, as its file has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardResult {
    soak: SoakIdentity,
    shard: Shard,
    totals: Counts,
    seconds: f64,
    by_depth: BTreeMap<String, (f64, f64)>,
    by_kind: BTreeMap<String, (u64, u64, f64)>,
    strikes: Counts,
    pairs: Vec<(String, String, u64)>,
    ruled_out: Vec<String>,
    marks: Counts,
    log_counts: Counts,
    failed: Vec<FailedRun>,
    hashes: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct FailedRun {
    seed: u64,
    violations: Vec<(String, String)>,
    replay_command: String,
}

/// The plain numbers of a tally, by their names in a file.
fn totals(tally: &mut Tally) -> [(&'static str, &mut u64); 10] {
    [
        ("runs", &mut tally.runs),
        ("acked", &mut tally.acked),
        ("refused", &mut tally.refused),
        ("unknown", &mut tally.unknown),
        ("cut_tails", &mut tally.cut_tails),
        ("kinds", &mut tally.kinds),
        ("crashes", &mut tally.disk.crashes),
        ("crashes_with_loss", &mut tally.disk.crashes_with_loss),
        ("crashes_with_torn_sectors", &mut tally.disk.crashes_with_torn_sectors),
        ("crashes_with_lost_names", &mut tally.disk.crashes_with_lost_names),
    ]
}

impl ShardResult {
    /// The result of `shard`.
    pub fn new(soak: SoakIdentity, shard: Shard, tally: &Tally) -> Self {
        fn owned<V: Copy>(map: &BTreeMap<&str, V>) -> BTreeMap<String, V> {
            map.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect()
        }
        let failed = |report: &RunReport| FailedRun {
            seed: report.seed,
            violations: report.violations.iter().map(|found| (found.checker.to_owned(), found.what.clone())).collect(),
            replay_command: report.replay_command.clone(),
        };
        Self {
            soak,
            shard,
            totals: totals(&mut tally.clone()).map(|(name, value)| (name.to_owned(), *value)).into(),
            seconds: tally.seconds,
            by_depth: owned(&tally.by_depth),
            by_kind: owned(&tally.by_kind),
            strikes: owned(&tally.strikes),
            pairs: tally
                .pairs
                .iter()
                .map(|(&(fault, workload), &runs)| (fault.into(), workload.into(), runs))
                .collect(),
            ruled_out: tally.ruled_out.iter().map(|&fault| fault.to_owned()).collect(),
            marks: owned(&tally.marks),
            log_counts: tally.log_counts.clone(),
            failed: tally.failed.iter().map(failed).collect(),
            hashes: tally.hashes.clone(),
        }
    }

    /// The number of shards of its soak.
    pub fn shard_count(&self) -> u64 {
        self.shard.count
    }

    fn add_to(self, tally: &mut Tally) {
        // A tally has the names that are compiled in. These few live until the program ends, too.
        let lasting = |name: String| -> &'static str { name.leak() };
        for (name, total) in totals(tally) {
            *total += self.totals.get(name).unwrap_or(&0);
        }
        tally.seconds += self.seconds;
        for (kind, (runs, crashes, real)) in self.by_kind {
            let sum = tally.by_kind.entry(lasting(kind)).or_default();
            *sum = (sum.0 + runs, sum.1 + crashes, sum.2 + real);
        }
        for (depth, (simulated, real)) in self.by_depth {
            let sum = tally.by_depth.entry(lasting(depth)).or_default();
            *sum = (sum.0 + simulated, sum.1 + real);
        }
        for (counts, sums) in [(self.strikes, &mut tally.strikes), (self.marks, &mut tally.marks)] {
            counts.into_iter().for_each(|(name, count)| *sums.entry(lasting(name)).or_default() += count);
        }
        for (fault, workload, runs) in self.pairs {
            *tally.pairs.entry((lasting(fault), lasting(workload))).or_default() += runs;
        }
        tally.ruled_out = self.ruled_out.into_iter().map(lasting).collect::<Vec<_>>().leak();
        self.log_counts.into_iter().for_each(|(text, count)| *tally.log_counts.entry(text).or_default() += count);
        for FailedRun { seed, violations, replay_command } in self.failed {
            let violations =
                violations.into_iter().map(|(checker, what)| Violation { checker: lasting(checker), what });
            tally.failed.push(RunReport {
                seed,
                violations: violations.collect(),
                replay_command,
                ..RunReport::default()
            });
        }
        tally.hashes.extend(self.hashes);
    }
}

/// The sum of the shards of a soak.
#[derive(Clone, Debug)]
pub struct Merged {
    /// The soak to which most results belong.
    pub soak: SoakIdentity,
    /// The sum. Each shard counts once.
    pub tally: Tally,
    /// A sentence for each shard that is missing, doubled, or of another soak.
    pub problems: Vec<String>,
}

/// Adds up `results`, each with the name of its file. `None` if there are none.
pub fn merge(results: Vec<(String, ShardResult)>) -> Option<Merged> {
    let soak_of = |result: &ShardResult| (result.soak.clone(), result.shard.count);
    let mut sizes = BTreeMap::new();
    for (_, result) in &results {
        sizes.entry((&result.soak.build, &result.soak.options, result.shard.count)).or_insert((0, result)).0 += 1;
    }
    let (soak, count) = soak_of(sizes.values().max_by_key(|(size, _)| size)?.1);
    let (mut tally, mut problems, mut files) = (Tally::default(), Vec::new(), BTreeMap::new());
    for (file, result) in results {
        let (shard, of) = (result.shard, &result.soak);
        if (of, shard.count) != (&soak, count) {
            problems.push(format!(
                "{file} is left out: it is shard {shard} of `{}` by the build {}, but the others are {count} shards of `{}` by {}",
                of.options, of.build, soak.options, soak.build
            ));
        } else if let Some(first) = files.get(&shard.index) {
            problems.push(format!("shard {shard} is there twice: {first} counts, {file} does not"));
        } else {
            files.insert(shard.index, file);
            result.add_to(&mut tally);
        }
    }
    let missing = (0..count).filter(|index| !files.contains_key(index));
    problems.extend(missing.map(|index| format!("shard {index}/{count} is missing: play it, and merge again")));
    tally.failed.sort_by_key(|report| report.seed);
    Some(Merged { soak, tally, problems })
}
