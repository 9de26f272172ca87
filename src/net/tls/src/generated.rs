//! Certificates that a member generates itself (`--auto-tls`, `--peer-auto-tls`).
//!
//! They encrypt connections, but prove nothing: each member trusts every other. They have etcd's form and file names,
//! so etcd and Quorate can each use the files that the other has generated.

use std::io;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_types::io_error_text;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P521_SHA512, SerialNumber, date_time_ymd,
};

use crate::settings::TlsSettings;

const YEAR_SECS: u64 = 365 * 24 * 60 * 60;
/// Longest validity. Certificates cannot name years after 9999.
const YEARS_MAX: u64 = 1000;

/// Settings that use the certificate in `dir`. If there is none, it is generated, valid for `hosts` and for `years`.
///
/// # Errors
/// The text names what could not be done.
pub fn generated(rt: &Rt, dir: &Path, hosts: &[String], years: u64) -> Result<TlsSettings, String> {
    if years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".into());
    }
    let (cert_path, key_path) = (dir.join("cert.pem"), dir.join("key.pem"));
    let exists = |path: &Path| rt.exists(path).map_err(|error| format!("stat {}: {error}", path.display()));
    if !exists(&cert_path)? || !exists(&key_path)? {
        let (cert, key) =
            create(rt, hosts, years).map_err(|error| format!("cannot generate a certificate: {error}"))?;
        rt.create_dir_all(dir).map_err(|error| failed(dir, &error))?;
        write(rt, &cert_path, &cert).map_err(|error| failed(&cert_path, &error))?;
        tracing::info!(path = %cert_path.display(), "created cert file");
        write(rt, &key_path, &key).map_err(|error| failed(&key_path, &error))?;
        tracing::info!(path = %key_path.display(), "created key file");
        rt.sync_dir(dir).map_err(|error| failed(dir, &error))?;
    }
    let (cert, key) = (cert_path.display().to_string(), key_path.display().to_string());
    Ok(TlsSettings {
        cert_file: cert.clone(),
        key_file: key.clone(),
        client_cert_file: cert,
        client_key_file: key,
        trusts_every_server: true,
        ..TlsSettings::default()
    })
}

fn failed(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {}", path.display(), io_error_text(error))
}

/// Creates a certificate and its key, in PEM.
fn create(rt: &Rt, hosts: &[String], years: u64) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(hosts.to_vec())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let mut serial = [0; 16];
    rt.fill_random(&mut serial);
    // A serial number must be positive.
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    let begin_secs = rt.wall_now().unix_secs();
    let end_secs = begin_secs + YEAR_SECS * years.min(YEARS_MAX);
    let time = |secs| date_time_ymd(1970, 1, 1) + Duration::from_secs(secs);
    (params.not_before, params.not_after) = (time(begin_secs), time(end_secs));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let end = i64::try_from(end_secs).ok().and_then(|secs| Timestamp::from_second(secs).ok()).unwrap_or_default();
    tracing::warn!(certificate_validity_bound_not_after = %end, "automatically generate certificates");
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512)?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Writes a whole file. After a crash it is complete or missing.
fn write(rt: &Rt, path: &Path, content: &str) -> io::Result<()> {
    let unfinished = path.with_extension("tmp");
    let file = rt.open(&unfinished, OpenMode::OpenOrCreate)?;
    file.set_len(0)?;
    file.write_all_at(content.as_bytes(), 0)?;
    file.sync_all()?;
    rt.rename(&unfinished, path)
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::certificate::Certificate;
    use crate::identity;

    #[test]
    fn a_certificate_is_generated_once() {
        let dir = tempfile::tempdir().unwrap();
        let fixtures = dir.path().join("fixtures/peer");
        TokioRuntime::run(1, |rt| async move {
            assert!(generated(&rt, &fixtures, &[], 0).unwrap_err().contains("greater than 0"));
            let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
            let settings = generated(&rt, &fixtures, &hosts, 2).unwrap();
            let load = || identity::load(&rt, &settings.cert_file, &settings.key_file, &settings.protocol).unwrap();
            let first = load().known().cert[0].clone();
            let certificate = Certificate::parse(&first).unwrap();
            assert_eq!((certificate.verify_host("localhost"), certificate.verify_host("127.0.0.1")), (Ok(()), Ok(())));
            let validity = certificate.fields.validity();
            assert_eq!(validity.not_after.timestamp() - validity.not_before.timestamp(), 2 * 365 * 86_400);
            assert!(certificate.fields.is_ca());
            generated(&rt, &fixtures, &[], 1).unwrap();
            assert_eq!(load().known().cert[0], first);
        });
    }
}
