//! A timeline: what is done to the world and its members, and when.
//!
//! A [`scenario`](crate::scenario) file is read into these types and played from them. Faults write down what they do
//! in a [`DeedLog`], so a failing run can be saved as a scenario that does the same again.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::lock;
use quorate_sim_world::net::MachineId;

use crate::actions::Action;
use crate::cluster::settings::Setting;

/// Everything that was done to the world and its members in a run, with its time. Clones share it.
#[derive(Clone, Default)]
pub struct DeedLog(Arc<Mutex<Vec<(SimTime, Deed)>>>);

impl DeedLog {
    /// Adds `deed` with the current simulated time.
    pub fn note(&self, deed: Deed) {
        lock(&self.0).push((clock::now(), deed));
    }

    /// All deeds so far, in order.
    pub fn all(&self) -> Vec<(SimTime, Deed)> {
        lock(&self.0).clone()
    }
}

/// A line of a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineLine {
    /// The line's number in the file, from 1.
    pub number: usize,
    /// When the line happens.
    pub when: When,
    /// The line happens only in half of the cases, as the seed decides.
    pub maybe: bool,
    /// A feature that the line needs. If the product lacks it, the line is skipped.
    pub needs: Option<String>,
    /// What happens.
    pub deed: Deed,
}

/// When a line happens: at a fixed time, or at a random time between the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// A time since the beginning. If the previous line ends after that time, this line follows it at once.
    At(Duration, Duration),
    /// A time since the end of the line before.
    After(Duration, Duration),
}

/// Names one machine or several. Each is looked up when the line is played.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineSelector {
    /// This machine.
    Machine(MachineId),
    /// The leader. The line waits a while for one.
    Leader,
    /// A random running member that does not lead.
    Follower,
    /// A random member.
    AnyMember,
    /// Every member.
    All,
    /// Every member except these.
    AllBut(Box<MachineSelector>),
    /// The machines to which a `let` line gave this name.
    Named(String),
    /// All of these.
    Several(Vec<MachineSelector>),
}

/// What a line does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Deed {
    /// Nothing. Only the time of the line counts.
    Wait,
    /// A part of the incident that cannot be played yet, in words. The line says which feature it needs.
    Later(String),
    /// Plays the lines this many times.
    Repeat(u64, Vec<TimelineLine>),
    /// Plays one of the lists of lines, chosen at random.
    OneOf(Vec<Vec<TimelineLine>>),
    /// Gives machines a name.
    LetWho(String, MachineSelector),
    /// Gives a name to the current value of a quantity of a member, such as its term.
    LetNumber(String, Quantity, MachineSelector),
    /// Does something to the world.
    Act(Action<MachineSelector>),
    /// Cuts the links between two groups of machines.
    Partition {
        /// The first group.
        who: MachineSelector,
        /// The second group.
        from: MachineSelector,
        /// True if only the links from the first group to the second are cut.
        one_way: bool,
    },
    /// Cuts all links to the other members.
    Isolate(MachineSelector),
    /// Cuts the power inside a disk call, which is chosen at random among the next so many calls.
    CrashInCall(MachineSelector, u64),
    /// Asks the member to stop (SIGTERM), and waits until it has.
    Stop(MachineSelector),
    /// Destroys machine and disk for good. The machine is spare afterwards.
    Lose(MachineSelector),
    /// Kills the process and replaces the disk by an empty one.
    Wipe(MachineSelector),
    /// Lets the member run on outside the cluster: only the timeline still calls it, and the checkers do not judge its
    /// responses.
    SetApart(MachineSelector),
    /// Declares that all data which this member lacks is lost. The checkers then do not demand that data.
    DeclareLost(MachineSelector),
    /// Flips a bit in the log of a stopped member, in a record that is not the last.
    FlipBit(MachineSelector),
    /// Replaces the data of a machine by the last backup.
    RestoreBackup(MachineSelector),
    /// Replaces the data of machines by the last backup, with `quorateutl snapshot restore`. Members go on as this
    /// cluster. Spare machines form another one, which the checkers do not judge.
    RestoreSnapshot {
        /// The machines that get the data.
        on: MachineSelector,
        /// The members of the restored cluster. `None` means those in `on`.
        among: Option<MachineSelector>,
        /// How much the revision rises.
        bump: Option<u64>,
        /// True if the end of the file is missing.
        is_cut_short: bool,
    },
    /// Copies files of a stopped member to another place on its disk.
    CopyFiles(MemberFiles, MachineSelector),
    /// Lets files of a stopped member and their copy change places. Without a copy the files are missing afterwards.
    SwapFiles(MemberFiles, MachineSelector),
    /// Opens a watch that stays open, so that later lines can look at it.
    OpenWatch {
        /// The name of the watch.
        name: String,
        /// The watched key, or a range as in `b..d` or `b..`. `None` means all keys.
        key: Option<String>,
        /// The revision from which it starts. `None` stands for -1.
        from: Option<NumberExpression>,
        /// The member that is asked.
        at: MachineSelector,
        /// True if the member must end the stream when it has no leader.
        requires_leader: bool,
    },
    /// Begins a [`Deed::Call`] by a client of its own. Does not wait.
    Meanwhile(Box<Deed>),
    /// Waits for the calls that [`Deed::Meanwhile`] has begun, and demands their results.
    WaitForCalls,
    /// Does something to the user's program. Only real processes can play it.
    Program(ProgramDeed),
    /// Removes the data directory of a running member.
    EraseFiles(MachineSelector),
    /// Plays an etcd with this minor version in the place of a stopped member, for this time. Does not wait.
    RunEtcd(u64, MachineSelector, Duration),
    /// Calls the cluster as an operator or a client.
    Call {
        /// The call.
        call: TimelineCall,
        /// The member that is called. `None` means any member.
        at: Option<MachineSelector>,
        /// The user who calls. `None` means `root`, if there are users.
        user: Option<String>,
        /// The result that the scenario demands.
        wanted: WantedResult,
    },
    /// Demands that a condition holds.
    Expect(Condition, Patience),
}

