//! The lines of `top`, for the screen and for `--once`: the heading, the tables, and what to type next.

use std::fmt::Write as _;

use quorate_command_line::terminal::{shell_word, wrapping};
use quorate_types::{GoDuration, HumanBytes};
use ratatui_core::text::Span;

use super::summary::{Entry, Group, Order, Rates, Summary, View, fullness, shown};
use crate::commands::keys::du;

/// The width of printed tables.
const PRINTED_COLUMNS: usize = 80;
/// The limited prefixes that the heading names.
const FULLEST: usize = 3;

/// The columns after the name, each with its width.
const COLUMNS: [(&str, usize); 6] =
    [("MOSTLY", 8), ("CALLS/S", 7), ("IN/S", 6), ("OUT/S", 6), ("WATCH", 6), ("TIME/S", 7)];

/// All tables with at most `limit` rows each, as plain text.
pub fn report(summary: &Summary, program: &str, order: Order, limit: usize) -> String {
    let mut lines = heading(summary, order, PRINTED_COLUMNS);
    let entries = summary.entries(order);
    let more = |rows: usize| (rows > limit).then(|| format!("and {} more (--limit 0 shows all)", rows - limit));
    for view in summary.views().iter().filter(|_| !entries.is_empty()) {
        let table = summary.table(*view, order);
        lines.extend([String::new(), titles(*view, PRINTED_COLUMNS)]);
        lines.extend(table.iter().take(limit).map(|group| row(group, PRINTED_COLUMNS)));
        lines.extend(more(table.len()));
    }
    if !summary.limits.is_empty() {
        lines.push(String::new());
        lines.extend(
            du::limits(&summary.limits[..summary.limits.len().min(limit)]).trim_end().lines().map(str::to_owned),
        );
        lines.extend(more(summary.limits.len()));
    }
    lines.push(String::new());
    lines.extend(conclusion(summary, program, entries.first().copied()));
    lines.join("\n") + "\n"
}

/// The sentence about `entry`, and what to type next.
pub fn conclusion(summary: &Summary, program: &str, entry: Option<&Entry>) -> Vec<String> {
    let mut lines = wrapped(&sentence(entry), PRINTED_COLUMNS);
    lines.push("Next:".to_owned());
    for (why, command) in next(summary, program, entry) {
        // A command is never cut, so that it can be copied.
        lines.extend([format!("  # {why}"), format!("  {command}")]);
    }
    lines
}

/// Who has counted and for how long, the totals, the backup, the quotas, and a line for each member whose counts are
/// missing.
pub fn heading(summary: &Summary, order: Order, width: usize) -> Vec<String> {
    let (responses, members, total) = (summary.responding(), summary.members.len(), summary.total());
    let below = match &summary.question.prefix[..] {
        [] => String::new(),
        prefix => format!(", below {}", shown(prefix)),
    };
    let interval = GoDuration::from(summary.question.interval);
    let [calls, received, sent, watchers, _] = cells(&total);
    let events = count(total.events_per_second);
    let mut lines = vec![
        fitted(&format!("{responses} of {members} members over {interval}, by {}{below}", order.name()), width),
        fitted(
            &format!("{calls} calls/s, {received}/s in, {sent}/s out, {watchers} watchers, {events} events/s"),
            width,
        ),
    ];
    lines.extend(
        summary.archive_lag_seconds.map(|secs| fitted(&format!("The backup is {} s behind.", count(secs)), width)),
    );
    let fullest = summary.limits.iter().take(FULLEST).map(|it| format!("{} {:.0}%", it.prefix, 100.0 * fullness(it)));
    let fullest = Vec::from_iter(fullest).join(", ");
    lines.extend((!fullest.is_empty()).then(|| fitted(&format!("Fullest quotas: {fullest}"), width)));
    for (name, trouble) in &summary.members {
        lines.extend(trouble.iter().flat_map(|trouble| wrapped(&format!("Without {name}: {}", trouble.text()), width)));
    }
    lines
}

pub fn titles(view: View, width: usize) -> String {
    in_columns(&view.name().to_uppercase(), COLUMNS.map(|(title, _)| title.to_owned()), width)
}

pub fn row(group: &Group<'_>, width: usize) -> String {
    let [calls, received, sent, watchers, time] = cells(&group.rates);
    in_columns(group.name, [group.busiest.usage.operation.clone(), calls, received, sent, watchers, time], width)
}

