//! Decides whether a certificate is trusted, by the rules of Go's `crypto/x509`.
//!
//! rustls's own verifier refuses certificates that many home-made setups have and that etcd accepts: a CA certificate
//! that a server also uses itself, and certificates of version 1, as `openssl x509 -req` creates them. So the chain is
//! built here. Signatures are verified by the same algorithms as in rustls.
//!
//! A certificate is trusted if it is one of the trusted certificates, or if there is a *chain*: a trusted certificate
//! has signed it, directly or through intermediate certificates that the peer has sent.
//!
//! - *Each certificate* is valid at this time, and has no critical extension that is unknown here.
//! - *Each signer* is a CA certificate whose key usage allows signing certificates. The number of intermediate
//!   certificates below a signer is within its path length limit.
//! - *No signer* is in the chain twice, not even with another signature (`ChainLink::has`). So authorities that have
//!   signed each other cause no loop.
//! - *In the whole chain*, each extended key usage allows the purpose. No certificate has a name that a certificate
//!   above it excludes (`names`). All certificates have a common policy, if one of them demands that (`policies`).
//!
//! If a chain breaks a rule, the search goes on, because another chain may obey them all.

mod names;
mod policies;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use quorate_types::Quoted;
use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime, alg_id};
use x509_parser::x509::X509Version;

use self::rules::{allows, check_extension, check_names, check_place, plausibility};
use crate::certificate::der::element;
use crate::certificate::{Certificate, SUBJECT_ALTERNATIVE_NAME};
use crate::protocol::Protocol;

/// The largest number of signatures that are verified for one certificate, as in Go. A peer could send many
/// certificates with the same names.
const SIGNATURES_MAX: usize = 100;

/// Why a certificate is not trusted. The texts are Go's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Distrust {
    /// No trusted certificate has signed the certificate.
    UnknownAuthority(String),
    /// The certificate, or one of its signers, has expired or is not valid yet.
    Expired(String),
    /// Another rule is broken.
    Other(String),
}

impl fmt::Display for Distrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Distrust::UnknownAuthority(text) | Distrust::Expired(text) | Distrust::Other(text)) = self;
        f.write_str(text)
    }
}

fn other<T>(text: &str) -> Result<T, Distrust> {
    Err(Distrust::Other(text.to_owned()))
}

/// The role in which a peer uses its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificatePurpose {
    /// The peer is a server.
    Server,
    /// The peer is a client.
    Client,
}

/// Trusted certificates.
pub struct Roots {
    /// The certificates by the DER bytes of their subjects.
    by_subject: BTreeMap<Vec<u8>, Vec<CertificateDer<'static>>>,
    /// The subjects in the order of the file.
    subjects: Vec<DistinguishedName>,
}

impl fmt::Debug for Roots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Roots").field("subjects", &self.by_subject.len()).finish_non_exhaustive()
    }
}

impl Roots {
    /// Trusts `certificates`. Those that cannot be read are left out.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let (mut by_subject, mut subjects) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for certificate in without_repetitions(certificates) {
            let Ok(subject) = Certificate::parse(&certificate).map(|parsed| parsed.fields.subject().as_raw().to_vec())
            else {
                continue;
            };
            if let Some(name) = element(&subject) {
                subjects.push(DistinguishedName::in_sequence(name.content));
            }
            by_subject.entry(subject).or_default().push(certificate);
        }
        Self { by_subject, subjects }
    }

    /// The subjects of the trusted certificates. A server sends them to its clients.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.subjects.clone()
    }

    fn named(&self, subject: &[u8]) -> &[CertificateDer<'static>] {
        self.by_subject.get(subject).map(Vec::as_slice).unwrap_or_default()
    }

    /// Checks that `leaf` is trusted for `purpose`. `intermediates` are the other certificates that the peer has sent.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: CertificatePurpose,
        now: UnixTime,
        protocol: &Protocol,
    ) -> Result<(), Distrust> {
        let parsed: Vec<Certificate<'_>> =
            without_repetitions(intermediates).filter_map(|sent| Certificate::parse(sent).ok()).collect();
        let mut search = ChainSearch {
            roots: self,
            intermediates: &parsed,
            purpose,
            now: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
            algorithms: protocol.provider().signature_verification_algorithms.all,
            signatures: 0,
            broken: BrokenRules::default(),
        };
        let peers = Certificate::parse(leaf).map_err(Distrust::Other)?;
        search.check(&peers)?;
        let chain = ChainLink { certificate: &peers, below: None };
        let is_root = self.named(peers.fields.subject().as_raw()).iter().any(|root| root.as_ref() == peers.der);
        let found = if is_root { search.accept(&chain) } else { search.extend(&chain) };
        found.map_err(|reason| search.broken.distrust().unwrap_or(reason))
    }
}

