//! The command `txn`: reads a transaction from standard input, and sends it.
//!
//! The input has three parts, each of which ends with an empty line: the comparisons, the requests to run if all
//! comparisons hold, and the requests to run otherwise.

use std::io::{self, BufRead};

use bytes::Bytes;
use quorate_command_line::command::find;
use quorate_command_line::flag::Flag;
use quorate_command_line::words;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use crate::cli::{Body, Command, Invocation, Section, command};
use crate::client::{GrpcLink, with_client};
use crate::commands::keys::{del, get, put};
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::text::{parse_int, quoted, unquote};

static INTERACTIVE: Flag<bool> = Flag::switch("interactive", "Input transaction in interactive mode").letter('i');

/// `txn`
pub static TXN: Command = Command {
    long: "Txn reads a transaction from standard input and processes all its requests at once.

It has three parts, each of which ends with an empty line:
1) comparisons
2) requests if all comparisons hold (get, put, del)
3) requests if one of them does not

  mod(\"key1\") > \"0\"

  put key1 \"overwrote-key1\"

  put key1 \"created-key1\"
  put key2 \"some extra key\"

A comparison has one of the targets version, create, mod, value and lease, and one of the operators =, !=, < and >.
",
    flags: &[&INTERACTIVE.definition],
    ..command("txn", "[options] [flags]", "Txn processes all the requests in one transaction", run)
};

/// The commands that a transaction may contain.
static REQUESTS: Command = Command {
    body: Body::Group(&[Section { title: "", commands: &[&del::DEL, &get::GET, &put::PUT] }]),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "txn command does not accept argument")?;
    let options = GlobalOptions::read(invocation)?;
    let prompt = |text: &str| {
        if invocation.flag(&INTERACTIVE) {
            say!("{text}");
        }
    };
    let input = &mut io::stdin().lock();
    prompt("compares:");
    let compare = part(input, comparison)?;
    prompt("success requests (get, put, del):");
    let success = part(input, request)?;
    prompt("failure requests (get, put, del):");
    let failure = part(input, request)?;
    let transaction = TxnRequest { compare, success, failure };
    let call = async |link: GrpcLink| {
        link.check_size(&transaction)?;
        link.kv().txn(transaction.clone()).await
    };
    let response = with_client(&options, async |client| Ok(client.write(call).await?))?;
    options.printer.print(&response)
}

fn invalid(text: String) -> Failure {
    Failure::Text(Exit::InvalidInput, text)
}

/// Reads lines up to an empty one.
fn part<T>(input: &mut impl BufRead, parse: impl Fn(&str) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
    let mut parsed = Vec::new();
    loop {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).map_err(|error| invalid(error.to_string()))?;
        if line.pop() != Some(b'\n') {
            return Err(invalid("EOF".into()));
        }
        let line = String::from_utf8_lossy(&line);
        match line.trim() {
            "" => return Ok(parsed),
            line => parsed.push(parse(line)?),
        }
    }
}

/// Parses a line like `value("key") = "text"`.
pub fn comparison(line: &str) -> Result<Compare, Failure> {
    let malformed = |reason: &str| invalid(format!("malformed comparison: {line}{reason}"));
    let (target, rest) = line.split_once('(').ok_or_else(|| malformed(""))?;
    let (key, operator, value) = parts_of_comparison(rest);
    let Some(value) = value else {
        let [key, value] = [key.unwrap_or_default(), Vec::new()].map(|bytes| quoted(&bytes));
        return Err(malformed(&format!("; got {target}({key}) {operator} {value}")));
    };
    let number = |radix| {
        let text = String::from_utf8_lossy(&value);
        parse_int(&text, radix).map_err(|_| invalid(format!("invalid txn compare request: {line}")))
    };
    let (target, target_union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        // Ids of leases are hex in all commands.
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => return Err(malformed(&format!(" (unknown target {target})"))),
    };
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed(&format!(" (unknown operator {operator})"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.unwrap_or_default().into(),
        target_union: Some(target_union),
        range_end: Bytes::new(),
    })
}

