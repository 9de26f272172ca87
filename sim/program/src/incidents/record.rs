//! An incident that was played: its logs, what was done, and what clients saw.
#![expect(clippy::disallowed_methods, reason = "outside the simulated world")]

use std::path::Path;
use std::{fs, io};

use quorate_explain::Micros;
use quorate_sim::run::RunReport;
use quorate_sim_world::clock::SimTime;
use serde::{Deserialize, Serialize};

use super::draw::Drawn;

const TRUTH: &str = "truth.json";

/// Times are in microseconds since 1970.
#[derive(Serialize, Deserialize)]
pub struct Record {
    pub faults: Vec<Struck>,
    pub elections: u64,
    pub stalls: Vec<(Micros, Micros)>,
    /// The name of each member, and its log output.
    #[serde(skip)]
    pub logs: Vec<(String, String)>,
}

/// A fault that was done.
#[derive(Serialize, Deserialize)]
pub struct Struck {
    pub name: String,
    pub culprits: Vec<String>,
    pub from: Micros,
    /// `None` if it lasts until the logs end.
    pub until: Option<Micros>,
}

impl Record {
    /// `None` if the run has ended before its last fault.
    pub fn of(drawn: &Drawn, report: &RunReport) -> Option<Self> {
        let time = |at: SimTime| report.logs.began + (at.as_nanos() / 1000) as Micros;
        let named = |name: String| {
            let words = format!("{name} is ");
            report.story.iter().find_map(|(at, sentence)| Some((time(*at), sentence.strip_prefix(&words)?)))
        };
        let faults = drawn.faults.iter().enumerate().map(|(number, fault)| {
            let (from, culprits) = named(format!("F{number}"))?;
            let (culprits, until) = (culprits.split(", ").map(str::to_owned).collect(), named(format!("E{number}")));
            Some(Struck { name: fault.name.to_owned(), culprits, from, until: until.map(|(at, _)| at) })
        });
        let impact = report.impact.as_ref()?;
        Some(Self {
            faults: faults.collect::<Option<_>>()?,
            elections: impact.elections,
            stalls: impact.stalls.iter().map(|(from, until)| (time(*from), time(*until))).collect(),
            logs: report.logs.files.clone(),
        })
    }

    pub fn save(&self, folder: &Path, scenario: &str) -> io::Result<()> {
        fs::create_dir_all(folder)?;
        fs::write(folder.join("drawn.scenario"), scenario)?;
        self.logs.iter().try_for_each(|(name, text)| fs::write(folder.join(format!("{name}.log")), text))?;
        fs::write(folder.join(TRUTH), serde_json::to_string_pretty(self)?)
    }

    /// The seeds of the incidents that are kept in `logs`.
    pub fn seeds_in(logs: &Path) -> io::Result<Vec<u64>> {
        let entries = fs::read_dir(logs)?.collect::<io::Result<Vec<_>>>()?;
        let seed = |entry: &fs::DirEntry| entry.file_name().to_str()?.strip_prefix("incident-")?.parse().ok();
        let mut seeds = Vec::from_iter(entries.iter().filter_map(seed));
        seeds.sort_unstable();
        Ok(seeds)
    }

    pub fn load(folder: &Path) -> io::Result<Self> {
        let mut record: Self = serde_json::from_slice(&fs::read(folder.join(TRUTH))?)?;
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")) {
                record.logs.push((name.to_owned(), fs::read_to_string(&path)?));
            }
        }
        record.logs.sort();
        Ok(record)
    }
}
