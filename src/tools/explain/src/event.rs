//! What a log line says, in a form that does not depend on the release that wrote it.

/// A time in microseconds since 1970, or a duration in microseconds.
pub type Micros = i64;

/// One second.
pub const SECOND: Micros = 1_000_000;

/// The time that two intervals share.
pub fn shared(one: (Micros, Micros), other: (Micros, Micros)) -> Micros {
    (one.1.min(other.1) - one.0.max(other.0)).max(0)
}

/// The union of `times`, in order. It bridges gaps of up to `gap`.
pub fn joined(mut times: Vec<(Micros, Micros)>, gap: Micros) -> Vec<(Micros, Micros)> {
    times.sort_unstable();
    times.dedup_by(|next, earlier| {
        let is_same = next.0 <= earlier.1 + gap;
        earlier.1 = if is_same { earlier.1.max(next.1) } else { earlier.1 };
        is_same
    });
    times
}

/// Groups `items`, which are in the order of their beginning, where their `times` follow each other within `gap`.
pub fn runs<T>(items: &[T], gap: Micros, times: impl Fn(&T) -> (Micros, Micros)) -> impl Iterator<Item = &[T]> {
    let mut until = Micros::MIN;
    items.chunk_by(move |before, next| {
        until = until.max(times(before).1);
        times(next).0 <= until + gap
    })
}

/// How much the logs say about the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calendar {
    /// Dates with years.
    Full,
    /// Dates without a year, as syslog writes them.
    NoYear,
    /// Nothing. The lines are only in order.
    NoTimes,
}

/// The id of a member or of a cluster. 0 stands for none, as in Raft.
pub type Id = u64;

/// The kinds of lines. The comments say what [`Fact::peer`] and [`Fact::value`] mean for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Any other line of a member. It shows that the process ran.
    #[default]
    Alive,
    /// A warning or an error that no phrase explains.
    Warning,
    /// A line with settings or names, which are in its notes.
    About,
    /// Lines were left out here: to save memory, or by whoever made the excerpt.
    Hole,
    /// A process begins.
    Boot,
    /// The member has opened its data, or has created it.
    Started(Start),
    /// The process was asked to stop.
    Stopping,
    /// The process ends by an error.
    Ended(Ending),
    /// The member takes a role.
    Became(Role),
    /// It starts an election.
    Campaign,
    /// It learns that the peer leads. The value is the id of the leader before, if the line has it.
    Leader,
    /// A Quorate has won an election, and tells as the value how long the cluster was without service.
    Won,
    /// It no longer knows the peer as its leader.
    LostLeader,
    /// It has no leader, and drops a request.
    NoLeader,
    /// As the leader, it has not heard from a majority.
    QuorumLost,
    /// It gives its vote to the peer. The value is the id that had its vote before.
    Voted,
    /// It refuses or ignores the peer's request for a vote, or responds to a pre-vote. The value is the id it voted for.
    Asked,
    /// It counts the peer's vote.
    VoteCounted,
    /// It has received some other message from the peer.
    Heard,
    /// Leadership is transferred on purpose.
    Transfer,
    /// A connection to the peer works.
    Reachable,
    /// A stream of Raft's messages to or from the peer has failed.
    Unreachable(Failure),
    /// A probe of the peer has failed. This is logged up to some seconds later.
    ProbeFailed(Failure),
    /// A write of the log took as long as the value.
    SlowSync,
    /// A Quorate has measured a delay as long as the value.
    Delay(Delay),
    /// A heartbeat was late by the value.
    LateHeartbeat,
    /// A request took as long as the value.
    SlowRequest,
    /// A name does not resolve, and the line is about no peer.
    Unresolved,
    /// The process has too many open files, or nearly.
    FileLimit,
    /// The member cannot lock its data, or waits long for them to open.
    Locked,
    /// A request has timed out, after the value if the line has it.
    TimedOut,
    /// This member's clock is ahead of the peer's by the value.
    ClockAhead,
    /// The member has measured a step of its own clock, forward by `value`.
    ClockStepped,
    /// The peer is in another cluster.
    Mismatch,
    /// A connection was refused for its certificate.
    TlsRefused,
    /// A request was refused for its token, its password or its permissions.
    AuthRefused,
    /// The database has reached its quota.
    OverQuota,
    /// The disk is full, or nearly.
    DiskFull,
    /// The NOSPACE alarm is raised, or refuses a write.
    NoSpace,
    /// The data of the peer, or of some member, differ from the others'.
    Diverged,
    /// An alarm is taken back.
    Disarmed,
    /// The peer is added. The value is 1 for a learner.
    Added,
    /// The peer becomes a voter.
    Promoted,
    /// The peer is removed.
    Removed,
    /// The peer was removed, and still calls.
    RemovedCalls,
    /// The member receives a snapshot.
    SnapshotReceived,
    /// An operator's act that is neither a start, a stop nor a change of the voters. The value is how long it took.
    Act(Act),
    /// A Quorate heals itself. The value is 1 if the line says that its log has gone back.
    Healing(Step),
}

