//! Compares the data of members by their hashes. A hash reads all rows, so no more members are asked than needed.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::etcdserverpb::HashKvRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_types::Error;
use serde_json::Value;

use super::ask::Prober;
use super::facts::{Facts, HashVerdict, MemberFacts};
use super::look::Look;
use crate::client::page::PageRequest;

/// Whose hashes are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compared {
    /// Nobody's.
    Nothing,
    /// Each learner's with that of one voter.
    Learners,
    /// All that respond.
    All,
}

/// Two hashes can be compared if both their revisions are equal.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Hash {
    /// The hashed revision, and the compacted one.
    revisions: (i64, i64),
    sum: u64,
}

const NEEDS_ROOT: &str = "hashes need the role root (--user)";

/// Sets the verdict of the members that are compared. `limit` is the time for one hash.
pub async fn compare(prober: &Prober<'_>, facts: &mut Facts, compared: Compared, limit: Duration) {
    let responding = (0..facts.members.len()).filter(|at| facts.members[*at].look().is_some());
    let (learners, mut voters): (Vec<usize>, Vec<usize>) =
        responding.partition(|at| facts.members[*at].listed.is_learner);
    if compared == Compared::Nothing || (compared == Compared::Learners && learners.is_empty()) {
        return;
    }
    if compared == Compared::Learners {
        // The work of hashing is spared to the leader, and to a member that is behind.
        let burden = |member: &MemberFacts| (facts.is_behind(member), member.look().is_some_and(Look::leads));
        voters.sort_by_key(|at| burden(&facts.members[*at]));
        voters.truncate(1);
    }
    let chosen: Vec<usize> = voters.iter().chain(&learners).copied().collect();
    let members: Vec<&MemberFacts> = chosen.iter().map(|at| &facts.members[*at]).collect();
    let common = members.iter().filter_map(|member| member.look()).map(Look::revision).min().unwrap_or(0).cast_signed();
    let (mut hashes, mut have_differed) = (Vec::<Result<Hash, String>>::new(), false);
    // A compaction may be under way. If it was at the newest revision, only 0 names that revision for all members.
    for revision in [common, 0, common] {
        let told = join_all(members.iter().map(|member| hash(prober, member, revision, limit))).await;
        // A member that fails now does not take back a difference.
        if have_differed && told.iter().flatten().count() < hashes.iter().flatten().count() {
            break;
        }
        hashes = told;
        let mut revisions = hashes.iter().flatten().map(|hash| hash.revisions);
        let is_comparable = revisions.next().is_none_or(|first| revisions.all(|other| other == first));
        let is_complete = !hashes.iter().any(|hash| hash.as_ref().is_err_and(|why| why.contains("compacted")));
        // The hash of a compaction counts other rows if its revision has deleted the last key. 0 never names such a hash.
        let some = |is: &dyn Fn(&Hash) -> bool| hashes.iter().flatten().any(is);
        let is_midway = some(&|hash| hash.revisions.1 >= common) && some(&|hash| hash.revisions.1 < common);
        if revision == 0 && have_differed && is_midway {
            break;
        }
        have_differed = is_comparable && some(&|one| some(&|other| one.sum != other.sum));
        if is_comparable && is_complete && (revision == 0 || !have_differed) {
            break;
        }
    }
    for (at, verdict) in chosen.into_iter().zip(verdicts(&hashes, voters.len())) {
        facts.members[at].hash = Some(verdict);
    }
}