/// Leaves out duplicate certificates. Each duplicate would count against [`SIGNATURES_MAX`].
fn without_repetitions<T: AsRef<[u8]> + Clone>(certificates: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    let mut seen = BTreeSet::new();
    certificates.into_iter().filter(move |certificate| seen.insert(certificate.as_ref().to_vec()))
}

/// The upper end of a chain, with everything below it. The lowest certificate is the peer's.
#[derive(Clone, Copy)]
struct ChainLink<'a> {
    certificate: &'a Certificate<'a>,
    below: Option<&'a ChainLink<'a>>,
}

impl<'a> ChainLink<'a> {
    /// The certificates, from the upper end to the peer's.
    fn certificates(&self) -> impl Iterator<Item = &'a Certificate<'a>> + use<'a> {
        std::iter::successors(Some(*self), |link| link.below.copied()).map(|link| link.certificate)
    }

    fn len(&self) -> usize {
        self.certificates().count()
    }

    /// True if the chain has a certificate for the same name, key and alternative names.
    ///
    /// As in Go, the certificates with the name and key of `candidate` are compared in turn, from the peer's end of the
    /// chain. If exactly one of the two compared certificates has alternative names, the result is false at once, even
    /// if a later certificate would match. So a search may go in circles until [`SIGNATURES_MAX`].
    fn has(&self, candidate: &Certificate<'_>) -> bool {
        let names = |certificate: &Certificate<'_>| {
            certificate.extension(SUBJECT_ALTERNATIVE_NAME).map(|extension| extension.value.to_vec())
        };
        let wanted = names(candidate);
        let is_equal = |other: &&Certificate<'_>| {
            other.fields.subject().as_raw() == candidate.fields.subject().as_raw()
                && other.fields.public_key().raw == candidate.fields.public_key().raw
        };
        let equal: Vec<_> = self.certificates().filter(is_equal).map(names).collect();
        let last_compared = equal.iter().rev().find(|names| names.is_some() != wanted.is_some() || **names == wanted);
        last_compared == Some(&wanted)
    }
}

/// The search for a chain from a peer's certificate to a trusted one.
struct ChainSearch<'a> {
    roots: &'a Roots,
    intermediates: &'a [Certificate<'a>],
    purpose: CertificatePurpose,
    /// Seconds since the Unix epoch.
    now: i64,
    algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
    /// Number of signatures that were verified.
    signatures: usize,
    broken: BrokenRules,
}

/// The reasons for which chains were refused although they reached a trusted certificate.
#[derive(Default)]
struct BrokenRules {
    /// Number of chains without a common policy.
    policies: usize,
    /// Number of chains that do not allow the purpose.
    purpose: usize,
    /// The first name that was excluded.
    name: Option<String>,
}

impl BrokenRules {
    /// Go's error for all these chains. `None` if there was none.
    fn distrust(&self) -> Option<Distrust> {
        let candidates = |count: usize, with: &str| match count {
            0 => None,
            _ => Some(format!("{count} candidate chains with {with}")),
        };
        let purpose = candidates(self.purpose, "incompatible key usage");
        Some(Distrust::Other(match (&self.name, purpose, candidates(self.policies, "invalid policies")) {
            (Some(what), ..) => {
                format!("x509: a root or intermediate certificate is not authorized to sign for this name: {what}")
            }
            (None, None, None) => return None,
            (None, Some(_), None) => "x509: certificate specifies an incompatible key usage".to_owned(),
            (None, purpose, policies) => {
                let details: Vec<_> = purpose.into_iter().chain(policies).collect();
                format!("x509: no valid chains built: {}", details.join(", "))
            }
        }))
    }
}

