//! Works out which member wrote each line, what the members are called, and which of them form the cluster.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::{Event, Id, Kind, Micros, Note, SECOND};
use crate::member::{Member, Standing};
use crate::read::heap::Stream;
use crate::read::{Error, LogFile};
use crate::words::{count, list};

/// More members than this are not looked at.
const MEMBERS_MAX: usize = 32;

/// With more hosts or files than this, their names are taken to be something else, such as the ids of records.
const PLACES_MAX: usize = 16;

/// The writer of a line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Writer {
    Id(Id),
    /// A member of which only the name is known.
    Named(String),
    /// A member of which only the host or the file is known.
    Place(String),
    Mixed,
}

/// The ids of other members of the same cluster in an event.
fn peers(event: &Event) -> impl Iterator<Item = Id> {
    let is_stranger = matches!(event.fact.kind, Kind::Mismatch | Kind::RemovedCalls);
    let noted = event.fact.notes.iter().filter_map(|note| if let Note::Peer(id) = note { Some(*id) } else { None });
    noted.chain((!is_stranger).then_some(event.fact.peer)).filter(|id| *id != 0)
}

fn name_in(event: &Event) -> Option<&String> {
    event.fact.notes.iter().find_map(|note| if let Note::Name(name) = note { Some(name) } else { None })
}

/// The name that the rotated files of one log share: `a/etcd` for `a/etcd.log.2.gz` and `a/etcd-2024-05-06T07.log`.
fn without_rotation(path: &str) -> &str {
    let name = path.rfind('/').map_or(0, |slash| slash + 1);
    let end = [".log", ".txt", ".json", ".gz", "-20"].iter().filter_map(|part| path[name..].find(part)).min();
    match end.map(|end| &path[..name + end]) {
        // The kubelet numbers the files of a container's restarts.
        Some(stem) if name > 0 && stem[name..].bytes().all(|byte| byte.is_ascii_digit()) => &path[..name - 1],
        Some(stem) => stem,
        None => path,
    }
}

/// The name of a host, or the part of a path that may be a member's name.
fn short(place: &str) -> Option<&str> {
    let mut parts = place.rsplit('/').filter(|name| name.len() > 1);
    let last = parts.clone().next()?;
    let is_of_pod = ["current", "previous"].contains(&last) || place.contains("pods/");
    let pod = parts.find(|name| is_of_pod && !["current", "previous", "logs", "etcd"].contains(name));
    // The kubelet's directories are called namespace_pod_id.
    Some(pod.map_or(last, |pod| pod.split('_').nth(1).unwrap_or(pod)))
}

/// The writer of each event of a stream, as far as the stream itself shows it.
fn writers(events: &[&Event], place: &str) -> Vec<Writer> {
    let ids: Vec<Id> = events.iter().map(|event| event.fact.own).filter(|id| *id != 0).collect();
    let turns = ids.windows(2).filter(|pair| pair[0] != pair[1]).count();
    let goes_back = |pair: &[&Event]| pair[1].at < pair[0].at - SECOND;
    let files = 1 + events.windows(2).filter(|pair| goes_back(pair)).count();
    if turns > BTreeSet::from_iter(&ids).len() + files {
        let of = |event: &&Event| match (event.fact.own, name_in(event)) {
            (0, Some(name)) if event.fact.kind == Kind::Boot => Writer::Named(name.clone()),
            (0, _) => Writer::Mixed,
            (id, _) => Writer::Id(id),
        };
        return events.iter().map(of).collect();
    }
    // One process, or one of several files that were joined.
    let mut is_booting = false;
    let parts = events.chunk_by(|before, event| {
        is_booting = before.fact.kind == Kind::Boot || (is_booting && before.fact.kind.is_plain());
        !goes_back(&[before, event]) && (event.fact.kind != Kind::Boot || is_booting)
    });
    let mut last = ids.first().map_or_else(|| Writer::Place(place.to_owned()), |id| Writer::Id(*id));
    let mut writers = Vec::new();
    for part in parts {
        let first_id = part.iter().map(|event| event.fact.own).find(|id| *id != 0).map(Writer::Id);
        let name = || part.iter().find_map(|event| name_in(event)).cloned().map(Writer::Named);
        last = first_id.or_else(name).unwrap_or(last);
        for event in part {
            if event.fact.own != 0 {
                last = Writer::Id(event.fact.own);
            }
            let is_about_itself = event.fact.kind.failure().is_some() && last == Writer::Id(event.fact.peer);
            writers.push(if is_about_itself { Writer::Mixed } else { last.clone() });
        }
    }
    writers
}

