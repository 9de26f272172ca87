//! Examines a cluster: finds its members from the user's endpoints, and looks at each of them twice.

use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use quorate_proto::etcdserverpb::Member;
use quorate_runtime::join;
use quorate_tls::Validity;
use quorate_types::secrets::shown_value;

use super::ask::{Glance, Prober, members_in};
use super::facts::{Absence, Door, Facts, MemberFacts};
use super::look::Look;

/// Examines the cluster. `sample` is the time between the two looks.
pub async fn examine(prober: &Prober<'_>, endpoints: &[String], sample: Duration) -> Facts {
    let glances = join_all(endpoints.iter().map(|url| prober.glance(url))).await;
    let mut given: Vec<(&String, Glance)> = endpoints.iter().zip(glances).collect();
    let mut lacks_login = given.iter().any(|(_, glance)| glance.lacks_login);
    let (listed, cluster_id, peer_urls) = list_members(prober, &given).await;
    given.retain(|(url, _)| !peer_urls.contains(url));
    let is_listed = !listed.is_empty();
    let is_member = |look: &Look, member: &Member| {
        look.id() == Some(member.id) && look.cluster_id().zip(cluster_id).is_none_or(|(its, ours)| its == ours)
    };

    let mut members = match is_listed {
        true => {
            join_all(listed.iter().map(|member| find(prober, member, &given, |look| is_member(look, member)))).await
        }
        false => given.iter().map(|(url, glance)| unlisted(url, glance)).collect(),
    };
    members.sort_by_key(|member| (member.name(), member.listed.id));
    members.dedup_by(|later, first| later.listed.id != 0 && later.listed.id == first.listed.id);
    let is_known = |url: &str| {
        let is_same = |other: &String| other == url || other.split_once("://").is_some_and(|(_, rest)| rest == url);
        !is_listed || listed.iter().any(|member| member.client_ur_ls.iter().any(is_same))
    };
    let stray = |(url, glance): &(&String, Glance)| match &glance.look {
        Ok(look) if listed.iter().any(|member| is_member(look, member)) => None,
        Ok(_) => Some((shown_value("", url), Absence::Foreign)),
        Err(absence) => Some((shown_value("", url), absence.clone())),
    };
    let strays = given.iter().filter(|(url, _)| !is_known(url)).filter_map(stray).collect();

    // A read that times out must not lengthen the sample.
    let second_glances = async {
        prober.rt.sleep(sample).await;
        join_all(
            members.iter().map(|member| OptionFuture::from(member.look().map(|_| prober.glance(&member.endpoint)))),
        )
        .await
    };
    let (glances, tried) =
        join!(second_glances, join_all(members.iter().map(|member| try_ports(prober, member.clone()))));
    let mut members = tried;
    for (member, glance) in members.iter_mut().zip(glances) {
        let (Ok([_, last]), Some(glance)) = (&mut member.looks, glance) else { continue };
        lacks_login |= glance.lacks_login;
        match glance.look {
            Ok(look) if look.id() == last.id() => *last = look,
            // The endpoint is a proxy that has chosen another member this time.
            Ok(_) => {}
            Err(absence) => member.looks = Err(absence),
        }
    }

    let security = &prober.options.security;
    let own = [
        ("cert", Validity::of_chain(prober.rt, &security.cert)),
        ("cacert", Validity::of_authority(prober.rt, &security.cacert, &security.cert)),
    ];
    let own_certificates = own.into_iter().filter_map(|(flag, read)| Some((flag, read.ok()?))).collect();
    let mut facts = Facts { now: prober.rt.wall_now(), members, is_listed, strays, lacks_login, own_certificates };
    facts.doubt_learners();
    facts
}

