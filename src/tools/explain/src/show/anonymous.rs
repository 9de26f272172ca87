//! Log lines without names, addresses, paths and keys, for files that leave the house.
//!
//! No list of patterns finds every name. So a word stays only if it is a number, a duration, or one of etcd's own words.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::cluster_logs::ClusterLogs;
use crate::member::Proof;
use crate::read::{phrases, stamp};

/// The words of etcd's messages that are in no phrase.
const MORE_WORDS: &str = "a against already an and answer are awaiting because been behind broke came can cast changed closed commit \
    connect connection context corrupted could deadline dial disk duration eof error etcdserver exceeded execute expected for \
    from handed has heartbeat high host i ignored in index initialized is it lastindex leader leadership less likely local log \
    logterm lost message msgapp msgappv msgheartbeat msgprevote msgvote no node not nothing o of on or over overloaded peer \
    raft raising read reader refused remote request reset route send sent server slow stream tcp term than the timeout to tocommit too \
    truncated unexpected v2 etcdmain embed rafthttp pkg osutil terminated interrupt membership version vote was within writer";

static WORDS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let words = phrases::vocabulary()
        .chain([MORE_WORDS])
        .flat_map(|text| text.split(|letter: char| !letter.is_ascii_alphanumeric()));
    words.map(str::to_lowercase).collect()
});

impl ClusterLogs {
    /// The line of `proof`. The id of each member is replaced by `alias` of its index, and each word that might be a
    /// user's by `…`.
    pub fn anonymous_line(&self, proof: Proof, alias: &dyn Fn(usize) -> String) -> String {
        let is_own_word = |word: &str| {
            let is_name = self.members.iter().any(|member| member.name == word);
            let is_plain = word.split(['-', '.', '/']).all(|part| WORDS.contains(&part.to_lowercase()));
            let is_amount = word.len() < 16
                && word.matches('.').count() <= 1
                && word.starts_with(|letter: char| letter.is_ascii_digit());
            let has_unit = word.ends_with('s')
                && stamp::duration(word).is_some()
                && word.chars().all(|letter| "0123456789.hmµns".contains(letter));
            !is_name
                && ((is_plain && !word.starts_with('/'))
                    || (is_amount && (has_unit || word.bytes().all(|byte| byte.is_ascii_digit()))))
        };
        let text = &self.event(proof).text;
        // What a message quotes is a request, an address or a path.
        let text = text.split('"').next().unwrap_or_default();
        let mut line = String::new();
        for part in text.split_inclusive([' ', '=', '(', ')', '[', ']', ',', ';']) {
            let word =
                part.trim_end_matches([' ', '=', '(', ')', '[', ']', ',', ';']).trim_end_matches([':', '.', '?']);
            let member = u64::from_str_radix(word, 16).ok().and_then(|id| self.index_of(id));
            match member {
                Some(member) => line += &alias(member),
                None if word == ">" || is_own_word(word) => line += word,
                None if line.ends_with("… ") => drop(line.pop()),
                None => line.push('…'),
            }
            line += &part[word.len()..];
        }
        line.trim_end().to_owned()
    }
}
