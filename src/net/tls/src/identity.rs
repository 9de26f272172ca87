//! Loads the certificate of this process with its chain and private key, and checks that key and certificate match.
//! Errors have Go's texts, and name the file.

use std::sync::Arc;

use quorate_runtime::Rt;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use rustls::sign::{CertifiedKey, SigningKey};

use crate::certificate::Certificate;
use crate::certificate::der;
use crate::certificate::pem::{Block, PemFile};
use crate::files::{self, FileCache};
use crate::protocol::Protocol;

/// A certificate and its key, parsed from their files and cached.
pub type Identity = FileCache<CertifiedKey>;

/// Reads a certificate with its chain, and its key, from PEM files.
pub fn load(rt: &Rt, cert_file: &str, key_file: &str, protocol: &Protocol) -> Result<Identity, String> {
    let (cert, key, protocol) = (cert_file.to_owned(), key_file.to_owned(), protocol.clone());
    let parse = move |contents: &[Vec<u8>]| match contents {
        [cert_pem, key_pem] => {
            let chain = certificates_in(&cert, cert_pem)?;
            if let Some(bits) = Certificate::parse(&chain[0])?.short_rsa_bits() {
                return Err(format!(
                    "{cert}: tls: its RSA key has {bits} bits, and at least 2048 are needed: issue a certificate with a new key"
                ));
            }
            let signing = private_key(key_pem, &protocol).map_err(|error| format!("{key}: {error}"))?;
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
    let chain = certificates_in(cert_file, &files::read(rt, cert_file.as_ref())?)?;
    Ok(Certificate::parse(&chain[0])?.common_name())
}

/// The [`certificates`] of the file at `path`, whose content is `pem`. Errors and warnings name the file.
pub fn certificates_in(path: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = certificates(pem).map_err(|error| format!("{path}: {error}"))?;
    let skipped = PemFile::read(pem).damaged;
    if skipped > 0 {
        tracing::warn!(path, skipped, "skipped entries of a certificate file that are cut off or damaged");
    }
    Ok(found)
}

/// All certificates of a PEM file; at least one. Other parts of the file are skipped, as in Go.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let file = PemFile::read(pem);
    let mut found = Vec::new();
    for block in &file.blocks {
        // Older tools write other labels, such as `X509 CERTIFICATE`.
        match Certificate::parse(&block.der) {
            Ok(_) => found.push(CertificateDer::from(block.der.clone())),
            Err(error) if is_certificate(block) => return Err(error),
            Err(_) => {}
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }
    if file.blocks.iter().any(is_key) {
        return Err("tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM \
                    inputs may have been switched"
            .into());
    }
    Err(format!("tls: failed to find any PEM data in certificate input{}", why_no_pem(pem, &file, "x509")))
}

fn private_key(pem: &[u8], protocol: &Protocol) -> Result<Arc<dyn SigningKey>, String> {
    let file = PemFile::read(pem);
    let Some(key) = file.blocks.iter().find(|block| is_key(block) && !block.is_encrypted) else {
        return Err(if file.blocks.iter().any(is_key) {
            "tls: failed to parse private key (it is encrypted; remove its password, for example with `openssl pkey`)"
                .into()
        } else if file.blocks.iter().any(is_certificate) {
            "tls: found a certificate rather than a key in the PEM for the private key".into()
        } else {
            format!("tls: failed to find any PEM data in key input{}", why_no_pem(pem, &file, "pkey"))
        });
    };
    // As in Go, the label does not say which form the key has.
    let forms: [PrivateKeyDer<'static>; 3] = [
        PrivatePkcs8KeyDer::from(key.der.clone()).into(),
        PrivatePkcs1KeyDer::from(key.der.clone()).into(),
        PrivateSec1KeyDer::from(key.der.clone()).into(),
    ];
    forms.into_iter().find_map(|form| protocol.provider().key_provider.load_private_key(form).ok()).ok_or_else(|| {
        "tls: failed to parse private key (it must be RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or \
         Ed25519, as PKCS#1, PKCS#8 or SEC1)"
            .into()
    })
}

fn is_key(block: &Block) -> bool {
    block.label.ends_with("PRIVATE KEY")
}

fn is_certificate(block: &Block) -> bool {
    block.label == "CERTIFICATE"
}

/// The end of the error for a file without a usable block. `command` is the command of `openssl` for such a file.
fn why_no_pem(content: &[u8], file: &PemFile, command: &str) -> String {
    if file.damaged > 0 {
        " (the file is cut off or damaged)".into()
    } else if der::element(content).is_some_and(|whole| whole.tag == der::SEQUENCE && whole.rest.is_empty()) {
        format!(" (the file is DER; convert it with `openssl {command} -inform DER`)")
    } else {
        String::new()
    }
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

    fn error(cert: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        write_file(&path("c"), cert.as_ref());
        write_file(&path("k"), key.as_ref());
        let loaded = TokioRuntime::run(1, |rt| async move { load(&rt, &path("c"), &path("k"), &Protocol::default()) });
        loaded.err().unwrap_or_default().replace(dir.path().to_str().unwrap(), "")
    }

    #[test]
    fn errors_name_the_file_and_the_reason() {
        let authority = Authority::new("ca");
        let (one, two) = (authority.issue(TestSubject::named("1")), authority.issue(TestSubject::named("2")));
        let (cert, key) = (one.certificate_pem(), one.key_pem());
        assert_eq!(error(&cert, &key), "");
        assert_eq!(error(format!("{cert}{}", authority.issued().certificate_pem()), &key), "", "a chain");
        assert!(
            error(&key, &cert)
                .starts_with("/c: tls: failed to find certificate PEM data in certificate input, but did")
        );
        assert!(error(&cert, &cert).starts_with("/k: tls: found a certificate rather than a key"));
        assert_eq!(error("x", &key), "/c: tls: failed to find any PEM data in certificate input");
        assert_eq!(error(&cert, ""), "/k: tls: failed to find any PEM data in key input");
        let mismatch = "tls: private key does not match public key (key /k, certificate /c)";
        assert_eq!(error(&cert, two.key_pem()), mismatch);
        let damaged = "-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----\n";
        assert!(error(&cert, damaged).starts_with("/k: tls: failed to parse private key ("));
    }

    #[test]
    fn files_that_go_accepts_are_accepted() {
        let issued = Authority::new("ca").issue(TestSubject::named("1"));
        let (cert, key) = (issued.certificate_pem(), issued.key_pem());
        for label in ["RSA PRIVATE KEY", "EC PRIVATE KEY", "ECDSA PRIVATE KEY"] {
            assert_eq!(error(&cert, key.replace("PRIVATE KEY", label)), "", "PKCS#8 under {label}");
        }
        assert_eq!(error(&cert, key.replacen("-----\n", "-----\nComment: mine\n\n", 1).replace('\n', "\r\n")), "");
        let (cut, spoilt) = (&cert[..cert.len() / 2], cert.replacen("\nM", "\n!", 1));
        for bundle in [format!("{cert}{cut}"), format!("{cut}\n{cert}"), format!("{spoilt}{cert}")] {
            assert_eq!(certificates(bundle.as_bytes()), Ok(vec![issued.certificate()]), "{bundle}");
        }
        assert_eq!(error(cert.replace("CERTIFICATE", "X509 CERTIFICATE"), &key), "");
    }

    #[test]
    fn a_refused_file_is_described() {
        let issued = Authority::new("ca").issue(TestSubject::named("1"));
        let (cert, key) = (issued.certificate_pem(), issued.key_pem());
        let with_password = key.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n", 1);
        for (error, part) in [
            (error(&cert, with_password), "it is encrypted"),
            (error(&cert, key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY")), "it is encrypted"),
            (error(issued.der(), &key), "DER; convert it with `openssl x509"),
            (error(&cert, &PemFile::read(key.as_bytes()).blocks[0].der), "DER; convert it with `openssl pkey"),
            (error(&cert[..cert.len() / 2], &key), "cut off"),
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}
