//! Loads the certificate of this process with its chain and private key, and checks that key and certificate match.
//! Errors have Go's texts, and name the file.
//!
//! Both sides of a handshake (`server`, `dialer`) get their own certificate from here. `settings` reads trusted
//! certificates with the same parser.

use std::sync::Arc;

use quorate_runtime::Rt;
use rustls::pki_types::pem::{PemObject as _, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use rustls::sign::CertifiedKey;

use crate::certificate::Certificate;
use crate::files::{self, FileCache};
use crate::protocol::Protocol;

/// A certificate and its key, parsed from their files and cached.
pub type Identity = FileCache<CertifiedKey>;

/// Reads a certificate with its chain, and its key, from PEM files.
pub fn load(rt: &Rt, cert_file: &str, key_file: &str, protocol: &Protocol) -> Result<Identity, String> {
    let (cert, key, protocol) = (cert_file.to_owned(), key_file.to_owned(), protocol.clone());
    let parse = move |contents: &[Vec<u8>]| match contents {
        [cert_pem, key_pem] => {
            let chain = certificates(cert_pem).map_err(|error| format!("{cert}: {error}"))?;
            let signing = private_key(key_pem).and_then(|der| {
                let loaded = protocol.provider().key_provider.load_private_key(der);
                loaded.map_err(|error| format!("tls: failed to parse private key ({error})"))
            });
            let signing = signing.map_err(|error| format!("{key}: {error}"))?;
            let is_pair = signing.public_key().is_none_or(|public| {
                Certificate::parse(&chain[0]).is_ok_and(|leaf| leaf.fields.public_key().raw == public.as_ref())
            });
            if !is_pair {
                return Err(format!("tls: private key does not match public key (key {key}, certificate {cert})"));
            }
            Ok(CertifiedKey::new(chain, signing))
        }
        _ => Err("a certificate has two files".into()),
    };
    FileCache::new(rt, &[cert_file, key_file], Box::new(parse))
}

/// The common name in a certificate file.
pub fn common_name(rt: &Rt, cert_file: &str) -> Result<String, String> {
    let chain = certificates(&files::read(rt, cert_file.as_ref())?).map_err(|error| format!("{cert_file}: {error}"))?;
    Ok(Certificate::parse(&chain[0])?.common_name())
}

/// All certificates of a PEM file; at least one. Other parts of the file are skipped, as in Go.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let sections = sections(pem)?;
    let mut found = Vec::new();
    for (kind, der) in &sections {
        if *kind == SectionKind::Certificate {
            Certificate::parse(der)?;
            found.push(CertificateDer::from(der.clone()));
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }
    if sections.iter().any(|(kind, _)| is_key(*kind)) {
        return Err("tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM \
                    inputs may have been switched"
            .into());
    }
    Err("tls: failed to find any PEM data in certificate input".into())
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let sections = sections(pem)?;
    let has_certificate = sections.iter().any(|(kind, _)| *kind == SectionKind::Certificate);
    let key = sections.into_iter().find_map(|(kind, der)| match kind {
        SectionKind::RsaPrivateKey => Some(PrivatePkcs1KeyDer::from(der).into()),
        SectionKind::PrivateKey => Some(PrivatePkcs8KeyDer::from(der).into()),
        SectionKind::EcPrivateKey => Some(PrivateSec1KeyDer::from(der).into()),
        _ => None,
    });
    match key {
        Some(key) => Ok(key),
        None if has_certificate => {
            Err("tls: found a certificate rather than a key in the PEM for the private key".into())
        }
        None if contains(pem, b"ENCRYPTED PRIVATE KEY") => Err(
            "tls: failed to parse private key (it is encrypted; remove its password, for example with `openssl pkey`)"
                .into(),
        ),
        None => Err("tls: failed to find any PEM data in key input".into()),
    }
}

fn is_key(kind: SectionKind) -> bool {
    matches!(kind, SectionKind::RsaPrivateKey | SectionKind::PrivateKey | SectionKind::EcPrivateKey)
}

fn sections(pem: &[u8]) -> Result<Vec<(SectionKind, Vec<u8>)>, String> {
    let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(pem).collect::<Result<_, _>>();
    sections.map_err(|error| format!("damaged PEM data ({error})"))
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

/// Presents the same certificate in every handshake, whatever the other side asks for, as Go does.
#[derive(Debug)]
pub struct FixedCertificate(pub Arc<CertifiedKey>);

impl rustls::client::ResolvesClientCert for FixedCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::testing::{Authority, TestSubject, write_file};

    fn error(cert: &str, key: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        write_file(&path("c"), cert.as_bytes());
        write_file(&path("k"), key.as_bytes());
        let loaded = TokioRuntime::run(1, |rt| async move { load(&rt, &path("c"), &path("k"), &Protocol::default()) });
        loaded.err().unwrap_or_default().replace(dir.path().to_str().unwrap(), "")
    }

    #[test]
    fn errors_name_the_file_and_the_reason() {
        let authority = Authority::new("ca");
        let (one, two) = (authority.issue(TestSubject::named("1")), authority.issue(TestSubject::named("2")));
        let (cert, key) = (one.certificate_pem(), one.key_pem());
        assert_eq!(error(&cert, &key), "");
        assert_eq!(error(&format!("{cert}{}", authority.issued().certificate_pem()), &key), "", "a chain");
        assert!(
            error(&key, &cert)
                .starts_with("/c: tls: failed to find certificate PEM data in certificate input, but did")
        );
        assert!(error(&cert, &cert).starts_with("/k: tls: found a certificate rather than a key"));
        assert_eq!(error("x", &key), "/c: tls: failed to find any PEM data in certificate input");
        assert_eq!(error(&cert, ""), "/k: tls: failed to find any PEM data in key input");
        let mismatch = "tls: private key does not match public key (key /k, certificate /c)";
        assert_eq!(error(&cert, &two.key_pem()), mismatch);
        let damaged = "-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----\n";
        assert!(error(&cert, damaged).starts_with("/k: tls: failed to parse private key ("));
    }
}
