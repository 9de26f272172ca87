//! The words of everything that a line of a timeline can do, in the notation of `phrase`. `values` has the smaller parts.

use quorate_sim_world::net::NetKnobs;

use super::phrase::{Phrase, phrases, read_part, read_rows, write_part};
use super::read::{LineWords, ScenarioError};
use super::values::*;
use crate::actions::{Action, DiskErrorRates};
use crate::cluster::tools::Chore;
use crate::timeline::{
    Comparison, Condition, Deed, MachineSelector, MemberFiles, Patience, PermissionKind, PutExtra, Quantity,
    TimelineCall, UserChange, WantedResult, WatchedEvents,
};

phrases! { Deed, "something that happens";
    Wait => ["wait"],
    WaitForCalls => ["wait for the calls"],
    Later(text) => ["later" (text: TEXT)],
    Repeat(times, lines) => ["repeat" (times: NUMBER) "times" {lines}],
    OneOf(lists) => ["one of" {lists}],
    LetWho(name, who) => ["let" (name: NAME) "be" who],
    LetNumber(name, quantity, who) => ["let" (name: NAME) "be" quantity "of" who],
    Program(deed) => [deed],
    // Before the calls, so that a `start` without flags is an action.
    Act(action) => [action],
    Partition { who, from, one_way } => ["partition" who "from" from [one_way if "one-way"]],
    Isolate(who) => ["isolate" who],
    CrashInCall(who, calls) => ["crash" who "within" (calls: NUMBER) "disk calls"],
    Stop(who) => ["stop" who],
    Lose(who) => ["lose" who],
    Wipe(who) => ["wipe" who],
    SetApart(who) => ["set" who "apart"],
    DeclareLost(who) => ["declare lost what" who "lacks"],
    FlipBit(who) => ["flip a bit in the log of" who],
    RestoreBackup(who) => ["restore the backup on" who],
    RestoreSnapshot { on, among, bump, is_cut_short } =>
        ["restore the snapshot on" on ["among" among] (bump: BUMP) [is_cut_short if "cut short"]],
    CopyFiles(files, who) => ["copy the" files "of" who],
    SwapFiles(files, who) => ["swap the" files "of" who "with its copy"],
    EraseFiles(who) => ["erase the files of" who],
    RunEtcd(minor, who, time) => ["run etcd" (minor: RELEASE) "as" who "for" (time: TIME)],
    OpenWatch { name, key, from, at, requires_leader } =>
        ["open watch" (name: NAME) ["on" (key: KEYS)] "from" (from: START) "at" at [requires_leader if "requiring a leader"]],
    Meanwhile(call) => ["meanwhile" call],
    Call { call: TimelineCall::Get { key, local, is: Some(is) }, at, user, wanted: WantedResult::Success } =>
        ["expect" [local if "local"] "get" (key: KEY) ["at" at] ["as" (user: USER)] "=" (is: FOUND)],
    Call { call, at, user, wanted: WantedResult::Success } => [call ["at" at] ["as" (user: USER)]],
    Call { call, at, user, wanted: WantedResult::Anything } => ["try" call ["at" at] ["as" (user: USER)]],
    Call { call, at, user, wanted: WantedResult::Failure(why) } =>
        ["expect" call ["at" at] ["as" (user: USER)] "fails" ["with" (why: QUOTED)]],
    Expect(condition, patience) => ["expect" condition patience],
}

/// The call after `meanwhile`.
impl Phrase for Box<Deed> {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        let error = words.expected("a call other than `start`", []);
        match Deed::read(words)? {
            Deed::Call { call: TimelineCall::Start(..), .. } => Err(error),
            call @ Deed::Call { .. } => Ok(Box::new(call)),
            _ => Err(error),
        }
    }
}

/// An action writes itself, because the story of a random run has actions too.
impl Phrase for Action<MachineSelector> {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        read_rows! { words, "a fault";
            Self::Start(who) => ["start" who],
            Self::Kill(who) => ["kill" who],
            Self::Crash(who) => ["crash" who],
            Self::CrashAfter(who, calls) => ["crash" who "after" (calls: NUMBER) "disk calls"],
            Self::Pause(who) => ["pause" who],
            Self::Resume(who) => ["resume" who],
            Self::Cut { from, to } => ["cut" from "->" to],
            Self::CutLarge(from, to) => ["cut large packets" from "->" to],
            Self::HealAll => ["heal"],
            Self::Network(knobs) => ["network" knobs],
            Self::Network(NetKnobs::default()) => ["heal network"],
            Self::Distances(time) => ["distances up to" (time: TIME)],
            Self::ResetConnection(who) => ["reset a connection of" who],
            Self::DiskSpeed(who, percent) => ["slow disk of" who "to" (percent: PERCENT)],
            Self::DiskReads(who, time) => ["slow reads of" who "to" (time: TIME)],
            Self::DatabaseHangs(who, time) => ["hang database of" who "for" (time: TIME)],
            Self::DiskErrors(who, DiskErrorRates::default()) => ["fail disk of" who "no more"],
            Self::DiskErrors(who, rates) => ["fail disk of" who rates],
            Self::HealDisk(who) => ["heal disk of" who],
            Self::DiskRoom(who, Some(bytes)) => ["leave" (bytes: NUMBER) "bytes on disk of" who],
            Self::DiskRoom(who, None) => ["free disk of" who],
            Self::ClockRate(who, ppm) => ["run clocks of" who "wrong by" (ppm: RATE)],
            Self::ClockJump(who, by_ns) => ["move clock of" who "by" (by_ns: SIGNED_TIME)],
            Self::ClockLeap(who, time) => ["leap clocks of" who "by" (time: TIME)],
            Self::Mishap(who, mishap) => [mishap who],
            Self::Chore(who, Chore::Convert(vintage, layout)) => ["convert" who "to etcd" vintage ", then back" layout],
            Self::Chore(who, Chore::ReplaceByCopy) => ["replace" who "by a copy"],
            Self::Chore(who, Chore::RehearseRestore) => ["rehearse a restore of" who],
            Self::Chore(who, Chore::RehearseBackup) => ["rehearse a backup of" who],
        }
    }
}

