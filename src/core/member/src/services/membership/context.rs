//! The context of a configuration change: a member in JSON, as etcd's encoder writes it.
//!
//! These bytes are in the log of every member, and members of etcd read them. So they are the same as etcd's: the order
//! of the fields, the fields that are left out, `null` for Go's nil list, and Go's escapes. Only `--auto-join` and standbys
//! add fields.
//!
//! Source: etcd `server/etcdserver/api/membership`.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;
use serde::Serialize;

/// A member, with the fields that the change is about.
#[derive(Debug, Serialize)]
pub struct ConfChangeContext<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<&'a [String]>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    /// True if the change promotes a learner. Otherwise the field is left out.
    #[serde(rename = "isPromote", skip_serializing_if = "std::ops::Not::not")]
    is_promote: bool,
    /// See [`expected_voters`]. This field is not etcd's, and members ignore it when they apply the change.
    #[serde(rename = "ifVoters", skip_serializing_if = "Option::is_none")]
    pub if_voters: Option<RangeInclusive<usize>>,
    /// The number of learners that do not count towards `--max-learners`; see `standbys`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standbys: Option<usize>,
}

/// The number of voters that the leader must have to take the change with this `context`, if it names one.
pub fn expected_voters(context: &[u8]) -> Option<RangeInclusive<usize>> {
    let mut fields: serde_json::Value = serde_json::from_slice(context).ok()?;
    serde_json::from_value(fields.get_mut("ifVoters")?.take()).ok()
}

impl<'a> ConfChangeContext<'a> {
    fn naming(id: MemberId) -> Self {
        Self {
            id: id.0,
            peer_urls: None,
            is_learner: false,
            name: "",
            is_promote: false,
            if_voters: None,
            standbys: None,
        }
    }

    /// The context of a change that adds `member`.
    pub fn of(member: &'a StoredMember) -> Self {
        Self {
            peer_urls: Some(&member.peer_urls),
            is_learner: member.is_learner,
            name: &member.name,
            ..Self::naming(member.id)
        }
    }

    /// The context of a change that gives a member other peer URLs. An empty list is written as `null`, because Go has
    /// a nil list if a client's request has no URL.
    pub fn update(id: MemberId, peer_urls: &'a [String]) -> Self {
        Self { peer_urls: (!peer_urls.is_empty()).then_some(peer_urls), ..Self::naming(id) }
    }

    /// The context of a change that makes a voter of a learner.
    pub fn promotion(id: MemberId) -> Self {
        Self { is_promote: true, ..Self::naming(id) }
    }

    /// Encodes the context.
    pub fn encode(&self) -> Bytes {
        let json = serde_json::to_string(self).expect("text and numbers can be encoded");
        // Go escapes these characters in strings. Outside of strings they do not occur.
        let mut escaped = String::with_capacity(json.len());
        for character in json.chars() {
            match character {
                '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
                }
                plain => escaped.push(plain),
            }
        }
        escaped.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(context: &ConfChangeContext<'_>) -> String {
        String::from_utf8(context.encode().to_vec()).unwrap()
    }

    #[test]
    fn the_bytes_are_those_that_etcd_writes() {
        let id = MemberId(13_969_042_179_719_793_776);
        let urls = ["http://127.0.0.1:31103".to_owned()];
        let mut member = StoredMember {
            id,
            peer_urls: urls.to_vec(),
            is_learner: false,
            name: String::new(),
            client_urls: Vec::new(),
        };
        assert_eq!(
            text(&ConfChangeContext::of(&member)),
            r#"{"id":13969042179719793776,"peerURLs":["http://127.0.0.1:31103"]}"#
        );
        member.is_learner = true;
        assert_eq!(
            text(&ConfChangeContext::of(&member)),
            r#"{"id":13969042179719793776,"peerURLs":["http://127.0.0.1:31103"],"isLearner":true}"#
        );
        let promotion = ConfChangeContext::promotion(id);
        assert_eq!(text(&promotion), r#"{"id":13969042179719793776,"peerURLs":null,"isPromote":true}"#);
        let update = ConfChangeContext::update(id, &urls);
        assert_eq!(text(&update), r#"{"id":13969042179719793776,"peerURLs":["http://127.0.0.1:31103"]}"#);
        assert_eq!(text(&ConfChangeContext::update(MemberId(1), &[])), r#"{"id":1,"peerURLs":null}"#);
    }

    #[test]
    fn only_a_change_that_names_its_voters_expects_any() {
        let mut context = ConfChangeContext::naming(MemberId(1));
        assert_eq!((expected_voters(&context.encode()), expected_voters(b"")), (None, None));
        context.if_voters = Some(0..=2);
        assert_eq!(text(&context), r#"{"id":1,"peerURLs":null,"ifVoters":{"start":0,"end":2}}"#);
        assert_eq!(expected_voters(&context.encode()), Some(0..=2));
    }

    #[test]
    fn characters_that_html_treats_specially_are_escaped_as_in_go() {
        let urls = ["http://a:1?x=<1>&y=\u{2028}\"".to_owned()];
        let update = ConfChangeContext::update(MemberId(1), &urls);
        assert_eq!(text(&update), r#"{"id":1,"peerURLs":["http://a:1?x=\u003c1\u003e\u0026y=\u2028\""]}"#);
    }
}
