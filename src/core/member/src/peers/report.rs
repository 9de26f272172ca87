//! The channel through which members learn of each other's state: a [`Question`] goes out, and a [`MemberReport`] comes back.
//!
//! Both are headers of `GET /version`, which every member serves (`reporter`). etcd tells only its release, and a member
//! that waits to join or repairs itself says that it has no room.
//! A fact that a peer does not tell has the default of its field.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use quorate_raft::transport::READS_V2;
use quorate_runtime::Rt;
use quorate_types::{ClusterId, MemberId, Revision};
use serde::{Deserialize, Serialize};

use super::peer_http;
use crate::config::version::VersionResponse;
use crate::status::health::Fitness;

/// Has the question, and the [`Reply`].
const ROOM: HeaderName = HeaderName::from_static("x-quorate-room");
const LAG: HeaderName = HeaderName::from_static("x-quorate-lag-ms");
/// The fields of an [`Age`], separated by spaces.
pub const AGE: HeaderName = HeaderName::from_static("x-quorate-age-ms");
/// An [`Office`] in JSON.
const OFFICE: HeaderName = HeaderName::from_static("x-quorate-office");
/// A [`RecoveryReport`] in JSON.
const RECOVERY: HeaderName = HeaderName::from_static("x-quorate-recovery");
const V2: HeaderName = HeaderName::from_static(READS_V2);

const PRIORITY_OF: &str = "priority of ";
const KEEP_ALARM: &str = "keep alarm";

/// What one member asks another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Which release does it run, and what can it read? Besides, the report has only what needs no work: its [`RecoveryReport`].
    Release,
    /// How is it? If voters are named: does it also find a majority without them?
    State { without: Vec<MemberId> },
    /// Would it raise its NOSPACE alarm again?
    KeepsAlarm,
    /// How is it? Also tells the leader the priority of the member that asks.
    PriorityOf(MemberId, i32),
}

impl Question {
    /// The question that names no voter.
    pub const STATE: Self = Self::State { without: Vec::new() };

    fn headers(&self) -> HeaderMap {
        let (name, text) = match self {
            Self::Release => (V2, "?".to_owned()),
            Self::State { without } if without.is_empty() => (ROOM, "?".to_owned()),
            Self::State { without } => (ROOM, Vec::from_iter(without.iter().map(|id| id.0.to_string())).join(",")),
            Self::KeepsAlarm => (ROOM, KEEP_ALARM.to_owned()),
            Self::PriorityOf(id, priority) => (ROOM, format!("{PRIORITY_OF}{} {priority}", id.0)),
        };
        HeaderMap::from_iter([(name, HeaderValue::try_from(text).expect("it has only letters, digits and signs"))])
    }

    /// `None` if the request is no question. A question of a later release counts as [`Question::STATE`].
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let Some(text) = headers.get(ROOM) else { return headers.contains_key(V2).then_some(Self::Release) };
        let (text, id) = (text.to_str().unwrap_or_default(), |id: &str| id.parse().ok().map(MemberId));
        let told = text.strip_prefix(PRIORITY_OF).and_then(|rest| rest.split_once(' '));
        Some(match told.and_then(|(of, priority)| id(of).zip(priority.parse().ok())) {
            Some((id, priority)) => Self::PriorityOf(id, priority),
            None if text == KEEP_ALARM => Self::KeepsAlarm,
            None => Self::State { without: text.split(',').map(id).collect::<Option<_>>().unwrap_or_default() },
        })
    }
}

/// What a member says about its room, or in reply to a question that goes further.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reply {
    /// It has room and a leader. etcd counts as such a member: it stops, or raises the alarm, if it has no room.
    #[default]
    Enough,
    EnoughWithoutLeader,
    /// The asking member must not count on it.
    NoRoom,
    /// The other voters can go on without those that the question has named.
    Majority,
    KeepsAlarm,
}

impl Reply {
    const ALL: [Self; 5] = [Self::Enough, Self::EnoughWithoutLeader, Self::NoRoom, Self::Majority, Self::KeepsAlarm];

    fn word(self) -> &'static str {
        match self {
            Self::Enough => "enough",
            Self::EnoughWithoutLeader => "enough, no leader",
            Self::NoRoom => "short",
            Self::Majority => "majority without you",
            Self::KeepsAlarm => KEEP_ALARM,
        }
    }
}

/// What a member tells of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// The release of etcd that it is, or claims to be.
    pub release: Option<String>,
    /// True if it can apply entries about v2 keys.
    pub reads_v2: bool,
    pub reply: Reply,
    pub fitness: Option<Fitness>,
    pub age: Option<Age>,
    /// `None` from etcd, which knows neither priorities nor standbys.
    pub office: Option<Office>,
    pub recovery: Option<RecoveryReport>,
}

/// What a member knows about a recovery of its cluster (`raise`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryReport {
    /// It may yet raise the revision.
    pub is_open: bool,
    /// It has started on a copy of its files, and has not served yet.
    pub is_copy: bool,
    /// The highest revision that it has or has evidence of.
    pub highest: i64,
    /// For how long it goes on guarding watches.
    pub guard_secs: u64,
}

/// What a member is meant to be, and what a successor must know if it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Office {
    pub id: u64,
    pub priority: i32,
    pub is_standby: bool,
    /// The last change of leader is too recent for another one that can wait.
    pub is_pausing: bool,
    /// The voters to which it is connected.
    pub reaches: Vec<u64>,
}

