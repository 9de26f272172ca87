//! Makes the ids of members, clusters and requests. Members and clusters get the ids that etcd derives from the same
//! settings. `bootstrap` and `membership` make the ids of members and clusters, and `proposer` makes the ids of
//! requests.
//!
//! Source: etcd `server/etcdserver/api/membership/member.go`, `cluster.go`; `pkg/idutil/id.go`.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_runtime::clock::WallTime;
use quorate_types::{ClusterId, MemberId};
use sha1::{Digest, Sha1};

/// The id of an initial member: the first eight bytes of the SHA-1 of its peer URLs (sorted and concatenated) and the
/// cluster's token.
pub fn initial_member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url.as_bytes());
    }
    hash.update(token.as_bytes());
    MemberId(first_eight(&hash.finalize()))
}

/// The id of a member that is added at `now`. It is derived like [`initial_member_id`], with the Unix time in seconds
/// instead of the token.
pub(crate) fn added_member_id(peer_urls: &[String], now: WallTime) -> MemberId {
    initial_member_id(peer_urls, &(now.unix_millis() / 1000).to_string())
}

/// The id of a cluster: the first eight bytes of the SHA-1 of its initial members' ids, in ascending order and
/// big-endian.
pub fn cluster_id(initial_members: &[MemberId]) -> ClusterId {
    let mut ids: Vec<u64> = initial_members.iter().map(|id| id.0).collect();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    ClusterId(first_eight(&hash.finalize()))
}

fn first_eight(digest: &[u8]) -> u64 {
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 has twenty bytes"))
}

/// Makes ids for requests that are unique in the cluster.
///
/// From the highest bit on, an id has 16 bits of the member's id, and a counter of 48 bits. Each start draws the counter's
/// first value, because these ids also tell lineages apart, and two machines can start with the same wall clock.
#[derive(Debug)]
pub struct RequestIds {
    next: AtomicU64,
}

impl RequestIds {
    /// Makes ids for `member`, from a random number.
    pub fn new(member: MemberId, drawn: u64) -> Self {
        Self { next: AtomicU64::new((member.0 & 0xffff) << 48 | drawn & ((1 << 47) - 1)) }
    }

    /// The next id. Never 0.
    pub fn next(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(list: &[&str]) -> Vec<String> {
        list.iter().map(|url| (*url).to_owned()).collect()
    }

    #[test]
    fn ids_are_those_that_etcd_prints() {
        let localhost = initial_member_id(&urls(&["http://localhost:2380"]), "etcd-cluster");
        assert_eq!(localhost.to_string(), "8e9e05c52164694d");
        assert_eq!(initial_member_id(&urls(&["http://10.0.8.4:2380"]), "etcd-cluster").to_string(), "a7a710e533cab390");
        assert_eq!(cluster_id(&[localhost]).to_string(), "cdf818194e3a8c32");
    }

    #[test]
    fn the_order_of_urls_does_not_matter() {
        let one = initial_member_id(&urls(&["http://b:1", "http://a:1"]), "t");
        assert_eq!(one, initial_member_id(&urls(&["http://a:1", "http://b:1"]), "t"));
    }

    #[test]
    fn request_ids_differ_between_members_and_starts() {
        let ids = RequestIds::new(MemberId(0xacef), 0x500);
        assert_eq!(ids.next(), 0xacef_0000_0000_0501);
        assert_eq!(ids.next(), 0xacef_0000_0000_0502);
        let later = RequestIds::new(MemberId(0xacef), 0xffff_8000_0000_0600);
        assert_eq!(later.next(), 0xacef_0000_0000_0601);
    }
}
