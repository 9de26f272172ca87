//! Reads the lines of a timeline that make machines, disks, clocks or the network fail or recover. `parse` calls it.
//!
//! Each reader returns `None`, and takes no word, if the line does not begin with one of its phrases.

use super::phrases::{percent, share, span, who};
use crate::actions::{Action, DiskErrorRates};
use crate::scenario::read::{LineWords, ScenarioError};
use crate::scenario::{Deed, MachineSelector, MemberFiles};
use crate::world::dice::Latency;
use crate::world::mishap::Mishap;
use crate::world::net::NetKnobs;
use crate::world::tools::{Chore, Layout, Vintage};
use crate::world::units::Signed;

/// Reads the failures that only scenarios have, such as `partition` or `wipe`. Also reads `heal` and `crash`.
pub(super) fn harm(words: &mut LineWords) -> Result<Option<Deed>, ScenarioError> {
    Ok(Some(if words.take("partition") {
        let these = who(words)?;
        words.need("from")?;
        let from = who(words)?;
        Deed::Partition { who: these, from, one_way: words.take("one-way") }
    } else if words.take("isolate") {
        Deed::Isolate(who(words)?)
    } else if words.take("heal") {
        Deed::Act(Action::MendAll)
    } else if words.take("stop") {
        Deed::Stop(who(words)?)
    } else if words.take("lose") {
        Deed::Lose(who(words)?)
    } else if words.take("wipe") {
        Deed::Wipe(who(words)?)
    } else if words.take("restore the backup on") {
        Deed::RestoreBackup(who(words)?)
    } else if words.take("restore the snapshot on") {
        let on = who(words)?;
        let among = if words.take("among") { Some(who(words)?) } else { None };
        let bump = if words.take("bumped by") { words.number("a number of revisions")? } else { 0 };
        Deed::RestoreSnapshot { on, among, bump, is_cut_short: words.take("cut short") }
    } else if words.take("copy") {
        Deed::CopyFiles(member_files(words)?, who(words)?)
    } else if words.take("swap") {
        let swap = Deed::SwapFiles(member_files(words)?, who(words)?);
        words.need("with its copy")?;
        swap
    } else if words.take("erase the files of") {
        Deed::EraseFiles(who(words)?)
    } else if words.take("run etcd") {
        let minor = words.value("a release, as in 3.6", |text| text.strip_prefix("3.")?.parse().ok())?;
        words.need("as")?;
        let who = who(words)?;
        words.need("for")?;
        Deed::RunEtcd(minor, who, span(words)?)
    } else if words.take("set") {
        let who = who(words)?;
        words.need("apart")?;
        Deed::SetApart(who)
    } else if words.take("declare lost what") {
        let who = who(words)?;
        words.need("lacks")?;
        Deed::DeclareLost(who)
    } else if words.take("flip a bit in the log of") {
        Deed::FlipBit(who(words)?)
    } else if words.take("crash") {
        let who = who(words)?;
        if words.take("within") {
            Deed::CrashInCall(who, disk_calls(words)?)
        } else if words.take("after") {
            Deed::Act(Action::CrashAfter(who, disk_calls(words)?))
        } else {
            Deed::Act(Action::Crash(who))
        }
    } else {
        return Ok(None);
    }))
}

/// Reads `the database of` or `the log of`.
fn member_files(words: &mut LineWords) -> Result<MemberFiles, ScenarioError> {
    words.need("the")?;
    let is_log = words.one_of("`database` or `log`", ["database", "log"])? == "log";
    words.need("of")?;
    Ok(if is_log { MemberFiles::Log } else { MemberFiles::Database })
}

pub(super) fn disk_calls(words: &mut LineWords) -> Result<u64, ScenarioError> {
    let calls = words.number("a number of calls")?;
    words.need("disk calls")?;
    Ok(calls)
}

/// Reads a loss of data, such as `rot the log of`.
pub(super) fn mishap(words: &mut LineWords) -> Result<Option<Action<MachineSelector>>, ScenarioError> {
    let Some((mishap, _)) = Mishap::WORDS.into_iter().find(|(_, phrase)| words.take(phrase)) else { return Ok(None) };
    Ok(Some(Action::Mishap(who(words)?, mishap)))
}

