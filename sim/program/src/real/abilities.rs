//! Finds out, before anything starts, which parts of a scenario real processes cannot play, and which they play in a
//! weaker form. A word that is not listed here cannot be played.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_sim::actions::Action;
use quorate_sim::scenario::Scenario;
use quorate_sim::timeline::{
    Condition, Deed, MachineSelector, ProgramDeed, Quantity, TimelineCall, TimelineLine, UserChange,
};
use quorate_sim_world::net::machine_name;

use super::program::{Program, Programs};
use super::wall_clock;

/// The workloads whose clients and checkers need no view into a member.
const WORKLOADS: [&str; 13] = [
    "register",
    "ranges",
    "txns",
    "batches",
    "compaction",
    "refusals",
    "watch",
    "lists",
    "leases",
    "elections",
    "locks",
    "bursts",
    "auth",
];

/// The workloads that wait for the headers of a stream before its first request. etcd sends them only after that request.
const NOT_FOR_ETCD: [&str; 7] = ["watch", "leases", "elections", "locks", "auth", "bursts", "compaction"];

/// What real processes cannot do of a scenario, in sentences.
#[derive(Default)]
pub struct Limits {
    /// The reasons why the scenario cannot be played.
    pub impossible: Vec<String>,
    /// What is played, but differs from the simulator.
    pub weaker: BTreeSet<String>,
}

/// Compares `scenario` with the abilities of `programs`.
pub fn limits(scenario: &Scenario, programs: &Programs) -> Limits {
    let mut limits = Limits::default();
    let machines = 1..=scenario.members + scenario.spares;
    let used: Vec<_> = machines.clone().map(|machine| programs.of(machine)).collect();
    for machine in programs.named_machines().filter(|machine| !machines.contains(machine)) {
        limits.impossible.push(format!("--real names {}, and there is no such machine", machine_name(machine)));
    }
    if let Some(old) = used.iter().find(|program| program.minor < 5)
        && used.iter().any(|program| program.is_quorate)
    {
        limits.impossible.push(format!("{} is older than etcd 3.5, so quorate refuses it as a peer", old.path));
    }
    if scenario.has_tls {
        limits.impossible.push("real processes are started without TLS".to_owned());
    }
    for workload in scenario.load.clients.iter().flatten().collect::<BTreeSet<_>>() {
        if !WORKLOADS.contains(workload) {
            limits.impossible.push(format!("the workload `{workload}` needs simulated members"));
        } else if let Some(etcd) = used.iter().find(|program| NOT_FOR_ETCD.contains(workload) && !program.is_quorate) {
            limits.impossible.push(format!("the workload `{workload}` cannot open its streams at {}", etcd.path));
        } else if let Some(old) = used.iter().find(|program| *workload == "ranges" && program.minor < 7) {
            limits.impossible.push(format!("the workload `ranges` calls RangeStream, which {} lacks", old.path));
        }
    }
    for setting in &scenario.settings {
        for program in used.iter().filter(|program| program.flag_for(setting).is_none()) {
            limits
                .weaker
                .insert(format!("`option: {setting}` is left out for {}, which has no such flag", program.path));
        }
    }
    if !scenario.thresholds.is_empty() || scenario.busy_percent > 0 {
        limits.weaker.insert("`limit:` and `percent busy` are left out: only simulated members have them".to_owned());
    }
    let enables =
        |line: &&TimelineLine| matches!(line.deed, Deed::Call { call: TimelineCall::Users(UserChange::Enable), .. });
    if scenario.has_users || scenario.all_lines().iter().any(enables) {
        limits.weaker.insert(
            "with users, a member tells its leader and its numbers only after a login, which needs a quorum".to_owned(),
        );
    }
    for line in scenario.all_lines() {
        if let Deed::Act(Action::Crash(_) | Action::CrashAfter(..)) | Deed::CrashInCall(..) = line.deed {
            limits.weaker.insert("`crash` is a `kill`: data that was written and not synced is kept".to_owned());
        }
        if let Deed::Call { call: TimelineCall::BackUp(_), .. } = line.deed {
            limits.weaker.insert("a backup is a `snapshot save`, and is restored with `snapshot restore`".to_owned());
        }
        if !can_play(&line.deed, &used) || harms_another(&line.deed, &machines) {
            limits.impossible.push(format!("line {}: these real processes cannot play `{}`", line.number, line.deed));
        }
    }
    limits
}

