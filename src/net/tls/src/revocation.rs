//! Lists of revoked certificates (`--client-crl-file`, `--peer-crl-file`).
//!
//! As in etcd, a certificate is refused if its serial number is on the list. Issuer, signature and dates of the list
//! are not checked. The file is read for each new connection, and `server` repeats that for open ones.
//!
//! Both `server` and `dialer` check the other side's certificates against the list after each handshake.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use quorate_runtime::Rt;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::{Certificate, without_leading_zeros};
use crate::files::FileCache;

/// The serial numbers of revoked certificates.
pub struct RevocationList(BTreeSet<Vec<u8>>);

/// Reads the file of a list, in DER or PEM. The returned cache reads it again on request.
pub fn load(rt: &Rt, path: &str) -> Result<FileCache<RevocationList>, String> {
    let name = path.to_owned();
    let parse = move |contents: &[Vec<u8>]| {
        let list = contents.first().map(Vec::as_slice).unwrap_or_default();
        parse(list).map_err(|error| format!("{name}: {error}"))
    };
    FileCache::new(rt, &[path], Box::new(parse))
}

/// Parses a list in DER or PEM.
pub fn parse(list: &[u8]) -> Result<RevocationList, String> {
    let from_pem = CertificateRevocationListDer::from_pem_slice(encoding_rs::UTF_8.decode(list).0.as_bytes()).ok();
    let der = from_pem.as_ref().map_or(list, AsRef::as_ref);
    match CertificateRevocationList::from_der(der) {
        Ok((_, list)) => {
            let serials = list.iter_revoked_certificates().map(|one| without_leading_zeros(one.raw_serial()).to_vec());
            Ok(RevocationList(serials.collect()))
        }
        Err(error) => Err(format!("x509: malformed crl ({error})")),
    }
}

impl RevocationList {
    /// Checks that none of the certificates that a peer has sent is on the list. The error has etcd's text.
    pub fn check(&self, sent: &[CertificateDer<'_>]) -> Result<(), String> {
        for certificate in sent {
            let certificate = Certificate::parse(certificate)?;
            if self.0.contains(certificate.serial()) {
                let mut serial = String::new();
                for byte in certificate.serial() {
                    let _ = write!(serial, "{byte:02x}");
                }
                return Err(format!("transport: certificate serial {serial} revoked"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Authority, TestSubject};

    #[test]
    fn a_listed_serial_number_is_refused_in_both_formats() {
        let authority = Authority::new("ca");
        let good = authority.issue(TestSubject::named("good").numbered(&[0x12, 0x34]));
        let bad = authority.issue(TestSubject::named("bad").numbered(&[0x0a, 0xff]));
        let (der, pem) = authority.revoke(&[&bad]);
        for list in [der, pem.into_bytes()] {
            let revoked = parse(&list).unwrap();
            assert_eq!(revoked.check(&[good.certificate()]), Ok(()));
            let sent = [good.certificate(), bad.certificate()];
            assert_eq!(revoked.check(&sent), Err("transport: certificate serial 0aff revoked".to_owned()));
        }
        assert!(parse(b"x").err().unwrap().starts_with("x509: malformed crl"));
    }
}