/// Reads an `Action`: a step that the random faults take, too.
pub(super) fn action(words: &mut LineWords) -> Result<Option<Action<MachineSelector>>, ScenarioError> {
    Ok(Some(if words.take("kill") {
        Action::Kill(who(words)?)
    } else if words.take("pause") {
        Action::Pause(who(words)?)
    } else if words.take("resume") {
        Action::Resume(who(words)?)
    } else if words.take("cut") {
        let from = who(words)?;
        words.need("->")?;
        Action::Cut { from, to: who(words)? }
    } else if words.take("mend all links") {
        Action::MendAll
    } else if words.take("mend network") {
        Action::Network(NetKnobs::default())
    } else if words.take("mend disk of") {
        Action::MendDisk(who(words)?)
    } else if words.take("network") {
        Action::Network(network(words)?)
    } else if words.take("reset a connection of") {
        Action::ResetConnection(who(words)?)
    } else if words.take("slow disk of") {
        let who = who(words)?;
        words.need("to")?;
        Action::DiskSpeed(who, percent(words)?)
    } else if words.take("slow reads of") {
        let who = who(words)?;
        words.need("to")?;
        Action::DiskReads(who, span(words)?)
    } else if words.take("hang database of") {
        let who = who(words)?;
        words.need("for")?;
        Action::DatabaseHangs(who, span(words)?)
    } else if words.take("fail disk of") {
        let who = who(words)?;
        let mut rates = DiskErrorRates::default();
        if words.take("no more") {
            return Ok(Some(Action::DiskErrors(who, rates)));
        }
        while !words.is_empty() {
            let rate = match words.one_of("`reads`, `writes` or `syncs`", ["reads", "writes", "syncs"])? {
                "reads" => &mut rates.reads,
                "writes" => &mut rates.writes,
                _ => &mut rates.syncs,
            };
            *rate = share(words)?;
        }
        Action::DiskErrors(who, rates)
    } else if words.take("leave") {
        let bytes = words.number("a number of bytes")?;
        words.need("bytes on disk of")?;
        Action::DiskRoom(who(words)?, Some(bytes))
    } else if words.take("free disk of") {
        Action::DiskRoom(who(words)?, None)
    } else if words.take("run clocks of") {
        let who = who(words)?;
        words.need("wrong by")?;
        Action::ClockRate(who, words.value("a rate, as in +20000ppm", |text| text.strip_suffix("ppm")?.parse().ok())?)
    } else if words.take("move clock of") {
        let who = who(words)?;
        words.need("by")?;
        Action::ClockJump(
            who,
            words.value("a time with its sign, as in +8h or -45s", |text| Some(Signed::read(text)?.0))?,
        )
    } else if words.take("leap clocks of") {
        let who = who(words)?;
        words.need("by")?;
        Action::ClockLeap(who, span(words)?)
    } else {
        return chore(words);
    }))
}

fn chore(words: &mut LineWords) -> Result<Option<Action<MachineSelector>>, ScenarioError> {
    Ok(Some(if words.take("convert") {
        let who = who(words)?;
        words.need("to etcd")?;
        let vintage = optional(words, Vintage::WORDS);
        words.need(", then back")?;
        Action::Chore(who, Chore::Convert(vintage, optional(words, Layout::WORDS)))
    } else if words.take("replace") {
        let who = who(words)?;
        words.need("by a copy")?;
        Action::Chore(who, Chore::ReplaceByCopy)
    } else if words.take("rehearse a restore of") {
        Action::Chore(who(words)?, Chore::RehearseRestore)
    } else if words.take("rehearse a backup of") {
        Action::Chore(who(words)?, Chore::RehearseBackup)
    } else {
        return Ok(None);
    }))
}

/// Returns the value whose words come next, or else the last one.
fn optional<T: Copy>(words: &mut LineWords, [first, second, last]: [(T, &str); 3]) -> T {
    [first, second].into_iter().find(|(_, phrase)| words.take(phrase.trim())).unwrap_or(last).0
}

/// Reads the properties of the network that differ from the usual ones.
pub(super) fn network(words: &mut LineWords) -> Result<NetKnobs, ScenarioError> {
    let mut knobs = NetKnobs::default();
    let keys = ["latency", "spread", "tail", "loss", "resets", "partial", "window"];
    while words.peek().is_some_and(|word| word != "needs") {
        let span_ns = |words: &mut LineWords| span(words).map(|span| span.as_nanos() as u64);
        match words.one_of("what of the network changes", keys)? {
            "latency" => knobs.latency = Latency { base_ns: span_ns(words)?, ..knobs.latency },
            "spread" => knobs.latency = Latency { spread_ns: span_ns(words)?, ..knobs.latency },
            "tail" => {
                knobs.latency.tail_per_million = share(words)?;
                knobs.latency.tail_ns = span_ns(words)?;
            }
            "loss" => knobs.loss_per_million = share(words)?,
            "resets" => knobs.reset_per_million = share(words)?,
            "partial" => knobs.partial_percent = percent(words)?,
            _ => knobs.window_bytes = words.number("a number of bytes")? as usize,
        }
    }
    Ok(knobs)
}