fn in_columns(name: &str, cells: [String; COLUMNS.len()], width: usize) -> String {
    let name_width = width.saturating_sub(COLUMNS.iter().map(|(_, width)| width + 1).sum()).max(12);
    let mut line = fitted(name, name_width);
    line += &" ".repeat(name_width - columns(&line));
    for (cell, (_, width)) in cells.iter().zip(COLUMNS) {
        let _ = write!(line, " {:>width$}", fitted(cell, width));
    }
    line
}

fn cells(rates: &Rates) -> [String; 5] {
    let bytes = |rate: f64| HumanBytes(rate.round() as u64).to_string();
    let time = match rates.seconds_per_second {
        0.0 => "0".to_owned(),
        seconds @ ..0.9995 => count(seconds * 1000.0) + " ms",
        seconds => count(seconds) + " s",
    };
    let (received, sent) = (bytes(rates.received_bytes_per_second), bytes(rates.sent_bytes_per_second));
    [count(rates.calls_per_second), received, sent, rates.watchers.to_string(), time]
}

/// A rate with a decimal only if it is small.
fn count(rate: f64) -> String {
    if rate > 0.0 && rate < 9.95 { format!("{rate:.1}") } else { format!("{rate:.0}") }
}

/// Says who does what in `entry`.
pub fn sentence(entry: Option<&Entry>) -> String {
    let Some(Entry { usage, rates, .. }) = entry else { return "No calls and no watchers.".to_owned() };
    let [calls, _, sent, watchers, _] = cells(rates);
    let user = if usage.user.starts_with('(') { String::new() } else { format!(" as {}", usage.user) };
    let watching = match count(rates.events_per_second) {
        events if rates.watchers > 0 || rates.events_per_second > 0.0 => {
            format!(", {watchers} watchers, {events} events/s")
        }
        _ => String::new(),
    };
    let (client, operation, prefix) = (&usage.client, &usage.operation, &usage.prefix);
    format!("Busiest: {operation} {prefix} from {client}{user}, {calls} calls/s{watching}, {sent}/s out.")
}

/// Commands that tell more about `entry`, each after its purpose.
pub fn next(summary: &Summary, program: &str, entry: Option<&Entry>) -> Vec<(String, String)> {
    let below = |prefix: &[u8]| for_shell(prefix).map(|prefix| format!("{program} top {prefix}").trim_end().to_owned());
    let mut next = Vec::new();
    if summary.members.iter().any(|(_, trouble)| trouble.is_some()) {
        next.push(("the members that have not counted".to_owned(), format!("{program} endpoint status --cluster")));
    }
    let Some(Entry { usage, address, .. }) = entry else {
        let longer = below(&summary.question.prefix).unwrap_or_else(|| format!("{program} top"));
        next.push(("count for longer".to_owned(), longer + " --interval 1m"));
        return next;
    };
    let narrower = usage.keys.as_ref().filter(|keys| **keys != summary.question.prefix && keys.ends_with(b"/"));
    next.extend(narrower.and_then(|keys| below(keys)).map(|command| ("which of these keys".to_owned(), command)));
    if usage.resource.is_some() {
        let command = "kubectl get --raw /debug/api_priority_and_fairness/dump_requests";
        next.push(("who is calling kube-apiserver now (its audit log has all calls)".to_owned(), command.to_owned()));
    } else if let Some(address) = address {
        next.push((format!("which process, on {}", usage.client), format!("ss -tnp sport = :{}", address.port())));
    }
    if next.is_empty() {
        next.push(("which processes use the member's socket".to_owned(), "ss -xp".to_owned()));
    }
    next
}

/// `word` as bash and zsh read it. `None` if it cannot be an argument.
fn for_shell(word: &[u8]) -> Option<String> {
    (!word.contains(&0) && !word.starts_with(b"-")).then(|| shell_word(word))
}

/// The number of columns that `text` takes in a terminal.
fn columns(text: &str) -> usize {
    Span::raw(text).width()
}

/// The longest start of `text` that takes at most `width` columns.
fn start(text: &str, width: usize) -> &str {
    let ends = text.char_indices().map(|(at, letter)| at + letter.len_utf8());
    &text[..ends.take_while(|end| columns(&text[..*end]) <= width).last().unwrap_or(0)]
}

/// Shortens `text` to `width` columns in its middle, because prefixes differ at both ends.
pub fn fitted(text: &str, width: usize) -> String {
    if columns(text) <= width {
        return text.to_owned();
    }
    let head = start(text, width / 2);
    let starts = text.char_indices().rev().map(|(at, _)| at);
    let shortened = starts.map(|at| format!("{head}…{}", &text[at..]));
    shortened.take_while(|text| columns(text) <= width).last().unwrap_or_else(|| head.to_owned())
}