/// What happens to the user's program, or to the cluster under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramDeed {
    /// Closes its connections, and each new one.
    Disconnect,
    /// Lets it connect again.
    Reconnect,
    /// Revokes the leases that it was granted.
    RevokeLeases,
    /// Closes a connection after a write has taken effect, and before its response has arrived.
    LoseResponse,
    /// Cuts the member at which it watches, or which it has called last, off from the other members.
    IsolateMember,
    /// Raises the alarm of a full quota, so that writes are refused.
    RaiseAlarm,
    /// Copies the data of all members.
    SaveCluster,
    /// Kills all members, and starts them with the copy.
    RestoreCluster,
    /// Writes one key of each of its watches again.
    ChangeWatched,
}

impl ProgramDeed {
    /// Each deed with its words in a scenario.
    pub const WORDS: [(Self, &str); 9] = [
        (Self::Disconnect, "disconnect the program"),
        (Self::Reconnect, "reconnect the program"),
        (Self::RevokeLeases, "revoke the leases of the program"),
        (Self::LoseResponse, "lose an answer to the program"),
        (Self::IsolateMember, "isolate the member of the program"),
        (Self::RaiseAlarm, "raise the alarm NOSPACE"),
        (Self::SaveCluster, "save the cluster"),
        (Self::RestoreCluster, "restore the cluster"),
        (Self::ChangeWatched, "change the keys that the program watches"),
    ];
}

/// A part of a member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberFiles {
    /// The file of the database.
    Database,
    /// The directory of the log.
    Log,
}

/// What a put has besides its key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutExtra {
    /// The value is filled up to this many bytes.
    Padding(u64),
    /// The put is a transaction that fails unless the client still owns this lock.
    Owning(String),
    /// The put is a transaction that also reads the key at this revision.
    Reading(u64),
}

/// A call of an operator or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimelineCall {
    /// Puts a key and a value.
    Put(String, String),
    /// Puts a key and a value in a special way.
    PutWith(String, String, PutExtra),
    /// Waits for a lock, with a new lease of this many seconds that is never renewed.
    Lock(String, u64),
    /// Lists the alarms.
    ListAlarms,
    /// Takes back all alarms.
    DisarmAlarms,
    /// Does what `quoratectl reclaim` does. If `true`, the operator ends it at a random moment.
    Reclaim(bool),
    /// Puts this many keys of the workloads' key space.
    PutMany(u64),
    /// Grants this many leases for this many seconds, and attaches a key of its own to each.
    Grant(u64, u64),
    /// Reads a key.
    Get {
        /// The key.
        key: String,
        /// True for a serializable read, which the called member serves from its own state.
        local: bool,
        /// The value that the scenario demands, if any; an inner `None` demands that the key does not exist.
        is: Option<Option<String>>,
    },
    /// Deletes a key.
    Delete(String),
    /// Compacts at the newest revision, and waits until the rows are gone.
    Compact,
    /// Defragments the called member this many times in a row.
    Defragment(u64),
    /// Adds a member for a machine, as a learner if true. The machine gets an empty disk.
    Add(MachineSelector, bool),
    /// Removes a member.
    Remove(MachineSelector),
    /// Promotes a learner to a voter.
    Promote(MachineSelector),
    /// Sets the peer URL of a running member to that of its machine.
    UpdatePeerUrl(MachineSelector),
    /// Makes a backup of a running member, as `quoratectl backup` does.
    BackUp(MachineSelector),
    /// Moves leadership to a member.
    MoveLeader(MachineSelector),
    /// Changes users, roles or permissions.
    Users(UserChange),
    /// Starts a member with these settings in addition to its own.
    Start(MachineSelector, Vec<Setting>),
}

