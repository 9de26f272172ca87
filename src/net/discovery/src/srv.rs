//! Discovery by DNS: service records (RFC 2782) name the members of a cluster, or its servers for clients.
//!
//! | for | with TLS | without |
//! |---|---|---|
//! | members | `_etcd-server-ssl._tcp.DOMAIN` | `_etcd-server._tcp.DOMAIN` |
//! | clients | `_etcd-client-ssl._tcp.DOMAIN` | `_etcd-client._tcp.DOMAIN` |
//!
//! If `--discovery-srv-name` is set, its value is appended to the service, as in `_etcd-server-NAME._tcp.DOMAIN`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quorate_runtime::net::{Net, SrvRecord};
use quorate_types::{Url, io_error_text};

use crate::InitialCluster;

/// The domain and the service name under which service records are looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvDomain {
    /// The domain (`--discovery-srv`).
    pub domain: String,
    /// The service name (`--discovery-srv-name`); may be empty.
    pub service_name: String,
}

impl SrvDomain {
    /// The two kinds of records for a service, with their scheme. Those for TLS come first.
    fn services(&self, service: &str) -> [(&'static str, String); 2] {
        let suffix = if self.service_name.is_empty() { String::new() } else { format!("-{}", self.service_name) };
        [("https", format!("{service}-ssl{suffix}")), ("http", format!("{service}{suffix}"))]
    }

    async fn look_up(&self, net: &(impl Net + ?Sized), service: &str) -> Result<Vec<SrvRecord>, String> {
        net.lookup_srv(format!("_{service}._tcp.{}", self.domain)).await.map_err(|error| io_error_text(&error))
    }
}

/// Returns the endpoints of a cluster's servers, in the order in which a client should try them.
///
/// # Errors
/// Both look-ups have failed, the one for TLS and the one without. The text is etcd's.
pub async fn clients(net: &(impl Net + ?Sized), domain: &str, service_name: &str) -> Result<Vec<String>, String> {
    let place = SrvDomain { domain: domain.to_owned(), service_name: service_name.to_owned() };
    let (mut endpoints, mut errors) = (Vec::new(), Vec::new());
    for (scheme, service) in place.services("etcd-client") {
        match place.look_up(net, &service).await {
            Ok(records) => endpoints.extend(records.iter().map(|record| url(scheme, record))),
            Err(error) => errors.push(error),
        }
    }
    match &errors[..] {
        [https, http] => Err(format!("dns lookup errors: {https} and {http}")),
        _ => Ok(endpoints),
    }
}

/// Returns the initial members of a cluster, as the records name them. `name` and `advertised` belong to this member.
///
/// A record stands for this member if its target resolves to the same address as one of this member's peer URLs. The
/// records do not tell the names of the others, so they are called `0`, `1` and so on, until they publish their names.
///
/// # Errors
/// No member was found, or this one is not among them. The text is etcd's.
pub async fn initial_cluster(
    net: &(impl Net + ?Sized),
    place: &SrvDomain,
    name: &str,
    advertised: &[String],
) -> Result<InitialCluster, String> {
    let cluster = search(net, place, name, advertised).await?;
    if !cluster.iter().any(|(member, _)| member == name) {
        return Err(format!("cannot find local etcd member \"{name}\" in SRV records"));
    }
    Ok(cluster)
}

/// Returns the initial members of a cluster, as the records name them. A proxy calls this, because it is no
/// member.
///
/// # Errors
/// No member was found. The text is etcd's.
pub async fn all_members(net: &(impl Net + ?Sized), place: &SrvDomain) -> Result<InitialCluster, String> {
    search(net, place, "proxy", &[]).await
}

/// Returns the members that the records name. The member whose address matches a URL in `advertised` gets the name
/// `name`.
async fn search(
    net: &(impl Net + ?Sized),
    place: &SrvDomain,
    name: &str,
    advertised: &[String],
) -> Result<InitialCluster, String> {
    let mut search = MemberNamer { net, name, own: Vec::new(), next_number: 0 };
    for url in advertised {
        let url = Url::parse(url)?;
        if !url.scheme().is_unix() {
            search.own.push((addresses(net, &url).await?, url));
        }
    }
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for (scheme, service) in place.services("etcd-server") {
        let searched = search.members(place, scheme, &service).await;
        let (members, error) = match searched {
            Ok(members) => (members, None),
            Err(error) => (Vec::new(), Some(format!("error querying DNS SRV records for _{service} {error}"))),
        };
        tracing::info!(
            service_scheme = scheme,
            service_name = service,
            server_name = name,
            discovery_srv = place.domain,
            advertise_peer_urls = ?advertised,
            found_cluster = ?members,
            error = error.as_deref(),
            "get cluster for {} SRV",
            if scheme == "https" { "etcd-server-ssl" } else { "etcd-server" }
        );
        found.extend(members);
        errors.extend(error);
    }
    if !errors.is_empty() {
        tracing::warn!(error = errors.join("\n"), "failed to resolve during SRV discovery");
    }
    if found.is_empty() {
        return Err(errors.join("\n"));
    }
    for node in &found {
        tracing::info!(node, "got bootstrap from DNS for etcd-server");
    }
    Url::parse_cluster(&found.join(","))
}

/// Gives a member name to the target of each service record.
struct MemberNamer<'a, N: ?Sized> {
    net: &'a N,
    /// This member's name.
    name: &'a str,
    /// This member's peer URLs, with their addresses.
    own: Vec<(BTreeSet<SocketAddr>, Url)>,
    /// The name of the next unknown member. The records with and without TLS share this counter, because two members
    /// with one name would count as one.
    next_number: u32,
}