/// Breaks `text` into lines of at most `width` columns, at spaces if it can.
pub fn wrapped(text: &str, width: usize) -> Vec<String> {
    textwrap::wrap(text, wrapping(width)).into_iter().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use base64::Engine as _;
    use quorate_types::usage::LimitedPrefix;

    use super::super::members::{MemberCounts, Page, PageRow, Question, Trouble};
    use super::*;

    fn counts(name: &str, seconds: u64, rows: &[(&[u8], &str, u64)]) -> MemberCounts {
        let row = |&(prefix, user, calls): &(&[u8], &str, u64)| PageRow {
            prefix: Some(base64::engine::general_purpose::STANDARD.encode(prefix)),
            operation: "list".into(),
            client: "10.0.0.7:4711".parse().ok(),
            user: user.into(),
            calls,
            sent_bytes: calls * 2000,
            nanos: calls * 1_000_000,
            ..PageRow::default()
        };
        let page = Page {
            member_id: 1,
            nanos: seconds * 1_000_000_000,
            rows: rows.iter().map(row).collect(),
            ..Page::default()
        };
        MemberCounts { name: name.into(), page: Ok(page) }
    }

    fn printed(counts: Vec<MemberCounts>) -> String {
        let question = Question { prefix: Vec::new(), depth: 2, interval: Duration::from_secs(2) };
        report(&Summary::of(question, counts), "ctl", Order::Load, 2)
    }

    #[test]
    fn the_rates_of_all_members_are_added() {
        let text = printed(vec![
            counts("m1", 2, &[(b"/a/", "ann", 100), (b"/b/", "", 3), (b"/c/", "", 2)]),
            counts("m2", 4, &[(b"/a/", "ann", 100)]),
            MemberCounts { name: "m3".into(), page: Err(Trouble::CannotCount) },
        ]);
        let wanted = "\
2 of 3 members over 2s, by load
78 calls/s, 0 B/s in, 155 kB/s out, 0 watchers, 0 events/s
Without m3: an etcd or a proxy cannot count

PREFIX                               MOSTLY CALLS/S   IN/S  OUT/S  WATCH  TIME/S
/a/                                    list      75    0 B 150 kB      0   75 ms
/b/                                    list     1.5    0 B 3.0 kB      0  1.5 ms
and 1 more (--limit 0 shows all)
";
        assert!(text.starts_with(wanted), "{text}");
        assert!(text.contains("Busiest: list /a/ from 10.0.0.7 as ann, 75 calls/s, 150 kB/s out.\n"), "{text}");
        assert!(text.ends_with("  ctl top /a/\n  # which process, on 10.0.0.7\n  ss -tnp sport = :4711\n"), "{text}");
    }

    #[test]
    fn the_lowest_lag_and_the_fullest_view_of_each_tenant_are_shown() {
        let member = |lag, used: [u64; 3]| {
            let limited =
                |(prefix, bytes): (&str, u64)| LimitedPrefix { prefix: prefix.into(), bytes, limit_bytes: 1000 };
            let limits = ["/t/a/", "/t/\x1b/", "/t/c/"].into_iter().zip(used).map(limited).collect();
            MemberCounts { name: "m".into(), page: Ok(Page { archive_lag_seconds: lag, limits, ..Page::default() }) }
        };
        let text =
            printed(vec![member(Some(11.0), [500, 900, 0]), member(Some(0.4), [600, 800, 0]), member(None, [0; 3])]);
        let wanted = r"The backup is 0.4 s behind.
Fullest quotas: /t/\x1b/ 90%, /t/a/ 60%, /t/c/ 0%

 USED        LIMIT  LIMITED PREFIX
900 B  90%  1.0 kB  /t/\x1b/
600 B  60%  1.0 kB  /t/a/
and 1 more (--limit 0 shows all)
";
        assert!(text.contains(wanted), "{text}");
    }

    #[test]
    fn names_stay_text_within_80_columns() {
        let wide = "鍵".repeat(50);
        let rows: [(&[u8], &str, u64); 2] =
            [(b"/\x1b[2J\xff'$(x)/", "\u{9b}\u{202e}\n", 9), (wide.as_bytes(), &wide, 1)];
        let down = MemberCounts { name: "\x07".into(), page: Err(Trouble::Other("\x1b".repeat(90))) };
        let text = printed(vec![counts("m1", 2, &rows), down]);
        assert!(text.lines().all(|line| columns(line) <= 80 && !line.contains(char::is_control)), "{text}");
        for part in [r"/\x1b[2J\xff'$(x)/ ", r"\u009b\u202e\n ", r"ctl top $'/\x1b[2J\xff\x27$(x)/'"] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }
}