/// Splits `"key") operator "value"`. There must be blanks around the operator. The first malformed part and all parts
/// after it are returned as `None` or empty.
fn parts_of_comparison(text: &str) -> (Option<Vec<u8>>, &str, Option<Vec<u8>>) {
    let Some((key, rest)) = unquote(text.trim_start()) else { return (None, "", None) };
    let rest = rest.strip_prefix(')').filter(|rest| rest.starts_with([' ', '\t']));
    let Some(rest) = rest.map(str::trim_start) else { return (Some(key), "", None) };
    let (operator, rest) = rest.split_once([' ', '\t']).unwrap_or((rest, ""));
    (Some(key), operator, unquote(rest.trim_start()).map(|(value, _)| value))
}

/// Parses a line like `put key "some value" --lease 1234`.
pub fn request(line: &str) -> Result<RequestOp, Failure> {
    let given = split(line)?;
    if given.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {line}")));
    }
    let refused = || invalid(format!("invalid txn request: {line}"));
    let found = find(&REQUESTS, given);
    let parsed = words::parse(&found.words, &found.known()).map_err(|_| refused())?;
    let (flags, arguments) = (&parsed.flags, &parsed.arguments);
    let request = match found.command().name {
        "get" => Request::RequestRange(get::request(flags, arguments)?),
        "put" => Request::RequestPut(put::request(flags, arguments, || None)?),
        "del" => Request::RequestDeleteRange(del::request(flags, arguments)?),
        _ => return Err(refused()),
    };
    Ok(RequestOp { request: Some(request) })
}

/// Splits a line into words. A word may be in double quotes with escapes, or in single quotes. A quote within a word
/// has no meaning.
///
/// These are etcdctl's rules, and not a shell's as in `shell-words`: `"\n"` and `"\xff"` are Go's escapes, and `it's` is a
/// word.
pub fn split(line: &str) -> Result<Vec<Bytes>, Failure> {
    let mut found = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let closing = match first {
            '"' => end_of_quoted(rest),
            '\'' => rest[1..].find('\'').map(|at| at + 2),
            _ => Some(rest.find(char::is_whitespace).unwrap_or(rest.len())),
        };
        // A quote that is never closed is skipped.
        let Some(end) = closing else {
            rest = rest[1..].trim_start();
            continue;
        };
        let (word, after) = rest.split_at(end);
        found.push(match first {
            '"' => unquote(word).ok_or_else(|| invalid("invalid syntax".into()))?.0.into(),
            '\'' => Bytes::copy_from_slice(&word.as_bytes()[1..word.len() - 1]),
            _ => Bytes::copy_from_slice(word.as_bytes()),
        });
        rest = after.trim_start();
    }
    Ok(found)
}

/// The position after the closing quote.
fn end_of_quoted(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.char_indices().skip(1).find_map(|(at, letter)| {
        let closes = letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        closes.then_some(at + 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_need_blanks_around_the_operator() {
        let parsed = comparison(r#"mod("k e\"y") != "7""#).unwrap();
        assert_eq!((&parsed.key[..], parsed.target_union), (&b"k e\"y"[..], Some(TargetUnion::ModRevision(7))));
        for (line, text) in [
            ("nonsense", "malformed comparison: nonsense"),
            (r#"value("a")="7""#, r#"malformed comparison: value("a")="7"; got value("a")  """#),
            (r#"size("a") = "7""#, r#"malformed comparison: size("a") = "7" (unknown target size)"#),
            (r#"mod("a") = "x""#, r#"invalid txn compare request: mod("a") = "x""#),
        ] {
            assert_eq!(comparison(line).unwrap_err(), invalid(text.into()));
        }
    }

    #[test]
    fn words_may_be_quoted() {
        let words = split(r#"put  "a \"b\"" 'c "d' e'f --prev-kv"#).unwrap();
        assert_eq!(words, [&b"put"[..], b"a \"b\"", b"c \"d", b"e'f", b"--prev-kv"]);
    }
}
