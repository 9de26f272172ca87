//! The command `check-history`: judges the recorded history of real processes.

use clap::{Arg, ArgMatches, Command};
use quorate_sim_oracle::history::Outcome;
use quorate_sim_oracle::{checkers, recorded};

use super::{Ending, exit_code};

pub fn command() -> Command {
    Command::new("check-history")
        .about(
            "Checks a history recorded from real clients, as for linearizability (format: sim/oracle/src/recorded.rs)",
        )
        .arg(Arg::new("file").value_name("FILE").required(true).help("The history, with one JSON object per line"))
}

/// Judges a recorded history. Prints its size as a JSON object, then a paragraph for each violation.
pub fn execute(matches: &ArgMatches) -> Ending {
    let file: &String = matches.get_one("file").expect("it is required");
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    let read = std::fs::read(file).map_err(|error| error.to_string());
    let evidence =
        read.and_then(|text| recorded::read(&text)).map_err(|error| format!("cannot read {file}: {error}"))?;
    let operations = &evidence.operations;
    let count = |of: fn(&Outcome) -> bool| operations.iter().filter(|operation| of(&operation.outcome)).count();
    let counts = serde_json::json!({
        "operations": operations.len(),
        "answered": count(|outcome| matches!(outcome, Outcome::Served(_))),
        "refused": count(|outcome| matches!(outcome, Outcome::Refused { .. })),
        "unknown": count(|outcome| *outcome == Outcome::Unknown),
        "writes": operations.iter().filter(|operation| operation.written_revision().is_some()).count(),
        "taps": evidence.taps.len(),
        "crashes": evidence.crashes.len(),
        "hashes": evidence.hashes.len(),
    });
    println!("{counts}");
    let violations = checkers::judge(&evidence);
    for violation in &violations {
        println!("{}: {}", violation.checker, violation.what);
    }
    if counts["answered"] == 0 {
        return Err(format!("not judged: {file} has no served request"));
    }
    Ok(exit_code(violations.is_empty()))
}
