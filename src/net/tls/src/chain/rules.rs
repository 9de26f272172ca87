//! The rules for the certificates of a chain: extensions, path length, extended key usage and name constraints.
//!
//! The search for a chain (`chain`) applies them, and checks signatures, times and the right to sign certificates
//! itself.

use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};

use super::names::NameConstraints;
use super::{CertificatePurpose, Distrust, other};
use crate::certificate::{Certificate, SUBJECT_ALTERNATIVE_NAME, number_of};

/// The number of the extension for name constraints.
const NAME_CONSTRAINTS: u8 = 30;

/// The extensions that a chain depends on: key usage (15), alternative names, basic constraints (19), policy mappings
/// (33) and constraints (36), extended key usage (37), and `inhibitAnyPolicy` (54). If one cannot be read, the
/// certificate is refused, critical or not.
const NECESSARY: [u8; 7] = [15, SUBJECT_ALTERNATIVE_NAME, 19, 33, 36, 37, 54];

/// Checks that this program knows an extension, or may ignore it.
pub fn check_extension(extension: &X509Extension<'_>) -> Result<(), Distrust> {
    const UNHANDLED: &str = "x509: unhandled critical extension";
    let number = number_of(extension);
    let is_known = match extension.parsed_extension() {
        _ if number == Some(NAME_CONSTRAINTS) => match NameConstraints::parse(extension.value) {
            None => return other("x509: invalid NameConstraints extension"),
            Some(constraints) => constraints.is_understood(),
        },
        ParsedExtension::ParseError { .. } if number.is_some_and(|number| NECESSARY.contains(&number)) => {
            return other("x509: malformed extension");
        }
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(|name| {
            use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
            matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
        }),
        ParsedExtension::KeyUsage(_)
        | ParsedExtension::BasicConstraints(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::InhibitAnyPolicy(_) => true,
        _ => false,
    };
    if extension.critical && !is_known { other(UNHANDLED) } else { Ok(()) }
}

/// Checks that `issuer` may sign at its place in a chain, with `intermediates` certificates between it and the peer's.
pub fn check_place(issuer: &Certificate<'_>, intermediates: usize, is_root: bool) -> Result<(), Distrust> {
    let constraints = issuer.fields.basic_constraints().ok().flatten().map(|constraints| constraints.value);
    if !is_root && !constraints.is_some_and(|constraints| constraints.ca) {
        return other("x509: certificate is not authorized to sign other certificates");
    }
    match constraints.and_then(|constraints| constraints.path_len_constraint) {
        Some(most) if intermediates > most as usize => other("x509: too many intermediates for path length constraint"),
        _ => Ok(()),
    }
}

/// True if the extended key usage of a certificate, if it has any, includes `purpose`.
pub fn allows(certificate: &Certificate<'_>, purpose: CertificatePurpose) -> bool {
    certificate.fields.extensions().iter().all(|extension| match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => {
            usage.any
                || match purpose {
                    CertificatePurpose::Server => usage.server_auth,
                    CertificatePurpose::Client => usage.client_auth,
                }
        }
        _ => true,
    })
}

/// Checks the names of each certificate against the constraints of all certificates above it. The first certificate is
/// the peer's.
pub fn check_names(chain: &[&Certificate<'_>]) -> Result<(), String> {
    for (place, certificate) in chain.iter().enumerate() {
        for extension in chain[place + 1..].iter().filter_map(|issuer| issuer.extension(NAME_CONSTRAINTS)) {
            let constraints = NameConstraints::parse(extension.value).ok_or("invalid NameConstraints extension")?;
            constraints.check(certificate)?;
        }
    }
    Ok(())
}

/// The sort key of a certificate that may have signed `child`, as in Go. It is 0 if the candidate's key identifier
/// equals the one that `child` names or both are missing, 1 if only one of the two identifiers is present, and 2 if
/// they differ.
pub fn plausibility(candidate: &Certificate<'_>, child: &Certificate<'_>) -> u8 {
    let (mut own, mut wanted) = (None, None);
    for extension in candidate.fields.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            own = Some(id.0);
        }
    }
    for extension in child.fields.extensions() {
        if let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() {
            wanted = id.key_identifier.as_ref().map(|id| id.0);
        }
    }
    match (own, wanted) {
        (own, wanted) if own == wanted => 0,
        (None, _) | (_, None) => 1,
        _ => 2,
    }
}