phrases! { TimelineCall, "a call";
    Put(key, value) => ["put" (key: KEY) "=" (value: VALUE)],
    PutWith(key, value, extra) => ["put" (key: KEY) "=" (value: VALUE) extra],
    PutMany(count) => ["put" (count: NUMBER) "keys"],
    Get { key, local, is } => [[local if "local"] "get" (key: KEY) {is}],
    Delete(key) => ["delete" (key: KEY)],
    Grant(count, secs) => ["grant" (count: NUMBER) "leases of" (secs: SECONDS) "with a key each"],
    Lock(name, secs) => ["lock" (name: LOCK) "for" (secs: SECONDS)],
    Compact => ["compact"],
    Defragment(1) => ["defragment"],
    Defragment(times) => ["defragment" (times: NUMBER) "times"],
    Reclaim(is_interrupted) => ["reclaim" [is_interrupted if "and be interrupted"]],
    ListAlarms => ["list alarms"],
    DisarmAlarms => ["disarm alarms"],
    Add(who, is_learner) => ["add" who [is_learner if "as learner"]],
    Remove(who) => ["remove" who],
    Promote(who) => ["promote" who],
    UpdatePeerUrl(who) => ["update peer URL of" who],
    BackUp(who) => ["back up" who],
    MoveLeader(who) => ["move leader to" who],
    Start(who, flags) => ["start" who (flags: FLAGS)],
    Users(change) => [change],
}

phrases! { PutExtra, "`padded to`, `owning` or `reading revision`";
    Padding(bytes) => ["padded to" (bytes: PADDING) "bytes"],
    Owning(lock) => ["owning" (lock: LOCK)],
    Reading(revision) => ["reading revision" (revision: NUMBER)],
}

phrases! { UserChange, "a change of users or roles";
    Enable => ["enable authentication"],
    Disable => ["disable authentication"],
    AddUser(user) => ["add user" (user: USER)],
    DeleteUser(user) => ["delete user" (user: USER)],
    ChangePassword(user) => ["change password of" (user: USER)],
    AddRole(role) => ["add role" (role: ROLE)],
    DeleteRole(role) => ["delete role" (role: ROLE)],
    GrantRole { role, user } => ["give role" (role: ROLE) "to" (user: USER)],
    RevokeRole { role, user } => ["take role" (role: ROLE) "from" (user: USER)],
    Allow { role, kind, keys } => ["allow role" (role: ROLE) "to" kind (keys: KEYS)],
    Forbid { role, keys } => ["forbid role" (role: ROLE) (keys: KEYS)],
}

phrases! { PermissionKind, "`read`, `write` or `change`";
    Read => ["read"],
    Write => ["write"],
    ReadAndWrite => ["change"],
}

phrases! { MemberFiles, "`database` or `log`";
    Database => ["database"],
    Log => ["log"],
}

phrases! { Condition, "a condition";
    SomeLeader => ["a leader"],
    NoLeader => ["no leader"],
    Leads(who) => [who "leads"],
    Serves(who) => [who "serves"],
    Ended(who, text) => [who "ended" ["with" (text: QUOTED)]],
    Logged(who, text, true) => ["log of" who "has" (text: QUOTED)],
    Logged(who, text, false) => ["log of" who "lacks" (text: QUOTED)],
    Number(quantity, who, comparison, figure) => [quantity "of" who comparison figure],
    Same(quantity, who) => ["same" quantity "of" who],
    Watch { key, from, at, user, sees } => ["watch" ["on" (key: KEYS)] "from" from "at" at ["as" (user: USER)] sees],
    OpenWatch(name, sees) => ["watch" (name: NAME) sees],
    Token(user, who, true) => ["token of" (user: USER) "is valid at" who],
    Token(user, who, false) => ["token of" (user: USER) "is invalid at" who],
}

phrases! { Comparison, "`is`";
    Is => ["is"],
    AtLeast => ["is at least"],
    AtMost => ["is at most"],
}

phrases! { WatchedEvents, "`sees` or `fails with`";
    Events(count) => ["sees" (count: NUMBER) "events"],
    Value(value) => ["sees" (value: VALUE)],
    Failure(text) => ["fails with" (text: QUOTED)],
}

phrases! { Patience, "`within` or `for`";
    Now => [],
    Within(time) => ["within" (time: TIME)],
    During(100, time) => ["for" (time: TIME)],
    During(percent, time) => ["for" (percent: PERCENT) "of" (time: TIME)],
}

phrases! { Quantity, "a number that members have";
    Term => ["term"],
    Revision => ["revision"],
    Applied => ["applied-index"],
    Members => ["members"],
    Learners => ["learners"],
    Leases => ["leases"],
    LeasedKeys => ["leased-keys"],
    AuthRevision => ["auth-revision"],
    Users => ["users"],
    Roles => ["roles"],
    V2Index => ["v2-index"],
    Alarms => ["alarms"],
    OwnAlarms => ["own-alarms"],
    Files => ["files"],
}
