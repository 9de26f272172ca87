//! A known phrase in a message, and the ids and numbers around it.

use super::fields::Fields;
use super::stamp;
use crate::event::{Delay, Ending, Fact, Failure, Id, Kind, Micros, Note, Role, SECOND, Start};
use crate::words::harmless;

/// The fields that name the other member.
pub const PEER_FIELDS: [&str; 14] = [
    "remote-peer-id",
    "peer-id",
    "remote-member-id",
    "peer",
    "added-peer-id",
    "removed-remote-peer-id",
    "recovered-remote-peer-id",
    "promoted-member-id",
    "remote-peer-id-from",
    "removed-member-id",
    "updated-remote-peer-id",
    "follower-peer-id",
    "peer-ids",
    "accused",
];

/// A slow read of so many bytes is a large one.
const LARGE_BYTES: u64 = 5_000_000;

/// A message, divided at a phrase.
pub struct Found<'a> {
    pub before: &'a str,
    pub after: &'a str,
    pub fields: &'a Fields<'a>,
}

/// The id at the beginning of `text`.
pub fn id(text: &str) -> Option<Id> {
    let word = text.split(|letter: char| !letter.is_ascii_alphanumeric()).next()?;
    Id::from_str_radix(word, 16).ok()
}

/// The number at the beginning of `text`.
pub fn number(text: &str) -> Option<u64> {
    text.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

/// The text after the first `words`.
pub fn past<'a>(text: &'a str, words: &str) -> Option<&'a str> {
    text.split_once(words).map(|(_, rest)| rest)
}

/// The name or URL at the beginning of `text`.
pub fn word(text: &str) -> Option<String> {
    text.split([' ', '\t', ',', '"', ']', '\\']).find(|word| !word.is_empty()).map(|word| harmless(word, 100))
}

