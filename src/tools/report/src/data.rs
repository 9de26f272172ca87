//! What a page shows. Every text is shown as it is, and is never read as markup.

use serde::Serialize;

/// A time in microseconds. [`Clock`] says since when.
pub type Micros = i64;

/// One page: words at the top, a timeline, and sections below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// What the page is about, in a few words: `Seed 7`, `Logs of 3 members`.
    pub title: String,
    /// The colour of the headline.
    pub verdict: Verdict,
    /// What went wrong, or that nothing did, in one sentence.
    pub headline: String,
    /// A few more sentences, below the headline. Line breaks are kept.
    pub summary: String,
    /// The timeline. It is left out if it has no lanes.
    pub timeline: Timeline,
    /// Further texts and tables.
    pub sections: Vec<Section>,
}

/// How the matter of a page ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing went wrong.
    Good,
    /// Something went wrong.
    Bad,
    /// The evidence does not decide it.
    #[default]
    Open,
}

/// A heading with its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The heading.
    pub heading: String,
    /// The content.
    pub body: Body,
}

/// The content of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Sentences. Line breaks are kept.
    Words(String),
    /// Log lines, a command or a scenario, in a fixed width.
    Code(String),
    /// Rows of cells. The first row has the names of the columns.
    Table(Vec<Vec<String>>),
    /// Links to other pages in the same directory: the name of a file, and the text of its link.
    Links(Vec<(String, String)>),
}

/// Lanes over one axis of time. Nothing in it needs to be sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Timeline {
    /// How times are written.
    pub clock: Clock,
    /// The moment that went wrong. The page opens there. Without it the page opens with the whole time.
    pub moment: Option<Moment>,
    /// The lanes, from top to bottom.
    pub lanes: Vec<Lane>,
}

/// The origin of the times of a timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Clock {
    /// The start of a run. Times are written as seconds.
    #[default]
    Run,
    /// 1970 in UTC. Times are written as times of day in UTC.
    Utc,
}

/// The time in which something went wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Moment {
    /// Its beginning.
    pub from: Micros,
    /// Its end, which may be its beginning.
    pub to: Micros,
    /// A few words for its flag on the timeline.
    pub text: String,
}

/// What one member did, or the clients, or the network. Empty parts take no room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Lane {
    /// The name, at the left.
    pub name: String,
    /// Smaller text below the name, such as a member's id.
    pub detail: String,
    /// Roles and terms. They must not overlap. A gap means that the role is not known.
    pub bands: Vec<Band>,
    /// Faults and other troubles that last. They may overlap.
    pub spans: Vec<Span>,
    /// Log lines, actions and calls.
    pub events: Vec<Event>,
    /// The commit index from each time on.
    pub commit: Vec<(Micros, u64)>,
    /// The applied index from each time on.
    pub applied: Vec<(Micros, u64)>,
}

/// A time in which a member had one role in one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Band {
    /// Its beginning.
    pub from: Micros,
    /// Its end.
    pub to: Micros,
    /// The role.
    pub role: Role,
    /// The term, if it is known.
    pub term: Option<u64>,
}

/// What a member is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It leads.
    Leader,
    /// It follows a leader.
    Follower,
    /// It follows a leader and has no vote.
    Learner,
    /// It knows no leader: it waits for one, or campaigns.
    Candidate,
    /// Its process runs, and does not take part in Raft yet.
    Starting,
    /// Its process does not run.
    Down,
}

/// A fault or a trouble that lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    /// Its beginning.
    pub from: Micros,
    /// Its end.
    pub to: Micros,
    /// A few words: `slow disk`, `cannot reach m2`.
    pub text: String,
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// When it happened, or when a call began.
    pub from: Micros,
    /// When a call ended. For other events it equals `from`.
    pub to: Micros,
    /// Its kind, which gives it its shape and colour.
    pub kind: Kind,
    /// The log line, or a sentence.
    pub text: String,
}

impl Event {
    /// An event that takes no time.
    pub fn at(time: Micros, kind: Kind, text: impl Into<String>) -> Self {
        Self { from: time, to: time, kind, text: text.into() }
    }
}

/// The kinds of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// An ordinary log line.
    Info,
    /// A warning or an error in a log.
    Warning,
    /// Something that was done to a member or its machine: a kill, a start, a cut.
    Action,
    /// A line or a call that proves what the headline says.
    Proof,
    /// A call that was served.
    Answered,
    /// A call that was refused.
    Refused,
    /// A call whose outcome the client did not learn.
    Unknown,
}
