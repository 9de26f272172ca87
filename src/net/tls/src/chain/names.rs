//! Name constraints: an authority may issue certificates only for some names.
//!
//! Host names, IP addresses, mail addresses and URIs are compared as in Go (`crypto/x509/constraints.go`). A constraint
//! on another kind of name is not understood; if it is critical, the certificate is refused.
//!
//! The rules of a chain (`rules`) check the names of each certificate against the constraints of all its signers.

use std::net::IpAddr;

use quorate_types::Quoted;
use x509_parser::extensions::GeneralName;

use crate::certificate::der::{SEQUENCE, element, elements};
use crate::certificate::{Certificate, ip_address};

/// The DER tags of the two lists in the extension.
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

/// The names that an authority may certify.
#[derive(Default)]
pub struct NameConstraints<'a> {
    permitted: NameTrees<'a>,
    excluded: NameTrees<'a>,
}

/// The permitted or the excluded names, by kind. Each entry stands for a name with everything below it.
#[derive(Default)]
struct NameTrees<'a> {
    mailboxes: Vec<&'a str>,
    hosts: Vec<&'a str>,
    uris: Vec<&'a str>,
    /// Each network is an address, followed by a mask of the same length.
    networks: Vec<&'a [u8]>,
    /// True if there are names of other kinds.
    has_others: bool,
}

impl<'a> NameConstraints<'a> {
    /// Reads the content of the extension. `None` if it is malformed.
    pub fn parse(value: &'a [u8]) -> Option<Self> {
        let outer = element(value).filter(|outer| outer.tag == SEQUENCE && outer.rest.is_empty())?;
        let (mut constraints, mut rest) = (Self::default(), outer.content);
        for (tag, trees) in [(PERMITTED, &mut constraints.permitted), (EXCLUDED, &mut constraints.excluded)] {
            if let Some(list) = element(rest).filter(|list| list.tag == tag) {
                trees.read(list.content)?;
                rest = list.rest;
            }
        }
        (rest.is_empty() && !outer.content.is_empty()).then_some(constraints)
    }

    /// True if all constraints are of a kind that [`NameConstraints::check`] compares.
    pub fn is_understood(&self) -> bool {
        !self.permitted.has_others && !self.excluded.has_others
    }

    /// Checks all alternative names of a certificate. The errors have Go's texts. If several names are refused, the
    /// error reports the name that Go would report.
    pub fn check(&self, certificate: &Certificate<'_>) -> Result<(), String> {
        let mut names: Vec<_> = certificate.alternative_names().collect();
        names.sort_by_key(|name| match name {
            GeneralName::URI(uri) if host_of(uri).is_err() => 0,
            GeneralName::RFC822Name(mailbox) if !mailbox.contains('@') => 1,
            GeneralName::IPAddress(_) => 2,
            GeneralName::DNSName(_) => 3,
            GeneralName::URI(_) => 4,
            _ => 5,
        });
        names.into_iter().try_for_each(|name| match name {
            GeneralName::DNSName(host) => self.check_text("DNS name", host, host, |trees| &trees.hosts),
            GeneralName::URI(uri) => {
                let host = host_of(uri)
                    .map_err(|has| format!("URI with {has} ({}) cannot be matched against constraints", Quoted(uri)))?;
                self.check_text("URI", uri, host, |trees| &trees.uris)
            }
            GeneralName::RFC822Name(mailbox) => self.check_mailbox(mailbox),
            GeneralName::IPAddress(address) => self.check_address(address),
            GeneralName::Invalid(..) => Err("a name is malformed".to_owned()),
            _ => Ok(()),
        })
    }

    /// Checks a DNS name or a URI by its `host`. `name` is shown in the error, and `of` selects the constraints.
    fn check_text(
        &self,
        kind: &str,
        name: &str,
        host: &str,
        of: impl for<'b> Fn(&'b NameTrees<'a>) -> &'b Vec<&'a str>,
    ) -> Result<(), String> {
        let (permitted, excluded) = (of(&self.permitted), of(&self.excluded));
        let is_permitted = permitted.is_empty() || permitted.iter().any(|tree| is_below(host, tree));
        let excluding = excluded.iter().filter(|tree| is_below(host, tree) || is_below_wildcard(tree, host));
        verdict(kind, name, is_permitted, excluding.min_by_key(|tree| tree.len()).map(ToString::to_string))
    }

    fn check_mailbox(&self, mailbox: &str) -> Result<(), String> {
        let Some((user, host)) = mailbox.rsplit_once('@') else {
            return Err(format!("cannot parse rfc822Name {}", Quoted(mailbox)));
        };
        let is_in = |tree: &&&str| match tree.rsplit_once('@') {
            Some((tree_user, tree_host)) => tree_user == user && tree_host.eq_ignore_ascii_case(host),
            None => is_below(host, tree),
        };
        let (permitted, excluded) = (&self.permitted.mailboxes, &self.excluded.mailboxes);
        let is_permitted = permitted.is_empty() || permitted.iter().any(|tree| is_in(&tree));
        let shown = format!("{user}@{}", host.to_ascii_lowercase());
        // If both the mailbox and its domain are excluded, the error names the mailbox's constraint, as in Go.
        let excluding = excluded.iter().filter(is_in).min_by_key(|tree| (!tree.contains('@'), tree.len()));
        verdict("email address", &shown, is_permitted, excluding.map(ToString::to_string))
    }

