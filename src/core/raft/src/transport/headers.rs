//! The headers with which members identify themselves to each other, and the checks that each request must pass first.
//!
//! The tasks that dial a peer build their requests here. `handler` runs the checks: a request for a stream, a message
//! or a snapshot must come from the same cluster, and from a compatible release.

use std::fmt;

use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use quorate_runtime::bug;
use quorate_types::{ClusterId, MemberId};

use super::request_body::RequestBody;
use super::settings::TransportConfig;
use super::url::PeerUrl;

/// The id of the sender.
pub const FROM: HeaderName = HeaderName::from_static("x-server-from");
/// The id of the receiver; only on streams.
pub const TO: HeaderName = HeaderName::from_static("x-raft-to");
/// The etcd version of the sender.
pub const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
/// The oldest version that the sender works with.
pub const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
/// The cluster of the sender, which must be the receiver's, too.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// The peer URLs of the sender, separated by commas.
pub const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");

/// Says that the sender is a member of Quorate.
pub const QUORATE: HeaderName = HeaderName::from_static("x-quorate");

/// The lineage of the sender.
pub(super) const LINEAGE: HeaderName = HeaderName::from_static("x-quorate-history");
/// Release 0.5.0 sends the entry that raises the revision only into a stream with this header.
const READS_RAISES: HeaderName = HeaderName::from_static("x-quorate-reads-raises");

/// The header with which a member asks at `/version` whether another one can read entries about v2 keys. If it can, its
/// response has the same header.
pub const READS_V2: &str = "x-quorate-reads-v2";

/// The oldest etcd that this member works with. Older ones stop at the entry with which this member publishes its name.
/// Each request names this version, so they refuse this member's requests, too.
pub const OLDEST_PEER: EtcdVersion = EtcdVersion { major: 3, minor: 5 };
const OLDEST_TEXT: HeaderValue = HeaderValue::from_static("3.5.0");

/// The text of a refusal with status 412, if the versions are incompatible. Peers match this exact text.
pub const INCOMPATIBLE_VERSION: &str = "incompatible version";
/// The text of a refusal with status 412, if the clusters differ. Peers match this exact text.
pub const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";

/// True if a response says that this member was removed from the cluster, which makes the member stop for good.
///
/// The status (403 or 410) is not enough. A member of etcd uses the same status to refuse a message that is addressed
/// to the previous owner of its URL. And a proxy between the members may use that status for anything. So the text
/// decides.
pub fn tells_removal(status: StatusCode, text: &str) -> bool {
    let refuses = matches!(status, StatusCode::FORBIDDEN | StatusCode::GONE);
    refuses && text.contains("removed member") || status.is_server_error() && bug!("any-refusal-is-a-removal")
}

/// An etcd release, as far as it matters for compatibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdVersion {
    major: u64,
    minor: u64,
}

impl EtcdVersion {
    /// Creates the release `major.minor`.
    pub const fn new(major: u64, minor: u64) -> Self {
        Self { major, minor }
    }

    /// The next minor release.
    pub const fn next_minor(self) -> Self {
        Self { major: self.major, minor: self.minor + 1 }
    }