impl ChainSearch<'_> {
    /// Looks for certificates that continue the chain up to a trusted one.
    fn extend(&mut self, chain: &ChainLink<'_>) -> Result<(), Distrust> {
        let child = chain.certificate;
        let issuer = child.fields.issuer().as_raw();
        let roots: Vec<_> = self.roots.named(issuer).iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let intermediates = self.intermediates;
        let named = intermediates.iter().filter(|sent| sent.fields.subject().as_raw() == issuer);
        let mut candidates: Vec<_> =
            roots.iter().map(|root| (root, true)).chain(named.map(|sent| (sent, false))).collect();
        candidates.sort_by_key(|(candidate, is_root)| (!is_root, plausibility(candidate, child)));

        let (mut reason, mut hint) = (None, None);
        for (candidate, is_root) in candidates {
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX {
                return other("x509: signature check attempts limit reached while verifying certificate chain");
            }
            if chain.has(candidate) {
                continue;
            }
            if let Err(why) = self.check_signature(candidate, child) {
                hint.get_or_insert((why, candidate));
                continue;
            }
            let longer = ChainLink { certificate: candidate, below: Some(chain) };
            let continued = self.check(candidate).and_then(|()| check_place(candidate, chain.len() - 1, is_root));
            match continued.and_then(|()| if is_root { self.accept(&longer) } else { self.extend(&longer) }) {
                Ok(()) => return Ok(()),
                Err(why) => reason = Some(why),
            }
        }
        Err(reason.unwrap_or_else(|| unknown_authority(hint)))
    }

    /// Checks the rules for whole chains.
    fn accept(&mut self, chain: &ChainLink<'_>) -> Result<(), Distrust> {
        let mut certificates: Vec<_> = chain.certificates().collect();
        certificates.reverse();
        if !policies::have_common_policy(&certificates) {
            self.broken.policies += 1;
        } else if !certificates.iter().all(|certificate| allows(certificate, self.purpose)) {
            self.broken.purpose += 1;
        } else if let Err(what) = check_names(&certificates) {
            self.broken.name.get_or_insert(what);
        } else {
            return Ok(());
        }
        // `BrokenRules` has the details.
        other("x509: no valid chains built")
    }

    /// Checks the rules for each certificate.
    fn check(&self, certificate: &Certificate<'_>) -> Result<(), Distrust> {
        for extension in certificate.fields.extensions() {
            check_extension(extension)?;
        }
        let validity = certificate.fields.validity();
        let (begins, ends) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        let (relation, limit) = match self.now {
            now if now < begins => ("before", begins),
            now if now > ends => ("after", ends),
            _ => return Ok(()),
        };
        let time = |secs: i64| Timestamp::from_second(secs).map(|time| time.to_string()).unwrap_or_default();
        let text = "x509: certificate has expired or is not yet valid: current time";
        Err(Distrust::Expired(format!("{text} {} is {relation} {}", time(self.now), time(limit))))
    }

    /// Checks that `issuer` may sign others, and has signed `certificate`.
    fn check_signature(&self, issuer: &Certificate<'_>, certificate: &Certificate<'_>) -> Result<(), &'static str> {
        const FORBIDDEN: &str = "x509: invalid signature: parent certificate cannot sign this kind of certificate";
        const UNSUPPORTED: &str = "x509: cannot verify signature: algorithm unimplemented";
        match issuer.fields.basic_constraints().map_err(|_| FORBIDDEN)? {
            Some(constraints) if constraints.value.ca => {}
            // Version 1 has no constraints. Only the operator can make such a certificate an authority, by trusting it.
            None if issuer.fields.version() != X509Version::V3 => {}
            _ => return Err(FORBIDDEN),
        }
        // A key usage without any bit set counts as absent, so it restricts nothing.
        let usage = issuer.fields.key_usage().map_err(|_| FORBIDDEN)?;
        if usage.is_some_and(|usage| usage.value.flags != 0 && !usage.value.key_cert_sign()) {
            return Err(FORBIDDEN);
        }
        let signature_algorithm = signature_algorithm(certificate.der).ok_or(UNSUPPORTED)?;
        let key = issuer.fields.public_key();
        let key_algorithm = key_algorithm(key.raw).ok_or(UNSUPPORTED)?;
        let mut matching = self
            .algorithms
            .iter()
            .filter(|algorithm| *algorithm.signature_alg_id() == *signature_algorithm)
            .filter(|algorithm| *algorithm.public_key_alg_id() == *key_algorithm)
            .peekable();
        matching.peek().ok_or(UNSUPPORTED)?;
        let (signed, signature) =
            (certificate.fields.tbs_certificate.as_ref(), certificate.fields.signature_value.data.as_ref());
        let key = key.subject_public_key.data.as_ref();
        match matching.any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok()) {
            true => Ok(()),
            false if issuer.short_rsa_bits().is_some() => Err("crypto/rsa: the key has fewer than 2048 bits"),
            false if *key_algorithm == *alg_id::RSA_ENCRYPTION => Err("crypto/rsa: verification error"),
            false if *key_algorithm == *alg_id::ED25519 => Err("x509: Ed25519 verification failure"),
            false => Err("x509: ECDSA verification failure"),
        }
    }
}

/// The error if no trusted certificate has signed a certificate. `hint` is an authority that has the right name but was
/// rejected as the signer, together with the reason.
fn unknown_authority(hint: Option<(&str, &Certificate<'_>)>) -> Distrust {
    let text = "x509: certificate signed by unknown authority";
    Distrust::UnknownAuthority(match hint {
        None => text.to_owned(),
        Some((why, authority)) => format!(
            "{text} (possibly because of {} while trying to verify candidate authority certificate {})",
            Quoted(why),
            Quoted(&authority.common_name())
        ),
    })
}

/// The content of the algorithm identifier after the signed part of a certificate.
fn signature_algorithm(certificate: &[u8]) -> Option<&[u8]> {
    let signed = element(element(certificate)?.content)?;
    Some(element(signed.rest)?.content)
}

/// The content of the algorithm identifier of a public key.
pub fn key_algorithm(public_key: &[u8]) -> Option<&[u8]> {
    Some(element(element(public_key)?.content)?.content)
}