/// Judges each hash by that of most voters. The first `voters` hashes are theirs. If no hash has the most votes, all
/// voters differ.
fn verdicts(hashes: &[Result<Hash, String>], voters: usize) -> Vec<HashVerdict> {
    let of_voters = hashes[..voters].iter().flatten();
    let votes = |hash: &Hash| of_voters.clone().filter(|other| *other == hash).count();
    let reference = of_voters.clone().max_by_key(|hash| votes(hash));
    let is_tied = |best: &Hash| {
        of_voters.clone().any(|other| other.revisions == best.revisions && other != best && votes(other) == votes(best))
    };
    let verdict = |hash: &Result<Hash, String>| match (hash, reference) {
        (Err(why), _) => HashVerdict::Unknown(why.clone()),
        (_, None) => HashVerdict::Unknown("no voter has told its hash".into()),
        (Ok(hash), Some(best)) if hash.revisions != best.revisions => {
            HashVerdict::Unknown("the members have compacted at different revisions just now".into())
        }
        (Ok(hash), Some(best)) if hash == best && !is_tied(best) => HashVerdict::Agrees(hash.revisions.0),
        (Ok(hash), _) => HashVerdict::Differs(hash.revisions.0),
    };
    hashes.iter().map(verdict).collect()
}

async fn hash(prober: &Prober<'_>, member: &MemberFacts, revision: i64, limit: Duration) -> Result<Hash, String> {
    let hashed = |current: i64| if revision == 0 { current } else { revision };
    if !member.listed.is_learner {
        let asking = prober.call(&member.endpoint, limit, async |it| {
            MaintenanceClient::with_origin(it.clone(), it.origin()).hash_kv(HashKvRequest { revision }).await
        });
        let response = asking.await.map_err(|status| {
            let is_refused =
                [Error::PermissionDenied, Error::UserEmpty].iter().any(|it| it.message() == status.message());
            if is_refused { NEEDS_ROOT } else { status.message() }.to_owned()
        })?;
        let revisions = (hashed(response.header.unwrap_or_default().revision), response.compact_revision);
        return Ok(Hash { revisions, sum: response.hash.into() });
    }
    // A learner refuses that call. Quorate has a page for it, and etcd responds at its peer port.
    let (path, body) = (format!("/debug/hashkv?revision={revision}"), format!(r#"{{"revision":{revision}}}"#));
    let (url, request, hint) = match member.listed.peer_ur_ls.first() {
        Some(peer_url) if member.look().and_then(Look::is_quorate) != Some(true) => {
            let request = PageRequest { path: "/members/hashkv", token: None, body: &body };
            (peer_url, request, ". It tells its hash only at its peer port, which may need a peer's --cert")
        }
        _ => (&member.endpoint, PageRequest { path: &path, token: prober.token.as_deref(), body: "" }, ""),
    };
    let page = prober.page(url, request, limit).await.page.map_err(|why| why + hint)?;
    match (page.status(), serde_json::from_str::<Value>(&page.body)) {
        (200, Ok(json)) => {
            let current = json["hash_revision"].as_i64().or(json["header"]["revision"].as_i64()).unwrap_or(0);
            let revisions = (hashed(current), json["compact_revision"].as_i64().unwrap_or(0));
            Ok(Hash { revisions, sum: json["hash"].as_u64().unwrap_or(0) })
        }
        (401, _) => Err(NEEDS_ROOT.into()),
        _ => Err(page.body.trim().chars().take(200).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::HashVerdict::{Agrees, Differs, Unknown};
    use super::*;

    #[test]
    fn most_voters_decide_and_a_tie_clears_none() {
        let of = |sums: &[u64], voters| {
            verdicts(&sums.iter().map(|sum| Ok(Hash { revisions: (9, 3), sum: *sum })).collect::<Vec<_>>(), voters)
        };
        assert_eq!(of(&[1, 2, 1, 2], 3), [Agrees(9), Differs(9), Agrees(9), Differs(9)]);
        assert_eq!(of(&[1, 2], 2), [Differs(9), Differs(9)]);
        assert_eq!(of(&[1, 1], 1), [Agrees(9), Agrees(9)]);
        let apart = [(9, 3), (9, 4)].map(|revisions| Ok(Hash { revisions, sum: 1 }));
        assert!(matches!(verdicts(&apart, 1)[1], Unknown(_)));
    }
}
