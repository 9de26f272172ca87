//! Troubles of a member's process: it ends, does not start, or starts without its data.

use super::trouble::LAG;
use super::{Cause, Gravity, Reason, Trouble, details, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Ending, Kind, Micros, Note, SECOND, Start, Step};
use crate::member::{Down, Exit, Member, Proof, Standing};
use crate::read::phrases::is_panic;
use crate::words::span;

/// A member that is away for less than this may just be restarting.
pub const RESTART: Micros = 60 * SECOND;

/// A process that is stopped within this time of its start has had a short life.
const SHORT_LIFE: Micros = 10 * RESTART;

/// So many short lives in a row are no operator's work.
const LOOP: usize = 3;

const NO_DATA: &str = "Whether its data were deleted, or are not where it looked for them.";

pub fn find(logs: &ClusterLogs) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (at, member) in logs.members.iter().enumerate() {
        if member.standing == Standing::Clone {
            troubles.push(cloned(logs, at));
            continue;
        }
        troubles.extend(member.downs.iter().filter_map(|down| of_down(logs, at, down)));
        troubles.extend(stopped_again_and_again(logs, at));
        let mut earlier = None;
        for (proof, event) in logs.lines_of(at) {
            match event.fact.kind {
                Kind::Ended(ending) if member.standing == Standing::Mixed => {
                    let down = Down { from: event.at, until: None, exit: Exit::Failed(ending), proof, back: None };
                    troubles.extend(of_down(logs, at, &down));
                }
                Kind::Started(Start::Empty)
                    if member.id != 0
                        && let Some(earlier) = earlier.take() =>
                {
                    let what = format!("{} was started without a WAL, under the id that it had before.", member.name);
                    let trouble =
                        Trouble::new(Cause::WipedMember, vec![at], (event.at, event.at), Gravity::Grave, what);
                    troubles.push(trouble.shown_by([earlier, proof]).doubting(NO_DATA));
                }
                Kind::Started(Start::Forced) => troubles.push(forced(logs, proof)),
                // The flag alone counts if the start has not got as far as its own line.
                _ if event.fact.is_forced()
                    && !member.logged(Kind::Started(Start::Forced), event.at, event.at + 10 * RESTART) =>
                {
                    troubles.push(forced(logs, proof));
                }
                Kind::Leader => earlier = Some(proof),
                _ => {}
            }
        }
    }
    troubles.extend(went_to_another_cluster(logs));
    troubles
}

fn cloned(logs: &ClusterLogs, clone: usize) -> Trouble {
    let (own, lines) = (&logs.members[clone], || logs.lines_of(clone).map(|(proof, _)| proof));
    let what = format!("While the member itself ran, {} was started.", own.name);
    let trouble = Trouble::new(
        Cause::ForeignCluster,
        vec![clone],
        (own.events[0].at, own.log_end().unwrap_or(0)),
        Gravity::Fault,
        what,
    );
    Trouble { reason: Some(Reason::Clone), ..trouble.shown_by(lines().take(1).chain(lines().next_back())) }
}

/// The members whose logs go on with a start in another cluster.
fn went_to_another_cluster(logs: &ClusterLogs) -> Option<Trouble> {
    let has_gone = |own: &&Member| own.left.is_none() && own.next_cluster.is_some();
    let gone = logs.members.iter().enumerate().filter(|(_, own)| has_gone(own));
    let (members, downs): (Vec<_>, Vec<&Down>) =
        gone.filter_map(|(at, own)| Some((at, own.downs.last().filter(|down| down.until.is_none())?))).unzip();
    let from = downs.iter().map(|down| down.from).min()?;
    let what =
        format!("After that exit, the log of {} goes on with a start in another cluster.", names(logs, &members));
    let trouble = Trouble::new(Cause::ForeignCluster, members, (from, logs.end), Gravity::Fault, what);
    let trouble = trouble.shown_by(downs.iter().map(|down| down.proof)).doubting("Whether that was intended.");
    Some(Trouble { reason: Some(Reason::OtherCluster), is_over: false, ..trouble })
}

