//! Writes a scenario as text that can be read again. The story of a run uses the same words.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use super::values::{TIMES, count, quoted_if_needed, written_time as span};
use super::{Load, NOBODY, Scenario};
use crate::cluster::Depth;
use crate::timeline::{Deed, TimelineLine, When};

/// The column in which the deed of a line begins, if the time before it leaves room.
const DEED_COLUMN: usize = 25;

/// The texts of the header begin in this column.
const TEXT_COLUMN: usize = 9;

impl Display for Scenario {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut header = |key: &str, text: &dyn Display| {
            // Further lines of a text are indented.
            let text = text.to_string().trim().replace('\n', &format!("\n{:TEXT_COLUMN$}", ""));
            writeln!(f, "{:TEXT_COLUMN$}{text}", format!("{key}:"))
        };
        header("title", &self.title)?;
        header("source", &self.source)?;
        header("then", &self.then)?;
        let mut cluster = count(self.members as usize, "member");
        if self.spares > 0 {
            cluster += &format!(" and {}", count(self.spares as usize, "spare machine"));
        }
        if self.reactors != Scenario::default().reactors {
            cluster += &format!(", {}", count(self.reactors, "reactor"));
        }
        if self.busy_percent > 0 {
            cluster += &format!(", {} percent busy", self.busy_percent);
        }
        if self.has_users {
            cluster += ", with users";
        }
        if self.has_tls {
            cluster += ", with TLS";
        }
        if self.depth == Depth::Core {
            cluster += ", core";
        }
        if !self.starts {
            cluster += ", not started";
        }
        header("cluster", &cluster)?;
        for setting in &self.settings {
            header("option", setting)?;
        }
        for tuned in &self.thresholds {
            header("limit", tuned)?;
        }
        if !self.load.clients.is_empty() {
            header("load", &self.load)?;
        }
        for limit in self.budget.iter().flatten() {
            header("budget", &format!("at most {limit}"))?;
        }
        if self.seed != 0 {
            header("seed", &self.seed)?;
        }
        for bug in &self.bugs {
            header("bug", &format!("{} caught by {}", bug.name, quoted_if_needed(&bug.caught_by)))?;
        }
        writeln!(f)?;
        print_lines(f, &self.lines, 0)
    }
}

impl Display for Load {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut groups: Vec<(u64, &str)> = Vec::new();
        for workload in self.clients.iter().map(|client| client.unwrap_or(NOBODY)) {
            match groups.last_mut() {
                Some((count, name)) if *name == workload => *count += 1,
                _ => groups.push((1, workload)),
            }
        }
        let groups: Vec<_> = groups.iter().map(|(count, name)| format!("{count} {name}")).collect();
        write!(f, "{} every {} keys {}", groups.join(", "), span(self.think), self.keys)?;
        if let Some(timeout) = self.timeout {
            write!(f, " timeout {}", span(timeout))?;
        }
        write!(f, " padding {}{}", self.padding_bytes_max, if self.writes_pods { " pods" } else { "" })?;
        f.write_str(if self.is_rude { " rude" } else { "" })
    }
}

fn print_lines(f: &mut Formatter<'_>, lines: &[TimelineLine], depth: usize) -> fmt::Result {
    let indent = "  ".repeat(depth);
    for line in lines {
        let mut start = format!("{indent}{}", line.when);
        if line.maybe {
            start += " maybe";
        }
        let needs = line.needs.as_ref().map(|needs| format!(" needs {needs}")).unwrap_or_default();
        writeln!(f, "{start:DEED_COLUMN$} {}{needs}", line.deed)?;
        let lists = match &line.deed {
            Deed::Repeat(_, inner) => std::slice::from_ref(inner),
            Deed::OneOf(lists) => lists,
            _ => &[],
        };
        for (number, list) in (1..).zip(lists) {
            print_lines(f, list, depth + 1)?;
            writeln!(f, "{indent}{}", if number < lists.len() { "or" } else { "end" })?;
        }
    }
    Ok(())
}

impl Display for When {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            When::At(from, to) if from == to => write!(f, "at {}", span(from)),
            When::At(from, to) => write!(f, "at some time in {}", (TIMES.write)(&(from, to))),
            When::After(Duration::ZERO, Duration::ZERO) => write!(f, "then"),
            When::After(from, to) => write!(f, "after {}", (TIMES.write)(&(from, to))),
        }
    }
}
