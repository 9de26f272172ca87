//! The rules of `--prefix-limits-file`, and which of them apply to a key.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use quorate_types::literal;
use sha2::{Digest as _, Sha256};

/// Longer names of children are cut, so that a key cannot make a large entry in the books or in the metrics.
const NAME_BYTES_MAX: usize = 256;

/// Where a member gets its rules.
pub trait PrefixRulesSource: Debug + Send + Sync {
    /// The rules at the start of the process.
    fn first(&self) -> PrefixRules;

    /// The present rules. Blocking.
    ///
    /// # Errors
    /// The text says what is wrong, and where.
    fn read(&self) -> Result<PrefixRules, String>;
}

/// One line of the file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// A prefix that ends with `/`, and then `*` if the limits are for each child.
    pub name: String,
    pub bytes: Option<u64>,
    pub puts_per_second: Option<u64>,
}

impl Rule {
    pub fn prefix(&self) -> &[u8] {
        self.name.trim_end_matches('*').as_bytes()
    }

    pub(crate) fn is_for_children(&self) -> bool {
        self.name.ends_with('*')
    }
}

/// Limits for prefixes; see docs/prefix-limits.md.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixRules {
    whole: BTreeMap<Vec<u8>, Arc<Rule>>,
    for_children: BTreeMap<Vec<u8>, Arc<Rule>>,
    /// The length of the longest prefix in a rule.
    longest: usize,
}

impl PrefixRules {
    /// Reads the text of a file.
    ///
    /// # Errors
    /// The first bad line, with its number and its mistake.
    pub fn parse(file: impl AsRef<[u8]>) -> Result<Self, String> {
        let (text, _, false) = encoding_rs::UTF_8.decode(file.as_ref()) else { return Err("it is not UTF-8".into()) };
        let mut rules = Self::default();
        let text = text.replace("\r\n", "\n");
        for (line, number) in text.split(['\n', '\r']).zip(1..) {
            rules.add(line).map_err(|mistake| format!("line {number}: {mistake}: {}", line.trim()))?;
        }
        Ok(rules)
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let Some(name) = words.next() else { return Ok(()) };
        let prefix = name.strip_suffix('*').unwrap_or(name);
        if !prefix.ends_with('/') || prefix.contains('*') {
            return Err("a prefix must end with / or /*, and have no other *".into());
        }
        let (prefix, star) = (literal::prefix(prefix)?, &name[prefix.len()..]);
        let mut rule = Rule { name: format!("{prefix}{star}"), bytes: None, puts_per_second: None };
        for word in words {
            let (limit, value) = match word.split_once('=') {
                Some(("bytes", size)) => (&mut rule.bytes, bytes(size).ok_or("expected a size such as 500MB or 1GiB")?),
                Some(("puts-per-second", rate)) => {
                    (&mut rule.puts_per_second, rate.parse().map_err(|_| "expected a whole number of puts")?)
                }
                _ => return Err("expected bytes=SIZE or puts-per-second=NUMBER".into()),
            };
            if value == 0 || limit.replace(value).is_some() {
                return Err("a limit must be above 0, and be given once".into());
            }
        }
        if rule.bytes.or(rule.puts_per_second).is_none() {
            return Err("the rule has no limit".into());
        }
        self.longest = self.longest.max(prefix.len());
        let rules = if rule.is_for_children() { &mut self.for_children } else { &mut self.whole };
        rules.insert(prefix.into(), Arc::new(rule)).map_or(Ok(()), |_| Err("the prefix has a rule already".into()))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.whole.values().chain(self.for_children.values())
    }

    /// Calls `visit` once for each limited prefix of `key`. A child's own rule replaces the rule for all children.
    pub(crate) fn visit<'a>(&'a self, key: &'a [u8], mut visit: impl FnMut(&'a [u8], &'a Arc<Rule>)) {
        let mut of_parent = None;
        let mut end = 0;
        for name in key.split_inclusive(|byte| *byte == b'/') {
            let (prefix, cut) = (&key[..end + name.len()], &key[..end + name.len().min(NAME_BYTES_MAX)]);
            match (self.whole.get(prefix), of_parent) {
                (Some(own), _) => visit(prefix, own),
                (None, Some(rule)) => visit(cut, rule),
                (None, None) => {}
            }
            end = prefix.len();
            if end > self.longest {
                return;
            }
            of_parent = self.for_children.get(prefix);
        }
    }

    /// The ranges that have all keys with a limit on bytes. They do not overlap.
    pub(crate) fn counted_ranges(&self) -> Vec<(&[u8], Vec<u8>)> {
        let mut prefixes = Vec::from_iter(self.all().filter(|rule| rule.bytes.is_some()).map(|rule| rule.prefix()));
        prefixes.sort_unstable();
        prefixes.dedup_by(|inner, outer| inner.starts_with(outer));
        prefixes.into_iter().map(|prefix| (prefix, [&prefix[..prefix.len() - 1], &[b'/' + 1]].concat())).collect()
    }

    /// A number that is equal for equal rules, whatever their order and the comments are.
    pub(crate) fn digest(&self) -> u32 {
        let line = |rule: &Arc<Rule>| {
            format!("{} {} {}\n", rule.name, rule.bytes.unwrap_or(0), rule.puts_per_second.unwrap_or(0))
        };
        u32::from_be_bytes(Sha256::digest(String::from_iter(self.all().map(line)))[..4].try_into().expect("four bytes"))
    }
}

fn bytes(size: &str) -> Option<u64> {
    let unit = size.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let factor: u64 = match unit {
        "" | "B" => 1,
        "kB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return None,
    };
    factor.checked_mul(size[..size.len() - unit.len()].parse().ok()?)
}
