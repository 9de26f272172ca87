//! The output of `top --write-out json`. Names are escaped as in the tables.

use quorate_types::usage::LimitedPrefix;
use serde::Serialize;

use super::lines;
use super::members::Trouble;
use super::summary::{Entry, Order, Rates, Summary, View};

#[derive(Serialize)]
struct TopReport<'a> {
    members: Vec<Member<'a>>,
    total: Rates,
    prefixes: Vec<Row<'a>>,
    clients: Vec<Row<'a>>,
    users: Vec<Row<'a>>,
    resources: Vec<Row<'a>>,
    namespaces: Vec<Row<'a>>,
    details: Vec<&'a Entry>,
    limits: &'a [LimitedPrefix],
    archive_lag_seconds: Option<f64>,
    next: Vec<String>,
}

#[derive(Serialize)]
struct Member<'a> {
    name: &'a str,
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    mostly: &'a str,
    #[serde(flatten)]
    rates: Rates,
}

/// One line of JSON, with at most `limit` rows in each list.
pub fn of(summary: &Summary, program: &str, order: Order, limit: usize) -> String {
    let [prefixes, clients, users, resources, namespaces] = View::ALL.map(|view| {
        let groups = summary.table(view, order).into_iter().take(limit);
        groups
            .map(|group| Row { name: group.name, mostly: &group.busiest.usage.operation, rates: group.rates })
            .collect()
    });
    let mut details = summary.entries(order);
    details.truncate(limit);
    let next =
        lines::next(summary, program, details.first().copied()).into_iter().map(|(_, command)| command).collect();
    let members =
        summary.members.iter().map(|(name, trouble)| Member { name, error: trouble.as_ref().map(Trouble::text) });
    let (members, total) = (members.collect(), summary.total());
    let (limits, archive_lag_seconds) =
        (&summary.limits[..summary.limits.len().min(limit)], summary.archive_lag_seconds);
    let report = TopReport {
        members,
        total,
        prefixes,
        clients,
        users,
        resources,
        namespaces,
        details,
        limits,
        archive_lag_seconds,
        next,
    };
    serde_json::to_string(&report).expect("the report has only texts and numbers")
}
