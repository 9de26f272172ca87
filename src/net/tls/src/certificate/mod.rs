//! Parses a certificate, and decides whether it is valid for a host.
//!
//! Names match by the rules of Go's `crypto/x509`, and errors have Go's texts, because those appear in etcd's log.

pub(crate) mod der;
pub(crate) mod pem;
pub(crate) mod validity;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_types::Quoted;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, X509Extension};
use x509_parser::prelude::FromDer as _;

use crate::certificate::der::SEQUENCE;

/// The last number in the object identifier of the extension for alternative names (2.5.29.17).
pub const SUBJECT_ALTERNATIVE_NAME: u8 = 17;

/// A parsed certificate.
pub struct Certificate<'a> {
    /// The bytes of the certificate.
    pub der: &'a [u8],
    /// The parsed fields of the certificate.
    pub fields: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    /// Parses the bytes of a certificate.
    pub fn parse(der: &'a [u8]) -> Result<Self, String> {
        // The parser checks only some bits of the first byte, the tag.
        if der.first() != Some(&SEQUENCE) {
            return Err("x509: malformed certificate".into());
        }
        match X509Certificate::from_der(der) {
            // The signature does not cover the outer algorithm identifier or the unused bits, so check them here.
            Ok(([], fields)) if fields.signature_algorithm != fields.tbs_certificate.signature => {
                Err("x509: inner and outer signature algorithm identifiers don't match".into())
            }
            Ok(([], fields)) if fields.signature_value.unused_bits != 0 => Err("x509: malformed signature".into()),
            Ok(([], fields)) if has_duplicates(fields.extensions()) => {
                Err("x509: certificate contains duplicate extensions".into())
            }
            Ok(([], fields)) => Ok(Self { der, fields }),
            Ok(_) => Err("x509: trailing data".into()),
            Err(error) => Err(format!("x509: malformed certificate ({error})")),
        }
    }

    /// The common name of the subject; empty if it has none. Of several, the last one counts, as in Go.
    pub fn common_name(&self) -> String {
        let last = self.fields.subject().iter_common_name().last();
        last.map(|name| String::from_utf8_lossy(name.as_slice()).into_owned()).unwrap_or_default()
    }

    /// The size of the key, if it is an RSA key that is too short to be used.
    pub fn short_rsa_bits(&self) -> Option<usize> {
        match self.fields.public_key().parsed() {
            Ok(x509_parser::public_key::PublicKey::RSA(key)) => Some(key.key_size()).filter(|bits| *bits < 2048),
            _ => None,
        }
    }

    /// The serial number without leading zeros.
    pub fn serial(&self) -> &'a [u8] {
        without_leading_zeros(self.fields.raw_serial())
    }

    /// The extension that RFC 5280 defines with this number (2.5.29.x).
    pub fn extension(&self, number: u8) -> Option<&X509Extension<'a>> {
        self.fields.extensions().iter().find(|extension| number_of(extension) == Some(number))
    }

    /// The subject's alternative names (SANs).
    pub fn alternative_names(&self) -> impl Iterator<Item = &GeneralName<'a>> {
        let names = self.fields.subject_alternative_name().ok().flatten();
        names.map(|names| names.value.general_names.as_slice()).unwrap_or_default().iter()
    }

    /// The host names for which the certificate is valid. The common name does not count.
    pub fn dns_names(&self) -> Vec<String> {
        let host_name = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        };
        self.alternative_names().filter_map(host_name).collect()
    }

    /// The IP addresses for which the certificate is valid.
    pub fn ip_addresses(&self) -> Vec<IpAddr> {
        let address = |name: &GeneralName<'_>| match name {
            GeneralName::IPAddress(bytes) => ip_address(bytes),
            _ => None,
        };
        self.alternative_names().filter_map(address).collect()
    }

    /// Checks that the certificate is valid for `host`, a name or an IP address.
    pub fn verify_host(&self, host: &str) -> Result<(), String> {
        let without_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let names = self.dns_names();
        let valid_for = match without_brackets.parse::<IpAddr>().map(|address| address.to_canonical()) {
            Ok(address) => {
                let addresses = self.ip_addresses();
                if addresses.contains(&address) {
                    return Ok(());
                }
                if addresses.is_empty() && !self.relies_on_common_name(host) {
                    return Err(format!(
                        "x509: cannot validate certificate for {without_brackets} because it doesn't contain any IP SANs"
                    ));
                }
                addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ")
            }
            Err(_) if names.iter().any(|pattern| is_match(pattern, host)) => return Ok(()),
            Err(_) => names.join(", "),
        };
        if self.relies_on_common_name(host) {
            // Go's error text, followed by a hint on how to create such a certificate.
            return Err(format!(
                "x509: certificate relies on legacy Common Name field, use SANs instead (create it with subjectAltName={}:{})",
                if without_brackets.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" },
                without_brackets
            ));
        }
        match valid_for.as_str() {
            "" => Err(format!("x509: certificate is not valid for any names, but wanted to match {host}")),
            names => Err(format!("x509: certificate is valid for {names}, not {host}")),
        }
    }

    /// True if only the common name matches `host`.
    fn relies_on_common_name(&self, host: &str) -> bool {
        self.alternative_names().next().is_none() && is_match(&self.common_name(), host)
    }
}