/// Groups the events by their writers. The events of each stay in the order of the files and their lines.
pub fn members(streams: Vec<Stream>, files: &[LogFile]) -> Vec<Member> {
    let mut logs = BTreeMap::<Writer, (Member, BTreeSet<String>)>::new();
    let has_members = streams.iter().any(|stream| stream.is_members);
    // The places of which a member is known to have written a line.
    let mut sure = BTreeSet::new();
    for mut stream in streams {
        // Clients quote the errors of members.
        if has_members && !stream.is_members {
            stream.events.retain(|(event, _)| event.fact.kind != Kind::TimedOut);
        }
        let file = without_rotation(&files[stream.file as usize].name);
        let place = if stream.source.is_empty() { file } else { &stream.source };
        sure.extend(stream.is_members.then(|| place.to_owned()));
        let writers = writers(&Vec::from_iter(stream.events.iter().map(|(event, _)| event)), place);
        for (writer, (event, _)) in writers.into_iter().zip(stream.events) {
            let (member, places) = logs.entry(writer).or_default();
            member.lacks_zone |= stream.lacks_zone;
            member.is_coarse |= stream.is_coarse;
            member.events.push(event);
            if !places.contains(place) {
                places.insert(place.to_owned());
            }
        }
    }
    let mut by_size: Vec<_> = logs.iter().map(|(writer, (member, _))| (member.events.len(), writer.clone())).collect();
    by_size.sort();
    by_size.iter().rev().skip(4 * MEMBERS_MAX).for_each(|(_, writer)| drop(logs.remove(writer)));

    let names = names(&logs);
    let known: BTreeSet<Id> = logs.values().flat_map(|(member, _)| &member.events).flat_map(peers).collect();
    let unsure: Vec<Writer> =
        logs.keys().filter(|writer| !matches!(writer, Writer::Id(_) | Writer::Mixed)).cloned().collect();
    for writer in unsure {
        // A host or a file is a member of its own only if a member wrote there, and if the cluster has room for it.
        let is_no_member = || {
            let is_listed =
                logs.values().flat_map(|(member, _)| member.notes()).any(|note| matches!(note, Note::Peer(_)));
            let is_full = is_listed && known.iter().all(|id| logs.contains_key(&Writer::Id(*id)));
            let Writer::Place(place) = &writer else { return false };
            is_full || logs.len() > PLACES_MAX || (has_members && !sure.contains(place))
        };
        let found = recognise(&writer, &logs, &names, &known);
        if let Some(found) = found.or_else(|| is_no_member().then_some(Writer::Mixed)) {
            let (part, places) = logs.remove(&writer).unwrap_or_default();
            let (member, all_places) = logs.entry(found).or_default();
            member.lacks_zone |= part.lacks_zone;
            member.is_coarse |= part.is_coarse;
            member.events.extend(part.events);
            all_places.extend(places);
        }
    }
    let shared = |place: &String| logs.values().filter(|(_, places)| places.contains(place)).count() > 1;
    let own_places: Vec<_> =
        logs.values().map(|(_, places)| places.iter().find(|place| !shared(place)).cloned()).collect();
    let mut members = Vec::new();
    for ((writer, (mut member, places)), own_place) in logs.into_iter().zip(own_places) {
        let short = |place: &String| short(place).map(str::to_owned);
        member.events.sort_by_key(|event| (event.file, event.first_line));
        (member.id, member.name) = match writer {
            Writer::Id(id) => {
                let name = names.get(&id).cloned().or(own_place.as_ref().and_then(short));
                (id, name.unwrap_or_else(|| format!("{id:x}")))
            }
            Writer::Named(name) => (0, name),
            Writer::Place(_) => (0, places.first().and_then(short).unwrap_or_else(|| "this member".to_owned())),
            Writer::Mixed => {
                member.standing = Standing::Mixed;
                (0, "some member".to_owned())
            }
        };
        members.push(member);
    }
    let unlogged = known.into_iter().filter(|id| members.iter().all(|member| member.id != *id)).take(MEMBERS_MAX);
    let name = |id| names.get(&id).cloned().unwrap_or_else(|| format!("{id:x}"));
    members.extend(unlogged.map(|id| Member { id, name: name(id), ..Member::default() }).collect::<Vec<_>>());
    members
}

