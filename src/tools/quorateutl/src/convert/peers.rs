//! Asks the other members whether a conversion would put this member beside a program that it cannot work with.
//!
//! The running member protects itself and its peers too, but then it is converted already, and cut off from its cluster.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use quorate_member::peer_http::{self, PeerConnection};
use quorate_raft::transport::READS_V2;
use quorate_runtime::Rt;
use quorate_store::Member;
use quorate_types::MemberId;

use crate::failure::{Failure, Outcome};
use crate::migrate::Release;

/// How long a member may take to respond.
const ASK_LIMIT: Duration = Duration::from_secs(2);

/// The oldest etcd that can be in one cluster with Quorate.
pub const OLDEST_ETCD: Release = Release(3, 5);

/// What the other members must not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incompatible {
    /// An etcd before [`OLDEST_ETCD`].
    OldEtcd,
    /// Any etcd, for this reason.
    Etcd(String),
    /// Quorate, because it would keep the cluster's version.
    Quorate,
}

/// What runs at a peer URL.
enum Running {
    Nothing,
    Quorate,
    Etcd(Release),
    /// The port is open, and cannot be asked, usually for lack of a certificate.
    Unknown,
}

/// Returns an error if a member other than `own` runs an incompatible program.
pub async fn check(rt: &Rt, own: MemberId, members: &[Member], incompatible: &Incompatible) -> Outcome {
    let others = members.iter().filter(|member| member.id != own);
    for (member, url) in others.flat_map(|member| member.peer_urls.iter().map(move |url| (member, url))) {
        let too_old = || format!("an etcd before {OLDEST_ETCD} cannot be in one cluster with Quorate");
        let lowers = || "the cluster's version can be lowered only while no member of Quorate runs".to_owned();
        let (program, why) = match (ask(rt, url).await, incompatible) {
            (Running::Etcd(release), Incompatible::Etcd(why)) => (format!("etcd {release}"), why.clone()),
            (Running::Etcd(release), Incompatible::OldEtcd) if release < OLDEST_ETCD => {
                (format!("etcd {release}"), too_old())
            }
            (Running::Quorate, Incompatible::Quorate) => ("Quorate".to_owned(), lowers()),
            (Running::Unknown, Incompatible::Etcd(why)) => ("a program that cannot be asked".to_owned(), why.clone()),
            (Running::Unknown, Incompatible::Quorate) => ("a program that cannot be asked".to_owned(), lowers()),
            _ => continue,
        };
        return Err(Failure::new(format!("member {} runs {program} at {url:?}, and {why}", member.id)).advise(
            "Nothing was changed. Stop all members, convert each of them, and then start them. If that member is \
             converted already, or this directory is a copy, run `quorateutl convert --skip-peer-check`",
        ));
    }
    Ok(())
}

async fn ask(rt: &Rt, url: &str) -> Running {
    let headers = HeaderMap::from_iter([(HeaderName::from_static(READS_V2), HeaderValue::from_static("?"))]);
    match peer_http::call(rt, url, Method::GET, "/version", headers, Bytes::new(), ASK_LIMIT).await {
        Ok((_, headers, _)) if headers.contains_key(READS_V2) => Running::Quorate,
        Ok((_, _, body)) => {
            let page: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
            page["etcdserver"].as_str().and_then(Release::of).map_or(Running::Unknown, Running::Etcd)
        }
        Err(_) => match url.strip_prefix("https://") {
            Some(host) if PeerConnection::dial(rt, &format!("http://{host}"), ASK_LIMIT).await.is_ok() => {
                Running::Unknown
            }
            _ => Running::Nothing,
        },
    }
}