impl<N: Net + ?Sized> MemberNamer<'_, N> {
    /// Returns `name=url` for each record of a service. Unusable targets are skipped; the call fails for them only if
    /// no target is usable.
    async fn members(&mut self, place: &SrvDomain, scheme: &str, service: &str) -> Result<Vec<String>, String> {
        let (mut members, mut failure) = (Vec::new(), None);
        for record in place.look_up(self.net, service).await? {
            let found = url(scheme, &record);
            let targets = match addresses(self.net, &Url::parse(&found)?).await {
                Ok(targets) => targets,
                Err(error) => {
                    failure = Some(error);
                    continue;
                }
            };
            match self.own.iter().find(|(own, _)| !own.is_disjoint(&targets)) {
                None => members.push(format!("{}={found}", self.next_name())),
                Some((_, own)) if own.as_str().starts_with(&format!("{scheme}://")) => {
                    members.push(format!("{}={found}", self.name));
                }
                Some((_, own)) => {
                    failure = Some(format!(
                        "bootstrap at {found} from DNS for {service} has scheme mismatch with expected peer {own}"
                    ));
                }
            }
        }
        match failure {
            Some(error) if members.is_empty() => Err(error),
            _ => Ok(members),
        }
    }

    fn next_name(&mut self) -> String {
        loop {
            let name = self.next_number.to_string();
            self.next_number += 1;
            if name != self.name {
                return name;
            }
        }
    }
}

fn url(scheme: &str, record: &SrvRecord) -> String {
    format!("{scheme}://{}:{}", record.target, record.port)
}

/// The socket addresses to which a URL leads.
async fn addresses(net: &(impl Net + ?Sized), url: &Url) -> Result<BTreeSet<SocketAddr>, String> {
    let (host, port) = url.host_port()?;
    let port = port.parse().map_err(|_| format!("address {port}: invalid port"))?;
    let found = net.lookup_host(host.to_owned(), port).await;
    found.map(|found| found.into_iter().collect()).map_err(|error| format!("lookup {host}: {}", io_error_text(&error)))
}

#[cfg(test)]
mod tests {
    use std::io;

    use quorate_runtime::BoxFuture;
    use quorate_runtime::net::{Address, BoxStream, ListenOptions, Listener};
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    /// Records as `(service, target, port)`, and hosts with their addresses.
    struct TestResolver(&'static [(&'static str, &'static str, u16)], &'static [(&'static str, &'static str)]);

    impl Net for TestResolver {
        fn listen(&self, _: Address, _: ListenOptions) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
            unreachable!("only names are looked up")
        }