/// True if the scenario slows a disk, or crashes a member in a disk call.
pub fn needs_disk_calls(scenario: &Scenario) -> bool {
    let needs =
        |deed: &Deed| matches!(deed, Deed::Act(Action::DiskSpeed(..) | Action::CrashAfter(..)) | Deed::CrashInCall(..));
    scenario.all_lines().iter().any(|line| needs(&line.deed))
}

/// True if the scenario cuts a link.
pub fn cuts_links(scenario: &Scenario) -> bool {
    let cuts = |deed: &Deed| {
        matches!(
            deed,
            Deed::Act(Action::Cut { .. } | Action::CutLarge(..))
                | Deed::Isolate(_)
                | Deed::Partition { .. }
                | Deed::Program(ProgramDeed::IsolateMember)
        )
    };
    scenario.all_lines().iter().any(|line| cuts(&line.deed))
}

/// True if a line harms a machine that is not among the `machines` of members, such as that of a client.
fn harms_another(deed: &Deed, machines: &RangeInclusive<u64>) -> bool {
    let mut left = Vec::new();
    match deed {
        Deed::Act(action) => drop(action.aimed(|who| left.push(who.clone()))),
        Deed::Partition { who, from, .. } => left.extend([who.clone(), from.clone()]),
        Deed::Isolate(who) | Deed::LetWho(_, who) => left.push(who.clone()),
        _ => {}
    }
    while let Some(who) = left.pop() {
        match who {
            MachineSelector::Machine(machine) if !machines.contains(&machine) => return true,
            MachineSelector::Several(several) => left.extend(several),
            _ => {}
        }
    }
    false
}

fn can_play(deed: &Deed, programs: &[&Program]) -> bool {
    match deed {
        Deed::Wait | Deed::Later(_) | Deed::Repeat(..) | Deed::OneOf(_) | Deed::LetWho(..) => true,
        Deed::Partition { .. } | Deed::Isolate(_) | Deed::CrashInCall(..) | Deed::FlipBit(_) => true,
        Deed::Stop(_) | Deed::Lose(_) | Deed::Wipe(_) | Deed::SetApart(_) | Deed::DeclareLost(_) => true,
        Deed::OpenWatch { .. } | Deed::WaitForCalls | Deed::Program(_) => true,
        Deed::RestoreBackup(_) | Deed::RestoreSnapshot { is_cut_short: false, .. } => true,
        Deed::Meanwhile(call) => can_play(call, programs),
        Deed::LetNumber(_, quantity, _) => can_read(quantity, programs),
        Deed::Act(action) => can_perform(action),
        Deed::Call { call, .. } => can_call(call, programs),
        Deed::Expect(condition, _) => can_check(condition, programs),
        _ => false,
    }
}

fn can_perform(action: &Action<MachineSelector>) -> bool {
    match action {
        Action::Start(_) | Action::Kill(_) | Action::Pause(_) | Action::Resume(_) => true,
        Action::Crash(_) | Action::CrashAfter(..) | Action::DiskSpeed(..) | Action::HealDisk(_) => true,
        Action::Cut { .. } | Action::HealAll | Action::Network(_) | Action::ResetConnection(_) => true,
        Action::CutLarge(..) => true,
        Action::ClockJump(..) => wall_clock::CAN_MOVE,
        _ => false,
    }
}

fn can_call(call: &TimelineCall, programs: &[&Program]) -> bool {
    use TimelineCall::*;
    match call {
        Put(..) | PutMany(_) | Grant(..) | Get { .. } | Delete(_) | Compact | Defragment(_) | Users(_) => true,
        PutWith(..) | Lock(..) | ListAlarms | DisarmAlarms | BackUp(_) => true,
        Add(..) | Remove(_) | Promote(_) | UpdatePeerUrl(_) | MoveLeader(_) => true,
        Start(_, flags) => flags.iter().all(|flag| programs.iter().all(|program| program.flag_for(flag).is_some())),
        _ => false,
    }
}

fn can_check(condition: &Condition, programs: &[&Program]) -> bool {
    use Condition::*;
    match condition {
        Number(quantity, ..) | Same(quantity, _) => can_read(quantity, programs),
        SomeLeader | NoLeader | Leads(_) | Serves(_) | Ended(..) | Logged(..) => true,
        Watch { .. } | OpenWatch(..) | Token(..) => true,
    }
}

fn can_read(quantity: &Quantity, programs: &[&Program]) -> bool {
    use Quantity::*;
    match quantity {
        Term | Revision | Applied | Members | Learners | Leases | LeasedKeys | Users | Roles | Files => true,
        Alarms | OwnAlarms => true,
        AuthRevision => programs.iter().all(|program| program.minor >= 5),
        _ => false,
    }
}
