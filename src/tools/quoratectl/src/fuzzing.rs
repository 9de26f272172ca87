//! Gives any text to this crate's parsers, without running a command. Each function panics if a parser misbehaves.

use bytes::Bytes;

use crate::client::page::Page;
use crate::commands::keys::txn;
use crate::commands::{ROOT, top};
use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::look::Look;
use crate::doctor::metrics::Metrics;
use crate::doctor::report::DoctorReport;
use crate::no_files::NoFiles;
use crate::v2::client::url::ServerUrl;
use crate::{cli, doctor, text, v2};

/// Reads a command line, by the rules of both APIs.
pub fn command_line(words: Vec<Bytes>) {
    let _ = v2::is_wanted(&words, "");
    let _ = v2::cli::flag::parse(v2::options::GLOBAL, &v2::cli::flag::flags_first(v2::options::GLOBAL, &words));
    let found = quorate_command_line::command::find(&ROOT, words);
    let _ = found.parse("");
}

/// Reads a line of `txn`. Also quotes it, which must not lose a byte.
pub fn txn_line(line: &[u8]) {
    assert_eq!(text::unquote(&text::quoted(line)), Some((line.to_vec(), "")));
    let line = String::from_utf8_lossy(line);
    let _ = txn::comparison(&line);
    // A `del` of a range prints a warning and waits.
    if txn::split(&line).is_ok_and(|words| !words.iter().any(|word| word == "del")) {
        let _ = txn::request(&line);
    }
}

/// Reads the keys that a terminal sends to `top`.
pub fn terminal_keys(bytes: &[u8]) {
    assert!(top::terminal::decoded(bytes).len() <= bytes.len());
}

/// Reads a member's response as each page that `doctor` knows, and judges it. Its first line is the header `Date`. No
/// control character may come out.
pub fn page_of_a_member(response: &[u8]) {
    let (date, body) = response.split_at(response.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    let Ok(response) = http::Response::builder().header("date", date).body(Bytes::copy_from_slice(body)) else {
        return;
    };
    let page = Page::of(response);
    let variables = serde_json::from_str(&page.body).unwrap_or_default();
    let clock = doctor::ask::clock_offset(&page, &variables, (0.0, 0.0));
    let look = Look { metrics: Metrics::parse(&page.body), variables, clock, ..Look::default() };
    let listed = doctor::ask::members_in(&page).and_then(|members| members.into_iter().next()).unwrap_or_default();
    let facts = Facts {
        now: quorate_runtime::clock::WallTime::from_unix_nanos(1 << 60),
        members: vec![MemberFacts::new(listed, String::new(), Ok(look))],
        is_listed: !date.is_empty(),
        strays: Vec::new(),
        lacks_login: false,
        own_certificates: Vec::new(),
    };
    let (path, flags, arguments) = Default::default();
    let invocation =
        cli::Invocation { program: String::new(), files: &NoFiles, path, flags, arguments, before_dashes: None };
    let report = DoctorReport { invocation: &invocation, facts: &facts, findings: &doctor::rules::judge(&facts) };
    assert!(!report.text().contains(|letter: char| letter.is_control() && letter != '\n'));
}

/// Reads an endpoint of the v2 API.
pub fn v2_endpoint(text: &str) {
    if let Ok(url) = ServerUrl::parse(text) {
        let _ = (url.host(), url.address(), url.to_string(), url.target(b"/key", &[]));
    }
    let _ = ServerUrl::parse("host").map(|url| url.target(text.as_bytes(), &[]));
}