        fn connect(&self, _: Address) -> BoxFuture<'_, io::Result<BoxStream>> {
            unreachable!("only names are looked up")
        }

        fn lookup_host(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
            let literal = host.parse().ok();
            let known = self.1.iter().find(|(name, _)| *name == host).map(|(_, ip)| ip.parse().unwrap());
            let found = literal.or(known).map(|ip| vec![SocketAddr::new(ip, port)]);
            Box::pin(async move { found.ok_or_else(|| io::Error::other("no such host")) })
        }

        fn lookup_srv(&self, name: String) -> BoxFuture<'_, io::Result<Vec<SrvRecord>>> {
            let is_asked = |service: &str| name == format!("_{service}._tcp.example.org");
            let record = |target: &str, port| SrvRecord { target: target.into(), port, priority: 0, weight: 0 };
            let found = self.0.iter().filter(|record| is_asked(record.0));
            let found: Vec<_> = found.map(|(_, target, port)| record(target, *port)).collect();
            Box::pin(async move {
                match found.is_empty() {
                    true => Err(io::Error::other(format!("lookup {name} on 127.0.0.1:53: no such host"))),
                    false => Ok(found),
                }
            })
        }
    }

    const HOSTS: &[(&str, &str)] = &[("a.example.org", "10.0.0.1"), ("b.example.org", "10.0.0.2")];

    fn found(names: &TestResolver, service_name: &str, name: &str, advertised: &str) -> Result<String, String> {
        let place = SrvDomain { domain: "example.org".into(), service_name: service_name.into() };
        let advertised = [advertised.to_owned()];
        let cluster = TokioRuntime::run(1, |_| initial_cluster(names, &place, name, &advertised))?;
        let pairs = cluster.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        Ok(pairs.collect::<Vec<_>>().join(","))
    }

    #[test]
    fn a_member_finds_itself_by_its_address() {
        let names =
            TestResolver(&[("etcd-server", "b.example.org", 2380), ("etcd-server", "a.example.org", 2380)], HOSTS);
        let expected = "0=http://b.example.org:2380,m1=http://a.example.org:2380";
        assert_eq!(found(&names, "", "m1", "http://10.0.0.1:2380").as_deref(), Ok(expected));
        assert_eq!(found(&names, "", "m1", "http://a.example.org:2380").as_deref(), Ok(expected));
        let expected = "0=http://a.example.org:2380,1=http://b.example.org:2380";
        assert_eq!(found(&names, "", "0", "http://10.0.0.1:2380").as_deref(), Ok(expected));
        let other_port = found(&names, "", "m1", "http://10.0.0.1:2381");
        assert_eq!(other_port, Err("cannot find local etcd member \"m1\" in SRV records".into()));
    }

    #[test]
    fn a_service_name_leads_to_other_records() {
        let names = TestResolver(&[("etcd-server-ssl-west", "a.example.org", 2380)], HOSTS);
        assert_eq!(
            found(&names, "west", "m1", "https://10.0.0.1:2380").as_deref(),
            Ok("m1=https://a.example.org:2380")
        );
        assert_eq!(
            found(&names, "", "m1", "https://10.0.0.1:2380"),
            Err("error querying DNS SRV records for _etcd-server-ssl lookup _etcd-server-ssl._tcp.example.org on 127.0.0.1:53: \
                 no such host\nerror querying DNS SRV records for _etcd-server lookup _etcd-server._tcp.example.org on 127.0.0.1:53: \
                 no such host"
                .into())
        );
    }

    #[test]
    fn a_target_with_another_scheme_or_without_an_address_is_skipped() {
        let names = TestResolver(&[("etcd-server", "a.example.org", 1), ("etcd-server", "b.example.org", 1)], HOSTS);
        assert_eq!(
            found(&names, "", "m1", "https://10.0.0.1:1"),
            Err("cannot find local etcd member \"m1\" in SRV records".into())
        );
        let names = TestResolver(&[("etcd-server", "a.example.org", 1), ("etcd-server", "gone.example.org", 1)], HOSTS);
        assert_eq!(found(&names, "", "m1", "http://10.0.0.1:1").as_deref(), Ok("m1=http://a.example.org:1"));
        let error = found(&names, "", "m1", "https://10.0.0.1:1").unwrap_err();
        assert!(error.contains("_etcd-server lookup gone.example.org: no such host"), "{error}");
    }

    #[test]
    fn clients_get_the_endpoints_of_both_kinds() {
        let names =
            TestResolver(&[("etcd-client", "a.example.org", 2379), ("etcd-client-ssl", "b.example.org", 1)], HOSTS);
        let found = |domain: &'static str| TokioRuntime::run(1, |_| clients(&names, domain, ""));
        assert_eq!(
            found("example.org"),
            Ok(vec!["https://b.example.org:1".into(), "http://a.example.org:2379".into()])
        );
        assert_eq!(
            found("example.net"),
            Err(
                "dns lookup errors: lookup _etcd-client-ssl._tcp.example.net on 127.0.0.1:53: no such host and lookup \
                 _etcd-client._tcp.example.net on 127.0.0.1:53: no such host"
                    .into()
            )
        );
    }
}