impl Found<'_> {
    /// A fact of Raft, whose lines begin with the member's id and end with its term.
    pub fn raft(&self, kind: Kind) -> Option<Fact> {
        let before = self.before.trim_end();
        let before = before.rfind(" [").filter(|&at| !before[at..].contains(']')).map_or(before, |at| &before[..at]);
        let own = before.rsplit(|letter: char| !letter.is_ascii_alphanumeric()).next().and_then(id)?;
        Some(Fact::new(kind).own(Some(own)).term(past(self.after, "at term ").or(Some(self.after)).and_then(term)))
    }

    pub fn became(&self, role: Role) -> Option<Fact> {
        self.raft(Kind::Became(role))
    }

    /// A fact of Raft whose peer follows the phrase.
    pub fn raft_with_peer(&self, kind: Kind) -> Option<Fact> {
        let term = past(self.after, "at term ").and_then(number);
        let peer = id(self.after).or_else(|| [" from ", " for ", " to "].iter().find_map(|word| self.id_past(word)));
        Some(self.raft(kind)?.peer(peer).term(term))
    }

    /// A response to a request for a vote.
    pub fn ballot(&self, kind: Kind) -> Option<Fact> {
        let held = past(self.before, "vote: ").and_then(id)?;
        Some(self.raft_with_peer(kind)?.value(Some(held.cast_signed())))
    }

    pub fn id_past(&self, words: &str) -> Option<Id> {
        past(self.after, words).and_then(id)
    }

    /// A fact whose peer is in a field, follows the phrase, or stands before it.
    pub fn with_peer(&self, kind: Kind) -> Option<Fact> {
        let is_long = |text: &&str| text.bytes().take_while(u8::is_ascii_hexdigit).count() >= 8;
        let in_text = || {
            let mut after = self.after.split([' ', '[', '(']).take(8);
            after.find(is_long).or_else(|| self.before.trim_end().rsplit(' ').next().filter(is_long))
        };
        Some(Fact::new(kind).peer(self.fields.any(&PEER_FIELDS).or_else(in_text).and_then(id)))
    }

    /// A fact with the duration in the field `name`, or the first one after the phrase.
    pub fn lasting(&self, kind: Kind, name: &str) -> Option<Fact> {
        Some(Fact::new(kind).value(self.duration(name, self.after)))
    }

    /// A measured delay, whose length is in the field `name`.
    pub fn delay(&self, delay: Delay, name: &str) -> Option<Fact> {
        let fact = self.with_peer(Kind::Delay(delay))?.value(self.duration(name, ""));
        Some(Fact { is_ongoing: self.fields.get("ongoing") == Some("true"), ..fact })
    }

    /// A request that took long: because of its size, because it found no leader, or for no reason that the line has.
    pub fn slow_request(&self, took: Option<Micros>) -> Option<Fact> {
        let result = self.fields.get("response").or_else(|| past(self.after, "\" with result \"")).unwrap_or_default();
        let size = self.fields.get("response size").or_else(|| past(result, " size:")).and_then(number);
        let error = self.fields.get("error").or(result.strip_prefix("error:"));
        let has_timed_out = error.is_some_and(|error| took >= Some(SECOND) || error.contains("deadline exceeded"));
        let request = self.fields.get("request").unwrap_or_default();
        match size {
            // etcd 3.7 has no line of its own for this.
            _ if request.contains(" alarm:{action:DEACTIVATE ") && !request.contains("key:") => just(Kind::Disarmed),
            Some(size @ LARGE_BYTES..) => {
                Some(Fact { size: size.min(1 << 40) as i64, ..self.with_prefix(Kind::SlowRequest).value(took) })
            }
            _ if has_timed_out => Some(Fact::new(Kind::TimedOut).value(took)),
            _ => Some(Fact::new(Kind::SlowRequest).value(took)),
        }
    }

    /// A fact with the first directories of the key that the line quotes.
    pub fn with_prefix(&self, kind: Kind) -> Fact {
        let request = self.fields.any(&["request", "request content"]).unwrap_or(self.after);
        let key = past(request, "key:").and_then(|key| key.trim_start_matches(['\\', '"']).split(['\\', '"']).next());
        let Some(key) = key.filter(|key| !key.is_empty()) else { return Fact::new(kind) };
        // Kubernetes has the group of a custom resource before its kind.
        let depth = if key.split('/').nth(2).is_some_and(|group| group.contains('.')) { 4 } else { 3 };
        let end = key.match_indices('/').take(depth).last().map_or(0, |(slash, _)| slash + 1);
        let prefix = if end > 1 { &key[..end] } else { key };
        Fact::new(kind).topic(prefix).notes([Note::Prefix(harmless(prefix, 100))])
    }

    pub fn duration(&self, name: &str, text: &str) -> Option<Micros> {
        let in_text = || text.split([' ', '(', '[']).filter(|word| word.contains('s')).find_map(stamp::duration);
        self.fields.get(name).and_then(stamp::duration).or_else(in_text)
    }

    /// A failed exchange with a peer.
    pub fn failed(&self, kind: fn(Failure) -> Kind, reads_stream: bool) -> Option<Fact> {
        let error = self.fields.any(&["error", "reason"]).unwrap_or(self.after);
        let has = |words: &[&str]| words.iter().any(|word| error.contains(word));
        let failure = if has(&["cluster ID mismatch"]) {
            return self.with_peer(Kind::Mismatch);
        } else if has(&["too many open files"]) {
            return just(Kind::FileLimit);
        } else if has(&["context canceled", "stopped", "was removed", "permanently removed"]) {
            return None;
        // It may be the DNS server that refuses or is silent.
        } else if has(&["no such host", "lookup ", "resolve"]) && !has(&["does not match any"]) {
            Failure::Name
        } else if has(&["connection refused", "Connection refused"]) {
            Failure::Refused
        } else if has(&["x509", "tls: ", "certificate", "HTTP response to HTTPS", "malformed HTTP response"]) {
            Failure::Tls
        } else if has(&["deadline exceeded (Client.Timeout exceeded while awaiting", "timeout awaiting response"]) {
            Failure::Unserved
        } else if has(&[
            "timeout",
            "timed out",
            "deadline",
            "no answer",
            "nothing ",
            "no route",
            "No route",
            "unreachable",
        ]) {
            if reads_stream || error.starts_with("failed to read") { Failure::Silent } else { Failure::NoResponse }
        } else {
            Failure::Closed
        };
        self.with_peer(kind(failure))
    }

    /// The line of a start: `ID in cluster ID`, or fields.
    pub fn started(&self, start: Start) -> Option<Fact> {
        let own = self.fields.get("local-member-id").or(Some(self.after)).and_then(id)?;
        Some(Fact::new(Kind::Started(start)).own(Some(own)).notes(self.cluster()))
    }

    pub fn cluster(&self) -> Option<Note> {
        let text = self.fields.any(&["cluster-id", "local-member-cluster-id", "own-cluster"]);
        let in_text = || [" cluster ", "local=", " want "].iter().find_map(|words| past(self.after, words));
        text.or_else(in_text).and_then(id).map(Note::Cluster)
    }

    /// A line about a member of the cluster and its URL.
    pub fn member(&self, kind: Kind) -> Option<Fact> {
        let fact = self.with_peer(kind)?;
        let urls = self.fields.any(&["added-peer-peer-urls", "recovered-remote-peer-urls", "remote-peer-urls"]);
        let url = past(urls.unwrap_or(self.after), "[").and_then(word).map(|url| Note::Url(fact.peer, url));
        let is_learner = self.fields.get("added-peer-is-learner") == Some("true");
        Some(fact.value(Some(is_learner.into())).notes(url).notes(self.cluster()))
    }

    /// The line with all settings of a start.
    pub fn settings(&self) -> Option<Fact> {
        let get = |name: &str| self.fields.get(name);
        let program = match get("quorate-version") {
            Some(version) => word(version).map(|version| format!("Quorate {version}")),
            None => get("etcd-version").and_then(word).map(|version| format!("etcd {version}")),
        };
        let millis = |name| Some(Note::Setting(name, get(name).and_then(stamp::duration)? as u64 / 1000));
        let plain = |name| Some(Note::Setting(name, get(name).and_then(number)?));
        let switch = |name| Some(Note::Setting(name, u64::from(get(name)? == "true")));
        let notes = [
            get("name").and_then(word).map(Note::Name),
            program.map(Note::Program),
            get("data-dir").and_then(word).map(Note::Directory),
            millis("heartbeat-interval"),
            millis("election-timeout"),
            plain("snapshot-count"),
            (get("force-new-cluster") == Some("true")).then_some(Note::Setting("force-new-cluster", 1)),
            plain("quota-backend-bytes"),
            plain("max-request-bytes"),
            switch("pre-vote"),
            switch("fast-failover"),
        ];
        let initial = initial(get("initial-cluster").unwrap_or_default());
        Some(Fact::new(Kind::Boot).notes(notes.into_iter().flatten()).notes(initial))
    }

    pub fn setting(&self, name: &'static str) -> Option<Fact> {
        about([Note::Setting(name, number(self.after)?)])
    }
}

/// A number that is a whole word. An id that begins with digits is not a term.
fn term(text: &str) -> Option<u64> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric()).next()?.parse().ok()
}

pub fn initial(list: &str) -> impl Iterator<Item = Note> {
    list.split(',').filter_map(|pair| pair.split_once('=')).filter_map(|(a, b)| Some(Note::Initial(word(a)?, word(b)?)))
}

pub fn about(notes: impl IntoIterator<Item = Note>) -> Option<Fact> {
    Some(Fact::new(Kind::About).notes(notes))
}

pub fn just(kind: Kind) -> Option<Fact> {
    Some(Fact::new(kind))
}

pub fn ended(ending: Ending) -> Option<Fact> {
    just(Kind::Ended(ending))
}