/// The times in which `member` is told to stop soon after each start.
fn stopped_again_and_again(logs: &ClusterLogs, member: usize) -> Vec<Trouble> {
    let own = &logs.members[member];
    let is_first_start =
        |event: &crate::event::Event| event.at - own.events[0].at < RESTART && event.fact.kind.is_start();
    let first = own.events.iter().take(64).find(|event| is_first_start(event)).map(|event| event.at);
    let starts = [first].into_iter().chain(own.downs.iter().map(|down| down.until));
    let life = |(down, start): (&Down, Option<Micros>)| {
        let was_told = down.exit == Exit::Stopped && !is_own_restart(logs, down);
        (*down, start.map(|start| down.from - start).filter(|life| was_told && *life < SHORT_LIFE))
    };
    let lives: Vec<_> = own.downs.iter().zip(starts).map(life).collect();
    let runs = lives.chunk_by(|one, next| one.1.is_some() && next.1.is_some()).filter(|run| run.len() >= LOOP);
    let judge = |run: &[(Down, Option<Micros>)]| {
        let (last, longest) = (run[run.len() - 1].0, run.iter().filter_map(|(_, life)| *life).max().unwrap_or(0));
        let what = format!(
            "{} got a signal to stop {} times in a row, each within {} of its start.",
            own.name,
            run.len(),
            span(longest)
        );
        let is_over = last.until.is_some_and(|back| logs.end - back > 2 * longest);
        let until = last.until.filter(|_| is_over).unwrap_or(logs.end);
        let trouble = Trouble::new(Cause::RestartLoop, vec![member], (run[0].0.from, until), Gravity::Fault, what);
        let proofs = [Some(run[0].0.proof), run[0].0.back, Some(last.proof)].into_iter().flatten();
        Trouble { is_over, ..trouble.shown_by(proofs).doubting("Who sent the signals.") }
    };
    runs.map(judge).collect()
}

fn is_own_restart(logs: &ClusterLogs, down: &Down) -> bool {
    logs.event(down.proof).fact.kind == Kind::Healing(Step::Again)
}

fn forced(logs: &ClusterLogs, proof: Proof) -> Trouble {
    let at = logs.event(proof).at;
    let others = || (0..logs.members.len()).filter(|&other| other != proof.member);
    // An etcd believes the forced member that it was removed, and may end before that member has logged its start.
    let lives = |other: usize| {
        let member = &logs.members[other];
        [at - 2 * SECOND, at].into_iter().any(|at| member.runs_at(at) && member.log_end().is_some_and(|end| end > at))
    };
    let (gravity, more) =
        if others().any(lives) { (Gravity::Grave, ", while other members still ran") } else { (Gravity::Fault, "") };
    let what = format!("{} was started with --force-new-cluster{more}.", logs.name(proof.member));
    Trouble::new(Cause::ForcedNewCluster, vec![proof.member], (at, at), gravity, what).shown_by([proof])
}