/// The members, the id of their cluster, and those of the user's endpoints that are peer URLs.
///
/// The list is the newest one of the cluster that most endpoints belong to. If no endpoint tells one, they may be peer
/// URLs: an etcd that has started without a quorum responds only there.
async fn list_members<'a>(
    prober: &Prober<'_>,
    given: &[(&'a String, Glance)],
) -> (Vec<Member>, Option<u64>, Vec<&'a String>) {
    let looks = given.iter().filter_map(|(_, glance)| glance.look.as_ref().ok());
    let weight =
        |look: &&Look| (looks.clone().filter(|other| other.cluster_id() == look.cluster_id()).count(), look.applied());
    if let Some(best) = looks.clone().filter(|look| !look.members.is_empty()).max_by_key(weight) {
        return (best.members.clone(), best.cluster_id(), Vec::new());
    }
    let unknown = given.iter().filter(|(_, glance)| matches!(glance.look, Err(Absence::Unreachable(_))));
    let asking =
        unknown.map(|(url, _)| async move { Some((*url, members_in(&prober.peer_port(url).await.page.ok()?)?)) });
    let (urls, lists): (Vec<_>, Vec<_>) = join_all(asking).await.into_iter().flatten().unzip();
    (lists.into_iter().next().unwrap_or_default(), None, urls)
}

/// Finds the responses of a listed member: at its own URLs, or else at one of the user's endpoints. Those may be load
/// balancers, which mix the responses of several members.
async fn find(
    prober: &Prober<'_>,
    listed: &Member,
    given: &[(&String, Glance)],
    is_it: impl Fn(&Look) -> bool,
) -> MemberFacts {
    let mut listed = listed.clone();
    if listed.name.is_empty() {
        listed.name = format!("{:x}", listed.id);
    }
    let facts = |url: &str, glance: &Glance| {
        let look = glance.look.clone().and_then(|look| if is_it(&look) { Ok(look) } else { Err(Absence::Foreign) });
        with_certificate(MemberFacts::new(listed.clone(), url.to_owned(), look), glance)
    };
    let at_given =
        given.iter().find(|(_, glance)| glance.look.as_ref().is_ok_and(&is_it)).map(|(url, glance)| facts(url, glance));
    let facts = &facts;
    let tried = join_all(listed.client_ur_ls.iter().map(|url| async move {
        match given.iter().find(|(known, _)| *known == url) {
            Some((_, glance)) => facts(url, glance),
            None => facts(url, &prober.glance(url).await),
        }
    }));
    let best = tried.await.into_iter().chain(at_given).min_by_key(|member| member.looks.is_err());
    best.unwrap_or_else(|| MemberFacts::new(listed.clone(), String::new(), Err(Absence::NotStarted)))
}

/// An endpoint as a member, if there is no list.
fn unlisted(url: &str, glance: &Glance) -> MemberFacts {
    let look = glance.look.as_ref().ok();
    let listed = Member {
        id: look.and_then(Look::id).unwrap_or(0),
        name: look.and_then(|look| look.flag("name")).map_or_else(|| shown_value("", url), str::to_owned),
        is_learner: look.is_some_and(Look::is_learner),
        ..Member::default()
    };
    with_certificate(MemberFacts::new(listed, url.to_owned(), glance.look.clone()), glance)
}

fn with_certificate(mut member: MemberFacts, glance: &Glance) -> MemberFacts {
    member.certificates.extend(glance.certificate.clone().map(|validity| ("cert-file", validity)));
    member
}

/// Makes a linearizable read, and tries the member's ports as a stranger.
async fn try_ports(prober: &Prober<'_>, mut member: MemberFacts) -> MemberFacts {
    let Member { client_ur_ls, peer_ur_ls, is_learner, .. } = &member.listed;
    let should_read = member.has_leader() && !is_learner;
    let doors = client_ur_ls.iter().filter(|_| member.looks.is_ok()).map(|url| prober.doors(url));
    let peers = peer_ur_ls.iter().map(|url| async move { join!(prober.peer_port(url), prober.is_local(url)) });
    let reading = async { !should_read || prober.serves_reads(&member.endpoint).await };
    let (serves_reads, doors, peers) = join!(reading, join_all(doors), join_all(peers));
    (member.serves_reads, member.doors) = (serves_reads, doors.concat());
    for (visit, is_local) in peers {
        let is_open = visit.page.is_ok_and(|page| members_in(&page).is_some());
        member.has_peer_port |= is_open || visit.certificate.is_some();
        member.doors.extend((is_open && !is_local).then_some(Door::Peers));
        member.certificates.extend(visit.certificate.map(|validity| ("peer-cert-file", validity)));
    }
    member
}