    fn check_address(&self, address: &[u8]) -> Result<(), String> {
        let Some(shown) = ip_address(address) else { return Err("an IP address is malformed".to_owned()) };
        let (permitted, excluded) = (&self.permitted.networks, &self.excluded.networks);
        let is_permitted = permitted.is_empty() || permitted.iter().any(|network| contains(network, address));
        let excluding =
            excluded.iter().find(|network| contains(network, address)).map(|network| shown_network(network));
        verdict("IP address", &shown.to_string(), is_permitted, excluding)
    }
}

fn verdict(kind: &str, name: &str, is_permitted: bool, excluding: Option<String>) -> Result<(), String> {
    match excluding {
        _ if !is_permitted => Err(format!("{kind} {} is not permitted by any constraint", Quoted(name))),
        Some(tree) => Err(format!("{kind} {} is excluded by constraint {}", Quoted(name), Quoted(&tree))),
        None => Ok(()),
    }
}

impl<'a> NameTrees<'a> {
    fn read(&mut self, list: &'a [u8]) -> Option<()> {
        for tree in elements(list) {
            let name = element(tree.filter(|tree| tree.tag == SEQUENCE)?.content)?;
            let text = || std::str::from_utf8(name.content).ok().filter(|text| text.is_ascii());
            match name.tag {
                0x81 => self.mailboxes.push(text()?),
                0x82 => self.hosts.push(text()?),
                0x86 => self.uris.push(text().filter(|text| text.parse::<IpAddr>().is_err())?),
                0x87 if matches!(name.content.len(), 8 | 32) => self.networks.push(name.content),
                0x87 => return None,
                _ => self.has_others = true,
            }
        }
        Some(())
    }
}

/// True if `host` is `tree` or below it. If `tree` begins with a dot, `host` must be below it.
fn is_below(host: &str, tree: &str) -> bool {
    let Some(place) = host.len().checked_sub(tree.len()) else { return false };
    let (before, end) = (&host.as_bytes()[..place], &host.as_bytes()[place..]);
    end.eq_ignore_ascii_case(tree.as_bytes())
        && (before.is_empty() || tree.is_empty() || tree.starts_with('.') || before.ends_with(b"."))
}

/// True if `host` is a wildcard that matches the name `tree`.
fn is_below_wildcard(tree: &str, host: &str) -> bool {
    let parent = tree.find('.').map(|dot| &tree[dot..]);
    host.strip_prefix('*').is_some_and(|rest| parent.is_some_and(|parent| rest.eq_ignore_ascii_case(parent)))
}

/// The host of a URI. If the host is empty or an IP address, the error says which.
fn host_of(uri: &str) -> Result<&str, &'static str> {
    let authority = uri.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#']).next()).unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let host = if host.ends_with(']') { host } else { host.split_once(':').map_or(host, |(host, _)| host) };
    match host {
        "" => Err("empty host"),
        _ if host.starts_with('[') || host.parse::<IpAddr>().is_ok() => Err("IP"),
        _ => Ok(host),
    }
}

fn contains(network: &[u8], address: &[u8]) -> bool {
    let (prefix, mask) = network.split_at(network.len() / 2);
    prefix.len() == address.len()
        && address.iter().zip(prefix).zip(mask).all(|((byte, wanted), mask)| byte & mask == wanted & mask)
}

fn shown_network(network: &[u8]) -> String {
    let (prefix, mask) = network.split_at(network.len() / 2);
    let bits: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
    ip_address(prefix).map(|address| format!("{address}/{bits}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_below_its_own_domain_only() {
        for (host, tree, expected) in [
            ("a.example", "a.example", true),
            ("b.A.Example", "a.example", true),
            ("ba.example", "a.example", false),
            ("a.example", ".a.example", false),
            ("b.a.example", ".a.example", true),
            ("example", "a.example", false),
            ("anything", "", true),
            ("*.a.example", "a.example", true),
        ] {
            assert_eq!(is_below(host, tree), expected, "{host} below {tree:?}");
        }
        assert!(is_below_wildcard("secret.a.example", "*.a.example"));
        assert!(!is_below_wildcard("secret.b.example", "*.a.example") && !is_below_wildcard("example", "*.example"));
    }

    #[test]
    fn a_uri_is_judged_by_its_host() {
        assert_eq!(host_of("spiffe://trust.example/ns/a?x#y"), Ok("trust.example"));
        assert_eq!(host_of("https://user@a.example:443/"), Ok("a.example"));
        for uri in ["urn:uuid:1", "https:///path"] {
            assert_eq!(host_of(uri), Err("empty host"), "{uri}");
        }
        for uri in ["https://10.0.0.1/", "https://[::1]:443/", "https://[::1]/"] {
            assert_eq!(host_of(uri), Err("IP"), "{uri}");
        }
    }

    #[test]
    fn malformed_constraints_are_not_ignored() {
        let host = [0x30, 3, 0x82, 1, b'a'];
        let valid = [&[0x30, 7, PERMITTED, 5][..], &host].concat();
        assert!(NameConstraints::parse(&valid).is_some_and(|constraints| constraints.is_understood()));
        let directory = [0x30, 6, EXCLUDED, 4, 0x30, 2, 0xa4, 0];
        assert!(NameConstraints::parse(&directory).is_some_and(|constraints| !constraints.is_understood()));
        let wrong_list = [&[0x30, 7, 0xa2, 5][..], &host].concat();
        let short_address = [0x30, 7, PERMITTED, 5, 0x30, 3, 0x87, 1, 10];
        for wrong in [&valid[..8], &[0x30, 0], &wrong_list, &short_address, &[valid.clone(), vec![0]].concat()] {
            assert!(NameConstraints::parse(wrong).is_none(), "{wrong:x?}");
        }
    }
}