/// What a member has waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Delay {
    /// The processor.
    Pause,
    Wal,
    /// The next entry to be applied.
    Writes,
    /// Anything from the peer.
    Silence,
    /// The peer's response to a probe.
    RoundTrip,
}

/// What an operator, or a job of theirs, has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    Defragmenting,
    Defragmented,
    Compacted,
    /// A client fetches a snapshot.
    Backup,
    /// The peer gets another peer URL.
    PeerUrl,
    AuthEnabled,
    AuthDisabled,
    /// A password is changed, or a user, a role or a permission is taken away.
    AuthChanged,
}

/// How far a member has come with healing itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// It has found damage in its database, and runs on.
    Damaged,
    /// Its process starts itself again.
    Again,
    Repairing,
    Repaired,
    /// It has removed damaged segments of its log.
    LogShed,
    /// It asks to be replaced by a new member.
    Replacing,
    /// The writer has removed the peer, which has asked for that.
    Evicted,
    /// It has a new id, as a learner.
    Joined,
    Voter,
    /// No majority helps it so far.
    Waiting,
    GaveUp,
}

/// With which data a member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Start {
    Empty,
    Again,
    Forced,
}

/// Why a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    /// It has no data, and the cluster knows that it had some.
    Bootstrapped,
    /// Its log lacks entries that it had acknowledged. The value is its last index.
    LogTooShort,
    /// Its files cannot be read.
    Damaged,
    /// Its disk is full.
    DiskFull,
    /// Its disk fails.
    DiskError,
    /// It was removed from the cluster.
    Removed,
    /// Its flags do not fit the machine or the cluster.
    Configuration,
    /// It has run out of memory.
    OutOfMemory,
    /// The system reports that it has ended, by a signal or with a status.
    Killed,
    /// Some other error.
    Other,
}

/// A member's role in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// How an exchange with a peer has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    /// No process listens there.
    Refused,
    /// The connection was closed or reset, or the line does not say.
    Closed,
    /// Nothing more has arrived on a stream.
    Silent,
    /// A new connection or a request got no response.
    NoResponse,
    /// A request was sent on a connection, and no response came. A peer that hangs looks the same as a dead link.
    Unserved,
    /// The peer's name cannot be resolved.
    Name,
    Tls,
}

/// Names and settings in a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    Name(String),
    Program(String),
    Cluster(Id),
    /// A member of the same cluster.
    Peer(Id),
    /// A member and its peer URL.
    Url(Id, String),
    /// A name and a peer URL of `--initial-cluster`.
    Initial(String, String),
    /// The data directory of a start.
    Directory(String),
    /// The beginning of the keys of a request.
    Prefix(String),
    /// The function in which a process has panicked.
    Frame(String),
    /// A flag and its value.
    Setting(&'static str, u64),
}

/// What one line says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fact {
    pub kind: Kind,
    /// The member that wrote the line, if the line says so.
    pub own: Id,
    pub peer: Id,
    /// The writer's term, or 0.
    pub term: u64,
    pub value: i64,
    /// The bytes that a slow read has returned if they are many, or else 0.
    pub size: i64,
    /// True if the level of the line says that the process ends.
    pub is_fatal: bool,
    /// True if a delay has not ended yet.
    pub is_ongoing: bool,
    /// Lines of one kind form a series only if this is equal. It stands for a prefix, or for the words of a warning.
    pub topic: u16,
    pub notes: Vec<Note>,
}