/// A change of users, roles or permissions. A field `keys` holds a key, or a range as in `b..d` or `b..`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    /// Adds `root`, and turns authentication on.
    Enable,
    /// Turns authentication off.
    Disable,
    /// Adds a user.
    AddUser(String),
    /// Deletes a user.
    DeleteUser(String),
    /// Gives a user a new password.
    ChangePassword(String),
    /// Adds a role.
    AddRole(String),
    /// Deletes a role.
    DeleteRole(String),
    /// Grants a role to a user.
    GrantRole {
        /// The role.
        role: String,
        /// The user.
        user: String,
    },
    /// Revokes a role from a user.
    RevokeRole {
        /// The role.
        role: String,
        /// The user.
        user: String,
    },
    /// Allows a role to read keys, to write them, or both.
    Allow {
        /// The role.
        role: String,
        /// What is allowed.
        kind: PermissionKind,
        /// The keys.
        keys: String,
    },
    /// Revokes the permission of a role for exactly these keys.
    Forbid {
        /// The role.
        role: String,
        /// The keys.
        keys: String,
    },
}

/// What a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionKind {
    /// To read keys.
    Read,
    /// To write keys.
    Write,
    /// To read and write keys.
    ReadAndWrite,
}

/// The result that a line demands of its call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WantedResult {
    /// The call succeeds. It is tried again for a while.
    Success,
    /// Any result.
    Anything,
    /// The call is refused or gets no response, and the error contains these words.
    Failure(Option<String>),
}

/// A number in a member's state, which a line can name or compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Quantity {
    /// Raft's term.
    Term,
    /// The number of files in the data directory. Only real processes have it.
    Files,
    /// The store's revision.
    Revision,
    /// The last applied index.
    Applied,
    /// The number of members in the member's list of members.
    Members,
    /// The number of members that do not vote.
    Learners,
    /// The number of leases.
    Leases,
    /// The number of keys that are attached to leases.
    LeasedKeys,
    /// The number of changes of users, roles and permissions.
    AuthRevision,
    /// The number of users.
    Users,
    /// The number of roles.
    Roles,
    /// The index of the last change of a v2 key.
    V2Index,
    /// The number of alarms.
    Alarms,
    /// The number of alarms that name this member.
    OwnAlarms,
}

/// A number, a name that `let` has given to a number, or their sum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NumberExpression {
    /// The name of a number.
    pub name: Option<String>,
    /// A number that is added to it.
    pub figure: u64,
}

/// The events that a watch must deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchedEvents {
    /// This many events, all with different revisions.
    Events(u64),
    /// One put of this value, and nothing else.
    Value(String),
    /// Nothing: the watch is refused or cancelled with these words.
    Failure(String),
}

/// How two numbers must compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// They are equal.
    Is,
    /// The first is not less.
    AtLeast,
    /// The first is not greater.
    AtMost,
}

/// A condition that a line may demand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Some running member leads.
    SomeLeader,
    /// No running member knows a leader.
    NoLeader,
    /// This member leads.
    Leads(MachineSelector),
    /// These members serve linearizable reads.
    Serves(MachineSelector),
    /// The process has ended by itself, with these words if they are given.
    Ended(MachineSelector, Option<String>),
    /// The member's log output contains these words. If the `bool` is false, it must lack them.
    Logged(MachineSelector, String, bool),
    /// A quantity of each of these members compares to a number in the given way.
    Number(Quantity, MachineSelector, Comparison, NumberExpression),
    /// A new watch delivers certain events.
    Watch {
        /// The watched key, or a range as in `b..d` or `b..`. `None` means all keys.
        key: Option<String>,
        /// The revision from which it starts.
        from: NumberExpression,
        /// The member that is asked.
        at: MachineSelector,
        /// The user who watches. `None` means `root`, if there are users.
        user: Option<String>,
        /// The events that the watch must deliver until it has caught up.
        sees: WatchedEvents,
    },
    /// The watch that [`Deed::OpenWatch`] has opened under this name has delivered certain events so far.
    OpenWatch(String, WatchedEvents),
    /// The quantity has the same value on all these members.
    Same(Quantity, MachineSelector),
    /// These members accept the last token of this user. If the `bool` is false, they must refuse it.
    Token(String, MachineSelector, bool),
}

/// How long a condition is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// It holds now.
    Now,
    /// It holds at some moment within this time.
    Within(Duration),
    /// It holds for this percentage of this time.
    During(u64, Duration),
}