/// What a watcher would find at a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age {
    pub cluster: ClusterId,
    /// How long ago its watchers last had all commits.
    pub age: Duration,
    pub compacted: Revision,
}

impl MemberReport {
    fn of(headers: &HeaderMap, body: &[u8]) -> Self {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let time = |ms: &str| ms.parse::<u32>().ok().map(|ms| Duration::from_millis(ms.into()));
        let age = |text: &str| {
            let mut words = text.split(' ');
            let cluster = ClusterId(u64::from_str_radix(words.next()?, 16).ok()?);
            Some(Age { cluster, age: time(words.next()?)?, compacted: Revision(words.next()?.parse().ok()?) })
        };
        Self {
            release: serde_json::from_slice(body).ok().map(|told: VersionResponse| told.release),
            reads_v2: headers.contains_key(V2),
            reply: Reply::ALL.into_iter().find(|reply| text(ROOM) == Some(reply.word())).unwrap_or_default(),
            fitness: text(LAG).map(|ms| time(ms).map_or(Fitness::Unfit, Fitness::Lags)),
            age: text(AGE).and_then(age),
            office: text(OFFICE).and_then(|json| serde_json::from_str(json).ok()),
            recovery: text(RECOVERY).and_then(|json| serde_json::from_str(json).ok()),
        }
    }

    /// The release is in the body of the page.
    pub fn headers(&self) -> HeaderMap {
        let ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let lag = |fitness| if let Fitness::Lags(lag) = fitness { ms(lag).to_string() } else { "unfit".to_owned() };
        let all = [
            (V2, self.reads_v2.then(|| "true".to_owned())),
            (ROOM, Some(self.reply.word().to_owned())),
            (LAG, self.fitness.map(lag)),
            (OFFICE, self.office.as_ref().and_then(|office| serde_json::to_string(office).ok())),
            (RECOVERY, self.recovery.and_then(|recovery| serde_json::to_string(&recovery).ok())),
            (AGE, self.age.map(|told| format!("{} {} {}", told.cluster, ms(told.age), told.compacted))),
        ];
        all.into_iter().filter_map(|(name, text)| Some((name, HeaderValue::try_from(text?).ok()?))).collect()
    }
}

/// Asks the member at `url`, which has `limit` to respond. The error says why there is no report.
pub async fn ask_at(rt: &Rt, url: &str, question: &Question, limit: Duration) -> Result<MemberReport, String> {
    match peer_http::call(rt, url, Method::GET, "/version", question.headers(), Bytes::new(), limit).await {
        Ok((StatusCode::OK, headers, body)) => Ok(MemberReport::of(&headers, &body)),
        Ok((status, ..)) => Err(format!("it responds with status {status}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Asks at one of a member's `urls` after the other, and returns the first report.
pub async fn ask(rt: &Rt, urls: &[String], question: &Question, limit: Duration) -> Option<MemberReport> {
    for url in urls {
        if let Ok(report) = ask_at(rt, url, question, limit).await {
            return Some(report);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        all.iter().map(|(name, text)| (HeaderName::from_static(name), HeaderValue::from_static(text))).collect()
    }

    #[test]
    fn questions_have_the_headers_that_the_preceding_release_reads() {
        for (question, header) in [
            (Question::Release, ("x-quorate-reads-v2", "?")),
            (Question::STATE, ("x-quorate-room", "?")),
            (Question::State { without: vec![MemberId(7), MemberId(26)] }, ("x-quorate-room", "7,26")),
            (Question::KeepsAlarm, ("x-quorate-room", "keep alarm")),
            (Question::PriorityOf(MemberId(26), -1), ("x-quorate-room", "priority of 26 -1")),
        ] {
            assert_eq!(question.headers(), headers(&[header]));
            assert_eq!(Question::of(&headers(&[header])), Some(question));
        }
        assert_eq!(Question::of(&headers(&[("x-quorate-room", "7,later")])), Some(Question::STATE));
        assert_eq!(Question::of(&HeaderMap::new()), None);
    }

    #[test]
    fn etcd_tells_only_its_release() {
        let body = br#"{"etcdserver":"3.7.3","etcdcluster":"3.7.0"}"#;
        let of_etcd = MemberReport { release: Some("3.7.3".to_owned()), ..MemberReport::default() };
        assert_eq!(MemberReport::of(&HeaderMap::new(), body), of_etcd);
    }

    #[test]
    fn a_report_is_read_as_it_was_written() {
        let time = Duration::from_millis(200);
        for (reply, fitness) in Reply::ALL.into_iter().zip([Fitness::Unfit, Fitness::Lags(time)].into_iter().cycle()) {
            let (fitness, age) =
                (Some(fitness), Some(Age { cluster: ClusterId(0xabc), age: time, compacted: Revision(7) }));
            let office = Some(Office { id: 7, priority: -1, is_standby: true, is_pausing: true, reaches: vec![2, 3] });
            let recovery = Some(RecoveryReport { is_open: true, is_copy: true, highest: 9, guard_secs: 60 });
            let report = MemberReport { release: None, reads_v2: true, reply, fitness, age, office, recovery };
            assert_eq!(MemberReport::of(&report.headers(), b""), report);
        }
    }
}