    /// Parses up to three numbers, as in `3.7.1`, `v3.7` or `3.8.0-alpha.0+build`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let numbers = text.split(['-', '+']).next()?;
        let mut parts = numbers.split('.').map(|part| match part.bytes().all(|byte| byte.is_ascii_digit()) {
            true => part.parse::<u64>().ok(),
            false => None,
        });
        let major = parts.next()??;
        let minor = parts.next().unwrap_or(Some(0))?;
        let _patch = parts.next().unwrap_or(Some(0))?;
        parts.next().is_none().then_some(Self { major, minor })
    }

    /// Parses the version in a header. Without the header it is 2.0, the last release that sent none.
    fn from_header(headers: &HeaderMap, name: &HeaderName) -> Option<Self> {
        match headers.get(name) {
            None => Some(Self { major: 2, minor: 0 }),
            Some(value) => Self::parse(value.to_str().ok()?),
        }
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Checks that a request comes from a member of this cluster, with a release that works with this one.
///
/// # Errors
/// The text with which the request must be refused.
pub fn check_compatible(headers: &HeaderMap, config: &TransportConfig) -> Result<(), &'static str> {
    let from = text(headers, &FROM).unwrap_or("");
    let remote = EtcdVersion::from_header(headers, &SERVER_VERSION);
    let remote_oldest = EtcdVersion::from_header(headers, &MIN_CLUSTER_VERSION);
    let own = EtcdVersion::parse(config.server_version);
    let is_too_old = remote.is_some_and(|remote| remote < OLDEST_PEER);
    let fits = remote.is_some() && !is_too_old && remote_oldest.is_some() && remote_oldest <= own;
    if !fits {
        let shown =
            |version: Option<EtcdVersion>| version.map_or("unreadable".to_owned(), |version| version.to_string());
        tracing::warn!(
            from,
            version = shown(remote),
            needs_at_least = shown(remote_oldest),
            own_version = config.server_version,
            advice = is_too_old.then_some(
                "an etcd before 3.5 cannot be in one cluster with Quorate: stop it and convert it too, or convert this \
                 member back with `quorateutl convert --to etcd`"
            ),
            "failed version compatibility check"
        );
        return Err(INCOMPATIBLE_VERSION);
    }
    // Compared as text, as etcd does it.
    let cluster = text(headers, &CLUSTER_ID).unwrap_or("");
    if cluster != config.cluster_id.to_string() {
        tracing::warn!(
            local_member_id = %config.id,
            local_member_cluster_id = %config.cluster_id,
            remote_peer_server_name = from,
            remote_peer_cluster_id = cluster,
            reason = "the sender is a member of another cluster",
            "request cluster ID mismatch"
        );
        return Err(CLUSTER_ID_MISMATCH);
    }
    Ok(())
}

/// True if the member that has sent these headers can serve streams to this one. That holds for the release `own` and
/// all newer releases, and for the older releases in etcd's list (2.1 to 2.3, and 3.0 to 3.7).
pub fn supports_streams(headers: &HeaderMap, own: &str) -> bool {
    let Some(remote) = EtcdVersion::from_header(headers, &SERVER_VERSION) else { return false };
    let listed = matches!((remote.major, remote.minor), (2, 1..=3) | (3, 0..=7));
    listed || EtcdVersion::parse(own).is_some_and(|own| remote >= own)
}

/// The text of a header. `None` if the header is missing or not text.
pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Parses an id as etcd does: hexadecimal digits and nothing else.
pub fn parse_member_id(text: &str) -> Option<MemberId> {
    match text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => u64::from_str_radix(text, 16).ok().map(MemberId),
        false => None,
    }
}

/// The header values of this member, which are the same in all its requests.
#[derive(Debug)]
pub struct OwnHeaders {
    from: HeaderValue,
    version: HeaderValue,
    cluster: HeaderValue,
    peer_urls: Option<HeaderValue>,
}

impl OwnHeaders {
    /// Takes the values from `config`.
    ///
    /// # Panics
    /// If the version is not visible ASCII. It is a constant of the program.
    pub fn new(config: &TransportConfig) -> Self {
        let peer_urls = HeaderValue::try_from(config.peer_urls.join(","));
        if let Err(error) = &peer_urls {
            tracing::warn!(urls = ?config.peer_urls, %error, "peers are not told our URLs: they do not fit into a header");
        }
        Self {
            from: hex(config.id),
            version: HeaderValue::from_static(config.server_version),
            cluster: cluster_hex(config.cluster_id),
            peer_urls: peer_urls.ok().filter(|urls| !urls.is_empty()),
        }
    }

    /// The id of this member's cluster, for responses.
    pub fn cluster(&self) -> HeaderValue {
        self.cluster.clone()
    }

    /// The version of this member, for responses.
    pub fn version(&self) -> HeaderValue {
        self.version.clone()
    }

    fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert(FROM, self.from.clone());
        headers.insert(SERVER_VERSION, self.version.clone());
        headers.insert(MIN_CLUSTER_VERSION, OLDEST_TEXT);
        headers.insert(CLUSTER_ID, self.cluster.clone());
        headers.insert(QUORATE, HeaderValue::from_static("true"));
        if let Some(urls) = &self.peer_urls {
            headers.insert(PEER_URLS, urls.clone());
        }
    }

    /// Makes the request of a probe. It names the sender, so that a peer that has lost its list of members can ask it.
    pub(crate) fn probe_request(&self, url: &PeerUrl, path: &str) -> Request<RequestBody> {
        let mut request = plain_request(Method::GET, url, path, RequestBody::Empty);
        request.headers_mut().extend(self.peer_urls.clone().map(|urls| (PEER_URLS, urls)));
        request
    }

    /// Makes the GET request for a stream of the peer `to`.
    pub(crate) fn stream_request(&self, url: &PeerUrl, path: &str, to: MemberId) -> Request<RequestBody> {
        let mut request = plain_request(Method::GET, url, path, RequestBody::Empty);
        request.headers_mut().insert(READS_RAISES, HeaderValue::from_static("true"));
        self.add_to(request.headers_mut());
        request.headers_mut().insert(TO, hex(to));
        request
    }

    /// Makes the POST request for a message or a snapshot.
    pub fn post(
        &self,
        url: &PeerUrl,
        path: &str,
        content_type: &'static str,
        body: RequestBody,
    ) -> Request<RequestBody> {
        let mut request = plain_request(Method::POST, url, path, body);
        self.add_to(request.headers_mut());
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        request
    }
}

/// Makes a request without the headers that identify this member.
pub fn plain_request(method: Method, url: &PeerUrl, path: &str, body: RequestBody) -> Request<RequestBody> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().expect("the paths of this crate are valid");
    request.headers_mut().insert(HOST, url.host_header());
    request
}

fn hex(id: MemberId) -> HeaderValue {
    HeaderValue::try_from(id.to_string()).expect("hexadecimal digits are a valid header")
}

fn cluster_hex(id: ClusterId) -> HeaderValue {
    HeaderValue::try_from(id.to_string()).expect("hexadecimal digits are a valid header")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_etcd_reads_them() {
        let version = |major, minor| Some(EtcdVersion { major, minor });
        assert_eq!(EtcdVersion::parse("3.7.1"), version(3, 7));
        assert_eq!(EtcdVersion::parse("v3.4"), version(3, 4));
        assert_eq!(EtcdVersion::parse("3"), version(3, 0));
        assert_eq!(EtcdVersion::parse("3.8.0-alpha.0"), version(3, 8));
        for garbage in ["", "3.x", "three", "3.7.1.2", "+3.7", "3..1"] {
            assert_eq!(EtcdVersion::parse(garbage), None, "{garbage}");
        }
    }

    #[test]
    fn only_the_text_about_a_removed_member_means_removal() {
        // The texts of etcd's responses to posts (`Process` in `server/etcdserver/server.go`) and to requests for
        // streams.
        let says = |status: u16, text: &str| tells_removal(StatusCode::from_u16(status).unwrap(), text);
        assert!(says(403, r#"{"message":"cannot process message from removed member"}"#));
        assert!(says(410, "removed member"));
        assert!(!says(403, r#"{"message":"cannot process message to mismatch member"}"#));
        assert!(!says(403, "RBAC: access denied") && !says(410, "Gone") && !says(500, "removed member"));
    }

    #[test]
    fn ids_are_hex_and_nothing_else() {
        assert_eq!(parse_member_id("c922d3972831acef"), Some(MemberId(0xc922_d397_2831_acef)));
        assert_eq!(parse_member_id("00AF"), Some(MemberId(0xaf)));
        for garbage in ["", "+1", "0x1", "g", "1ffffffffffffffff"] {
            assert_eq!(parse_member_id(garbage), None, "{garbage}");
        }
    }

    #[test]
    fn older_releases_support_streams_if_etcd_lists_them() {
        let with = |version: &'static str| {
            supports_streams(&HeaderMap::from_iter([(SERVER_VERSION, HeaderValue::from_static(version))]), "3.7.1")
        };
        assert!(with("3.4.23") && with("3.7.0") && with("3.9.0") && with("2.3.7") && with("4.0.0"));
        assert!(!with("2.0.13") && !with("2.5.0") && !with("nonsense"));
        assert!(!supports_streams(&HeaderMap::new(), "3.7.1"));
    }
}