/// A line, or a quick series of lines that say the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub fact: Fact,
    pub at: Micros,
    /// The time of the last line of the series.
    pub until: Micros,
    pub count: u32,
    /// The file, as an index into the list of files.
    pub file: u32,
    /// Tells the lines of one file and one prefix from all others.
    pub stream: u32,
    /// The number of the first line of the series.
    pub first_line: u64,
    /// The number of the line. In a series it is the line with the largest value.
    pub line: u64,
    /// The message with its important fields, without control characters.
    pub text: Box<str>,
}

impl Kind {
    /// True if a member can write thousands of such lines, and one more says little.
    pub fn is_noise(self) -> bool {
        use Kind::*;
        matches!(
            self,
            Alive
                | Warning
                | Unresolved
                | FileLimit
                | Locked
                | NoLeader
                | Unreachable(_)
                | ProbeFailed(_)
                | Delay(_)
                | LateHeartbeat
                | SlowRequest
                | TimedOut
                | ClockAhead
                | Mismatch
                | TlsRefused
                | AuthRefused
                | OverQuota
                | DiskFull
                | NoSpace
                | RemovedCalls
        )
    }

    /// True if the line is about a slow write of the WAL.
    pub fn is_sync(self) -> bool {
        matches!(self, Self::SlowSync | Self::Delay(Delay::Wal))
    }

    /// True if the line complains.
    pub fn is_warning(self) -> bool {
        (self.is_noise() && self != Self::Alive) || matches!(self, Self::SlowSync | Self::Diverged | Self::Ended(_))
    }

    /// True if a process may write such a line before the one that shows its start.
    pub fn is_plain(self) -> bool {
        matches!(self, Self::Alive | Self::About | Self::Warning)
    }

    /// True if the line proves that a message of its peer has arrived.
    pub fn is_from_peer(self) -> bool {
        matches!(self, Self::Voted | Self::Asked | Self::VoteCounted | Self::Heard | Self::Leader)
    }

    /// How an exchange with the peer has failed, if the line is about that.
    pub fn failure(self) -> Option<Failure> {
        match self {
            Self::Unreachable(failure) | Self::ProbeFailed(failure) => Some(failure),
            _ => None,
        }
    }

    /// True if the line is among the first ones of a process.
    pub fn is_start(self) -> bool {
        matches!(self, Self::Boot | Self::Started(_))
    }
}

impl Fact {
    /// The writer's cluster, if the line has it.
    pub fn cluster(&self) -> Option<Id> {
        self.notes.iter().find_map(|note| if let Note::Cluster(id @ 1..) = note { Some(*id) } else { None })
    }

    pub fn new(kind: Kind) -> Self {
        Self { kind, ..Self::default() }
    }

    /// True if the line shows that the process has `--force-new-cluster`.
    pub fn is_forced(&self) -> bool {
        self.kind == Kind::Started(Start::Forced) || self.notes.contains(&Note::Setting("force-new-cluster", 1))
    }

    /// True if a request or a heartbeat has waited for the value, and that is a second or more.
    pub fn is_long_wait(&self) -> bool {
        matches!(self.kind, Kind::SlowRequest | Kind::TimedOut | Kind::LateHeartbeat) && self.value >= SECOND
    }

    pub fn own(self, own: Option<Id>) -> Self {
        Self { own: own.unwrap_or(0), ..self }
    }

    pub fn peer(self, peer: Option<Id>) -> Self {
        Self { peer: peer.unwrap_or(0), ..self }
    }

    pub fn term(self, term: Option<u64>) -> Self {
        Self { term: term.unwrap_or(0), ..self }
    }

    pub fn value(self, value: Option<i64>) -> Self {
        Self { value: value.unwrap_or(0), ..self }
    }

    /// There are few topics, so that a log of ever new warnings can still be thinned out.
    pub fn topic(self, words: &str) -> Self {
        let hash = words.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        Self { topic: (hash % 4093) as u16, ..self }
    }

    /// The beginning of the keys of its request.
    pub fn prefix(&self) -> Option<&str> {
        self.notes.iter().find_map(|note| if let Note::Prefix(prefix) = note { Some(prefix.as_str()) } else { None })
    }

    pub fn notes(mut self, notes: impl IntoIterator<Item = Note>) -> Self {
        self.notes.extend(notes.into_iter().take(32));
        self
    }
}

impl Event {
    /// Moves the event in time.
    pub fn shift(&mut self, by: Micros) {
        self.at += by;
        self.until += by;
    }
}
