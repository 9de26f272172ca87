//! Checks that a client's certificate is valid for the address from which the client connects.
//!
//! etcd does this on the listeners for peers and for metrics (`client/pkg/transport/listener_tls.go`, `checkCertSAN`).
//! A host name in the certificate matches if a reverse look-up of the address gives that name, or if the name resolves
//! to the address.

use std::net::IpAddr;

use quorate_runtime::net::{Address, Net};
use quorate_types::Quoted;
use rustls::pki_types::CertificateDer;

use crate::certificate::{Certificate, quoted_list};

/// Checks that `leaf` is valid for `client`. A certificate without names is valid everywhere, and so is every
/// certificate on a unix socket.
pub async fn check_address(
    net: &(impl Net + Sync + ?Sized),
    leaf: &CertificateDer<'_>,
    client: &Address,
) -> Result<(), String> {
    let Address::Tcp(client) = client else { return Ok(()) };
    let ip = client.ip().to_canonical();
    let names = match needed_names(leaf, ip)? {
        None => return Ok(()),
        Some(names) => names,
    };
    let failure = match is_address_of(net, ip, &names).await {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(error) => format!(" ({error})"),
    };
    let ip = ip.to_string();
    Err(format!("tls: {} does not match any of DNSNames {}{failure}", Quoted(&ip), quoted_list(&names)))
}

/// The host names of the certificate. One of them must belong to `ip`. `None` if the certificate is valid for `ip`
/// anyway.
fn needed_names(leaf: &CertificateDer<'_>, ip: IpAddr) -> Result<Option<Vec<String>>, String> {
    let leaf = Certificate::parse(leaf)?;
    let (addresses, names) = (leaf.ip_addresses(), leaf.dns_names());
    if addresses.contains(&ip) || (addresses.is_empty() && names.is_empty()) {
        return Ok(None);
    }
    if names.is_empty() {
        return leaf.verify_host(&ip.to_string()).map(|()| None);
    }
    Ok(Some(names))
}

/// True if `ip` belongs to one of `names`. An error means that no look-up matched, and at least one failed.
async fn is_address_of(net: &(impl Net + Sync + ?Sized), ip: IpAddr, names: &[String]) -> Result<bool, String> {
    let (wildcards, names): (Vec<&String>, Vec<&String>) = names.iter().partition(|name| name.starts_with("*."));
    let mut failure = None;
    match net.lookup_names(ip).await {
        Ok(found) => {
            for name in found.iter().map(|name| name.trim_end_matches('.')) {
                // As in etcd, only the suffix after the star is compared. So a wildcard matches any number of labels.
                if wildcards.iter().any(|wildcard| name.ends_with(&wildcard[1..]))
                    || names.iter().any(|known| *known == name)
                {
                    return Ok(true);
                }
            }
        }
        Err(error) => failure = Some(error.to_string()),
    }
    for name in names {
        match net.lookup_host(name.clone(), 0).await {
            Ok(found) if found.iter().any(|one| one.ip().to_canonical() == ip) => return Ok(true),
            Ok(_) => {}
            Err(error) => failure = Some(error.to_string()),
        }
    }
    failure.map_or(Ok(false), Err)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use quorate_runtime::BoxFuture;
    use quorate_runtime::net::{BoxStream, ListenOptions, Listener, SrvRecord};
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::testing::{Authority, TestSubject};

    /// A network whose resolver knows two hosts, and which has nothing else.
    struct Hosts;

    const HOSTS: [(&str, &str); 2] = [("m1.example", "10.0.0.1"), ("m2.example", "10.0.0.2")];

    fn missing<'a, T: 'a>() -> BoxFuture<'a, io::Result<T>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    impl Net for Hosts {
        fn listen(&self, _: Address, _: ListenOptions) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
            missing()
        }

        fn connect(&self, _: Address) -> BoxFuture<'_, io::Result<BoxStream>> {
            missing()
        }

        fn lookup_host(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
            let known = HOSTS.iter().find(|(name, _)| *name == host);
            let found = known.map(|(_, ip)| vec![SocketAddr::new(ip.parse().unwrap(), port)]);
            Box::pin(async move { found.ok_or_else(|| io::Error::other("no such host")) })
        }

        fn lookup_names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
            // Only the second host has a name for its address.
            let known = HOSTS[1..].iter().filter(|(_, ip)| *ip == address.to_string());
            let names = known.map(|(name, _)| format!("{name}.")).collect();
            Box::pin(async move { Ok(names) })
        }

        fn lookup_srv(&self, _: String) -> BoxFuture<'_, io::Result<Vec<SrvRecord>>> {
            missing()
        }
    }

    /// The verdict on a client at `ip` whose certificate is valid for `names`.
    fn verdict(names: &[&str], ip: &str) -> Result<(), String> {
        let leaf = Authority::new("ca").issue(TestSubject::named("cn").valid_for(names)).certificate();
        let client = Address::Tcp((ip.parse::<IpAddr>().unwrap(), 1).into());
        TokioRuntime::run(1, |_| async move { check_address(&Hosts, &leaf, &client).await })
    }

    #[test]
    fn a_certificate_must_be_valid_for_the_clients_address() {
        assert_eq!(verdict(&[], "10.0.0.3"), Ok(()), "without names");
        assert_eq!(verdict(&["10.0.0.3"], "::ffff:10.0.0.3"), Ok(()));
        assert_eq!(verdict(&["10.0.0.9", "m1.example"], "10.0.0.1"), Ok(()), "the name has this address");
        assert_eq!(verdict(&["m2.example"], "10.0.0.2"), Ok(()));
        assert_eq!(verdict(&["*.example"], "10.0.0.2"), Ok(()), "the address has this name");
        assert_eq!(
            verdict(&["10.0.0.1"], "10.0.0.3"),
            Err("x509: certificate is valid for 10.0.0.1, not 10.0.0.3".to_owned())
        );
        assert_eq!(
            verdict(&["m1.example", "*.example"], "10.0.0.3"),
            Err("tls: \"10.0.0.3\" does not match any of DNSNames [\"m1.example\" \"*.example\"]".to_owned())
        );
        let unknown = verdict(&["other.example"], "10.0.0.3").unwrap_err();
        assert!(unknown.ends_with("[\"other.example\"] (no such host)"), "{unknown}");
    }
}