/// The `x` in an extension's object identifier 2.5.29.x (RFC 5280). `None` for other identifiers.
pub fn number_of(extension: &X509Extension<'_>) -> Option<u8> {
    match extension.oid.as_bytes() {
        [0x55, 0x1d, number] => Some(*number),
        _ => None,
    }
}

fn has_duplicates(extensions: &[X509Extension<'_>]) -> bool {
    (1..extensions.len()).any(|end| extensions[..end].iter().any(|earlier| earlier.oid == extensions[end].oid))
}

/// Decodes an IP address from the 4 or 16 bytes in a certificate.
pub fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(|bytes| Ipv4Addr::from(bytes).into()),
        16 => <[u8; 16]>::try_from(bytes).ok().map(|bytes| Ipv6Addr::from(bytes).to_canonical()),
        _ => None,
    }
}

/// True if `host` matches `pattern`, whose first label may be `*`.
fn is_match(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    if pattern.is_empty() || host.is_empty() || pattern.split('.').count() != host.split('.').count() {
        return false;
    }
    let mut labels = pattern.split('.').zip(host.split('.')).enumerate();
    labels.all(|(place, (wanted, found))| {
        (place == 0 && wanted == "*" && !found.is_empty()) || wanted.eq_ignore_ascii_case(found)
    })
}

/// Removes zeros from the beginning of a number.
pub fn without_leading_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

/// Formats a list like Go's `%q`.
pub fn quoted_list(texts: &[String]) -> String {
    let quoted: Vec<String> = texts.iter().map(|text| Quoted(text).to_string()).collect();
    format!("[{}]", quoted.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Authority, TestSubject};

    fn refused(subject: TestSubject, host: &str) -> String {
        let issued = Authority::new("ca").issue(subject);
        Certificate::parse(&issued.der()).unwrap().verify_host(host).unwrap_err()
    }

    #[test]
    fn bytes_that_are_not_signed_must_be_right_too() {
        let der = Authority::new("ca").issue(TestSubject::named("cn")).der();
        let signature_bytes = Certificate::parse(&der).unwrap().fields.signature_value.data.len();
        let changed = |at: usize, byte: u8| {
            let mut der = der.clone();
            der[at] = byte;
            Certificate::parse(&der).err()
        };
        assert_eq!(changed(0, 0xb0), Some("x509: malformed certificate".to_owned()));
        let unused_bits = der.len() - signature_bytes - 1;
        // The parser itself refuses an unused bit that is set. The last bit of a signature is random.
        assert!(changed(unused_bits, 1).is_some_and(|error| error.starts_with("x509: malformed ")));
    }

    #[test]
    fn a_certificate_is_valid_for_its_alternative_names() {
        let names = ["a.example", "*.b.example", "10.0.0.1", "::1"];
        let issued = Authority::new("ca").issue(TestSubject::named("cn").valid_for(&names));
        let der = issued.der();
        let certificate = Certificate::parse(&der).unwrap();
        for host in ["a.example", "A.Example.", "x.b.example", "10.0.0.1", "::1", "[::1]", "::ffff:10.0.0.1"] {
            assert_eq!(certificate.verify_host(host), Ok(()), "{host}");
        }
        for host in ["b.example", "x.y.b.example", "cn", "10.0.0.2", ""] {
            let why = certificate.verify_host(host).unwrap_err();
            assert!(
                why.starts_with("x509: certificate is valid for ") && why.ends_with(&format!(", not {host}")),
                "{why}"
            );
        }
        assert_eq!(certificate.common_name(), "cn");
    }

    #[test]
    fn errors_have_gos_texts() {
        let valid = |names: &[&str]| TestSubject::named("cn").valid_for(names);
        assert_eq!(
            refused(valid(&["127.0.0.1"]), "10.0.0.1"),
            "x509: certificate is valid for 127.0.0.1, not 10.0.0.1"
        );
        assert_eq!(refused(valid(&["a", "b"]), "c"), "x509: certificate is valid for a, b, not c");
        assert_eq!(
            refused(valid(&["a"]), "10.0.0.1"),
            "x509: cannot validate certificate for 10.0.0.1 because it doesn't contain any IP SANs"
        );
        assert_eq!(refused(valid(&[]), "c"), "x509: certificate is not valid for any names, but wanted to match c");
        assert_eq!(
            refused(valid(&[]), "cn"),
            "x509: certificate relies on legacy Common Name field, use SANs instead (create it with subjectAltName=DNS:cn)"
        );
    }
}