/// The names of members: from their own logs, or from the URL that `--initial-cluster` has for them.
fn names(logs: &BTreeMap<Writer, (Member, BTreeSet<String>)>) -> BTreeMap<Id, String> {
    let notes = || logs.values().flat_map(|(member, _)| member.notes());
    let initial: BTreeMap<&String, &String> =
        notes().filter_map(|note| if let Note::Initial(name, url) = note { Some((url, name)) } else { None }).collect();
    let by_url =
        notes().filter_map(|note| if let Note::Url(id, url) = note { Some((*id, *initial.get(url)?)) } else { None });
    let own = logs.iter().filter_map(|(writer, (member, _))| match writer {
        Writer::Id(id) => Some((*id, member.events.iter().rev().find_map(name_in)?)),
        _ => None,
    });
    by_url.chain(own).map(|(id, name)| (id, name.clone())).collect()
}

/// Finds the member that wrote lines without an id: by its name, by its host or file, or as the only one that is left.
fn recognise(
    writer: &Writer,
    logs: &BTreeMap<Writer, (Member, BTreeSet<String>)>,
    names: &BTreeMap<Id, String>,
    known: &BTreeSet<Id>,
) -> Option<Writer> {
    let (part, places) = &logs[writer];
    let about_others = part.events.iter().filter(|event| {
        event.fact.kind.failure().is_some() || event.fact.kind == Kind::Reachable || event.fact.kind == Kind::ClockAhead
    });
    let others: BTreeSet<Id> = about_others.map(|event| event.fact.peer).collect();
    let begin = part.events[0].at;
    let distance =
        |member: &Member| member.events.iter().map(|event| (event.at - begin).abs()).min().unwrap_or(Micros::MAX);
    let has_ended = |member: &Member| {
        let mut kinds = member.events.iter().filter(|event| event.at < begin).map(|event| event.fact.kind);
        kinds
            .rfind(|kind| kind.is_start() || matches!(kind, Kind::Stopping | Kind::Ended(_)))
            .is_some_and(|kind| !kind.is_start())
    };
    let is_unknown = |name: &String| names.values().all(|known| known != name);
    let has_one_id =
        logs.iter().filter(|(other, (_, its))| matches!(other, Writer::Id(_)) && its == places).count() == 1;
    let fits = |other: &Writer, other_places: &BTreeSet<String>| match (writer, other) {
        (_, Writer::Id(id)) if others.contains(id) => false,
        // A start under a name that no member has may be a mistake, so its file decides.
        (Writer::Named(name), Writer::Id(id)) if names.contains_key(id) => {
            names[id] == *name
                || (is_unknown(name) && has_one_id && places == other_places && has_ended(&logs[other].0))
        }
        (Writer::Place(host), Writer::Id(id)) if names.get(id) == Some(host) => true,
        (Writer::Place(host), Writer::Id(_)) if other_places.iter().any(|place| short(place) == Some(host)) => true,
        (_, Writer::Id(_)) | (Writer::Place(_), Writer::Named(_)) => !places.is_disjoint(other_places),
        _ => false,
    };
    let fitting = logs.iter().filter(|(other, (_, places))| fits(other, places));
    // After a replacement, a start under the old name is the new member's.
    let successor = |other: &Writer| {
        logs.values().find_map(|(member, _)| {
            let earlier = member.events.iter().filter(|event| event.at < begin);
            let mut since =
                earlier.skip_while(|it| it.fact.kind != Kind::Removed || *other != Writer::Id(it.fact.peer));
            since.find(|event| event.fact.kind == Kind::Added).map(|event| Writer::Id(event.fact.peer))
        })
    };
    if let Some((other, _)) = fitting.min_by_key(|(other, (member, _))| (successor(other).is_some(), distance(member)))
    {
        return Some(successor(other).filter(|new| !logs.contains_key(new)).unwrap_or_else(|| other.clone()));
    }
    let is_left = |id: &&Id| match writer {
        Writer::Named(name) if names.contains_key(id) => names[id] == *name,
        _ => others.len() >= 2 && !others.contains(id),
    };
    match known.iter().filter(is_left).collect::<Vec<_>>()[..] {
        [id] => Some(Writer::Id(*id)),
        _ => None,
    }
}