fn of_down(logs: &ClusterLogs, at: usize, down: &Down) -> Option<Trouble> {
    let (member, until) = (&logs.members[at], down.until.unwrap_or(logs.end));
    let name = &member.name;
    let blind = member.blind.binary_search_by_key(&down.from, |(_, gone)| *gone).ok().map(|at| member.blind[at]);
    let how_long = match down.until {
        _ if let Some((last, _)) = blind => {
            format!(" Its log has no line for {} before the next start.", span(until - last))
        }
        Some(until) if until > down.from => format!(" It started again after {}.", span(until - down.from)),
        _ => String::new(),
    };
    let start =
        logs.lines_between(at, down.from - 30 * SECOND, down.from).rfind(|(_, event)| event.fact.kind.is_start());
    let text = &*logs.event(down.proof).text;
    let ended = logs.event(down.proof).at;
    let ends = || logs.lines_between(at, ended, ended + SECOND).take(64).map(|(_, event)| event);
    let has_panicked = ends().any(|event| matches!(event.fact.kind, Kind::Ended(_)) && is_panic(&event.text));
    let notes = || ends().flat_map(|event| &event.fact.notes);
    let frames = || notes().filter_map(|note| if let Note::Frame(frame) = note { Some(frame) } else { None });
    let is_of_database = |frame: &String| frame.contains("bolt.") || frame.starts_with("bbolt/");
    let opens_database = || start.is_some_and(|(_, it)| it.fact.kind == Kind::Boot) && frames().any(is_of_database);
    let is_vague = matches!(down.exit, Exit::Failed(Ending::Other | Ending::Configuration));
    let mut detail = details::stated(text).filter(|_| is_vague);
    // etcd compares URLs by their addresses. If it cannot resolve one, it complains that its flags differ.
    let mut before = logs.lines_between(at, down.from - LAG, down.from);
    let reason = before.rfind(|(_, it)| text.contains("--initial-cluster ") && it.text.contains(details::GAVE_UP_NAME));
    detail = detail.or_else(|| details::stated(&reason?.1.text));
    // An error of the file system shows a wrong configuration only at a start.
    let had_served = [": permission denied", ": no such file or directory"].iter().any(|error| text.contains(error))
        && member.runs_at(down.from - LAG / 2)
        && start.is_none_or(|(_, start)| member.logged(Kind::Leader, start.at, down.from - LAG / 2));
    detail = detail.filter(|detail| !had_served || detail.cause != Cause::BadConfiguration);
    let is_alone = logs.members.iter().filter(|member| member.has_log()).count() == 1;
    let is_of_wal =
        ["wal: ", "walpb: ", "wal error", " WAL"].iter().any(|word| text.contains(word)) && !text.contains("snapshot");
    let new = |cause, gravity, what| Trouble::new(cause, vec![at], (down.from, until), gravity, what);
    let fault = |cause, what| new(cause, Gravity::Fault, what);
    let grave = |cause, what| new(cause, Gravity::Grave, what);
    let trouble = match down.exit {
        Exit::Stopped if is_own_restart(logs, down) => return None,
        // etcd may panic while it applies its own removal.
        Exit::Failed(Ending::Other) if member.left.is_some_and(|left| (left - down.from).abs() < SECOND) => {
            return None;
        }
        Exit::Stopped if is_alone && down.until.is_none() && member.left.is_none() => {
            fault(Cause::MemberDown, format!("{name} got a signal to stop. It did not fail by itself."))
                .doubting("Who stopped it.")
                .advising(format!("Start it again. {}", Cause::RestartLoop.advice()))
        }
        Exit::Stopped => {
            let is_missed = |other: usize| {
                logs.lines_between(other, down.from + RESTART, until)
                    .any(|(_, event)| event.fact.peer == member.id && event.fact.kind.failure().is_some())
            };
            // A stop is a fault only if the member is missed.
            let stays = down.until.is_none() && member.left.is_none() && (0..logs.members.len()).any(is_missed);
            let (gravity, more) =
                if stays { (Gravity::Fault, " It was not started again.") } else { (Gravity::Normal, &*how_long) };
            new(Cause::MemberDown, gravity, format!("{name} was stopped.{more}")).doubting("Who stopped it.")
        }
        Exit::Vanished if member.left.is_some_and(|left| left <= down.from + SECOND) => return None,
        Exit::Vanished => {
            let doubt = "Why it exited: a process that is killed or loses power logs nothing, and an excerpt may lack its stop.";
            fault(Cause::MemberCrashed, format!("{name} exited without a log line.{how_long}")).doubting(doubt)
        }
        Exit::Failed(Ending::Killed) if text.contains("code=exited") => {
            fault(Cause::MemberCrashed, format!("{name} exited with an error status.{how_long}"))
                .advising("Read its own last lines before this one (`journalctl -u` with its unit), and give them too.")
        }
        Exit::Failed(Ending::Other) if has_panicked && detail.is_none() && opens_database() => {
            let what = format!("{name} panicked while it opened its database, so that file is damaged or truncated.");
            grave(Cause::CorruptData, what).doubting("What damaged it.")
        }
        Exit::Failed(Ending::Other) if has_panicked && detail.is_none() => {
            let frame = frames().next().map_or(String::new(), |frame| format!(" in {frame}"));
            fault(Cause::Panic, format!("{name} panicked{frame}.{how_long}"))
                .doubting("Whether the error in its text, a bug or damaged data made it panic.")
        }
        Exit::Failed(Ending::Killed) => {
            fault(Cause::MemberCrashed, format!("{name} was killed.{how_long}")).doubting("Who killed it.")
        }
        Exit::Failed(Ending::Configuration) if !had_served => {
            fault(Cause::BadConfiguration, format!("{name} refused to start."))
        }
        Exit::Failed(Ending::Other | Ending::Configuration) => {
            fault(Cause::MemberCrashed, format!("{name} exited with an error.{how_long}"))
                .advising("Its last line gives its reason, which is not one that is known here. Begin with that text.")
        }
        Exit::Failed(Ending::OutOfMemory) if text.contains("cannot allocate memory") => {
            let what = format!("{name} exited because the system refused it memory.{how_long}");
            fault(Cause::OutOfMemory, what).because(Reason::RefusedMemory)
        }
        Exit::Failed(Ending::OutOfMemory) => fault(Cause::OutOfMemory, format!("{name} ran out of memory.{how_long}")),
        Exit::Failed(Ending::DiskFull) => {
            grave(Cause::DiskFull, format!("{name} exited because its disk was out of space, inodes or quota."))
        }
        Exit::Failed(Ending::DiskError) => grave(Cause::DiskError, format!("{name} exited because its disk failed.")),
        // Entries that have passed their checksum may come from a peer, or from another version.
        Exit::Failed(Ending::Damaged) if has_panicked && text.contains("proto: ") => {
            fault(Cause::Panic, format!("{name} panicked on data that it could not decode.{how_long}"))
                .doubting("Whether those data are damaged, or were written by another version.")
        }
        Exit::Failed(Ending::Damaged) if is_of_wal => grave(Cause::CorruptData, format!("{name} cannot read its WAL."))
            .because(Reason::UnreadableWal)
            .doubting("Whether a file is damaged, is missing, or does not belong there."),
        Exit::Failed(Ending::Damaged) => {
            let what = format!("The files of {name} are damaged or incomplete.");
            grave(Cause::CorruptData, what).doubting("What damaged them.")
        }
        Exit::Failed(Ending::Bootstrapped) => {
            let what = format!("{name} found no WAL at its start, but the cluster knows that it has run before.");
            grave(Cause::WipedMember, what).doubting(NO_DATA)
        }
        Exit::Failed(Ending::LogTooShort) => {
            // A new log has one entry for each initial member.
            let is_empty = start.is_some_and(|(_, event)| event.fact.kind == Kind::Started(Start::Empty));
            if is_empty || logs.event(down.proof).fact.value <= 9 {
                let what = format!(
                    "{name} came back with an empty WAL, but the leader knows that it had acknowledged entries."
                );
                grave(Cause::WipedMember, what).doubting(NO_DATA)
            } else {
                let what = format!("The WAL of {name} lacks entries that it had acknowledged to the leader.");
                new(Cause::LostWrites, Gravity::Violation, what)
                    .doubting("Whether the disk lost them, or older files were put back.")
            }
        }
        Exit::Failed(Ending::Removed) if most_believe_a_removal(logs) => {
            let what =
                format!("{name} exited as if it had been removed. Most members did so, but no log shows a removal.");
            fault(Cause::MemberCrashed, what).doubting("Who responded at the peer URLs.")
        }
        Exit::Failed(Ending::Removed) => {
            let began = start.map_or(down.from - RESTART, |(_, event)| event.at);
            if member.left.is_some_and(|left| left > began) {
                return None;
            }
            fault(Cause::RemovedMember, format!("{name} exited because it has been removed from the cluster."))
                .doubting("Who removed it, and why.")
        }
    };
    let mut trouble = trouble.shown_by([down.proof]).shown_by(down.back.filter(|_| down.exit == Exit::Vanished));
    if down.exit == Exit::Failed(Ending::Removed) && member.left.is_none() {
        trouble = trouble.advising(
            "Keep its data. etcd takes each HTTP status 403 at a peer URL for its removal, also that of a proxy (HTTP_PROXY). \
             If `member list` lacks it, it can come back only as a new member, by `member add`.",
        );
    }
    let trouble = trouble.detailed(detail).shown_by(reason.map(|(proof, _)| proof));
    Some(Trouble { is_over: down.until.is_some(), ..trouble })
}

/// True if several members, and most, exit as removed although no log shows their removal.
fn most_believe_a_removal(logs: &ClusterLogs) -> bool {
    let believers = logs.members.iter().filter(|member| {
        member.left.is_none() && member.downs.iter().any(|down| down.exit == Exit::Failed(Ending::Removed))
    });
    believers.count() >= logs.voters_and_quorum(logs.end).1.max(2)
}