/// Keeps the members of one cluster, and those of others that have talked to it. Returns its id, and whether the
/// logs have other clusters.
pub fn keep_one_cluster(
    members: &mut Vec<Member>,
    wanted: Option<Id>,
    doubts: &mut Vec<String>,
) -> Result<(Option<Id>, bool), Error> {
    let clusters: Vec<BTreeSet<Id>> = members.iter().map(|member| member.clusters().collect()).collect();
    let knows: Vec<BTreeSet<Id>> =
        members.iter().map(|member| member.events.iter().flat_map(peers).collect()).collect();
    let logs_of = |cluster: Id| (0..members.len()).filter(|&at| clusters[at].contains(&cluster)).collect::<Vec<_>>();
    let all: BTreeSet<Id> = clusters.iter().flatten().copied().collect();
    let weight = |cluster: &Id| {
        let events = logs_of(*cluster).into_iter().flat_map(|at| &members[at].events);
        (logs_of(*cluster).len(), events.filter(|event| !event.fact.kind.is_plain()).count())
    };
    let listed = |ids: &BTreeSet<Id>| list(ids.iter().map(|id| format!("{id:x}")));
    let chosen = match wanted {
        Some(id) if all.contains(&id) => Some(id),
        Some(_) if all.is_empty() => return Err(Error::NoSuchCluster("no id of a cluster".to_owned())),
        Some(_) => return Err(Error::NoSuchCluster(listed(&all))),
        None => all.iter().copied().take(MEMBERS_MAX).max_by_key(weight),
    };
    let mut has_others = false;
    if let Some(chosen) = chosen {
        let ours = logs_of(chosen);
        let theirs: Vec<usize> =
            (0..members.len()).filter(|at| !clusters[*at].is_empty() && !ours.contains(at)).collect();
        let is_known_by = |some: &[usize], id| some.iter().any(|&at| knows[at].contains(&id));
        let is_ours = |at: &usize| {
            let id = members[*at].id;
            ours.contains(at) || is_known_by(&ours, id) || !(theirs.contains(at) || is_known_by(&theirs, id))
        };
        let strangers: Vec<usize> = (0..members.len()).filter(|at| !is_ours(at)).collect();
        let has_met = |member: &Member| member.events.iter().any(|event| event.fact.kind == Kind::Mismatch);
        let other_clusters: BTreeSet<Id> = strangers.iter().flat_map(|&at| clusters[at].iter().copied()).collect();
        has_others = !other_clusters.is_empty();
        if has_others {
            let logs = count(strangers.iter().filter(|&&at| members[at].has_log()).count(), "member");
            doubts.push(format!(
                "What happened in another cluster, {}, of which the files have {logs} too. Choose it with --cluster.",
                listed(&other_clusters)
            ));
        }
        for &at in &ours {
            let Some(last) = members[at].events.last() else { continue };
            // In a file of several members, a later start may be anybody's.
            if ours.iter().any(|&other| other != at && members[other].events.iter().any(|it| it.file == last.file)) {
                continue;
            }
            let later = strangers.iter().flat_map(|&stranger| &members[stranger].events);
            let mut starts = later.filter(|event| event.file == last.file && event.first_line > last.first_line);
            members[at].next_cluster =
                starts.find_map(|event| event.fact.kind.is_start().then(|| event.fact.cluster())?);
        }
        for &at in strangers.iter().rev() {
            if has_met(&members[at]) {
                members[at].standing = Standing::Foreign;
                members[at].events.retain(|event| event.fact.kind == Kind::Mismatch);
            } else {
                members.remove(at);
            }
        }
    }
    if members.len() > MEMBERS_MAX {
        doubts.push(format!("What more than {MEMBERS_MAX} members did: those with the shortest logs are left out."));
        members.sort_by_key(|member| usize::MAX - member.events.len());
        members.truncate(MEMBERS_MAX);
    }
    members.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
    for same in members.chunk_by_mut(|one, other| one.name == other.name).filter(|same| same.len() > 1) {
        let is_one_ours = same.iter().filter(|member| member.standing == Standing::Member).count() == 1;
        for member in
            same.iter_mut().filter(|member| member.id != 0 && !(is_one_ours && member.standing == Standing::Member))
        {
            member.name = format!("{}/{:.4}", member.name, format!("{:x}", member.id));
        }
    }
    Ok((chosen, has_others))
}
