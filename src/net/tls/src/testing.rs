//! Certificates for tests.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::pki_types::CertificateDer;

/// Seconds in a year.
pub const YEAR: u64 = 365 * 86_400;

/// Writes a file, as an operator would while the member runs.
#[expect(clippy::disallowed_methods, reason = "an operator replaces files outside of the runtime")]
pub fn write_file(path: &str, content: &[u8]) {
    std::fs::write(path, content).unwrap();
}

/// The holder of a certificate.
pub struct TestSubject(CertificateParams);

impl TestSubject {
    /// A holder with this common name.
    pub fn named(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        Self(params)
    }

    pub fn valid_for(mut self, hosts: &[&str]) -> Self {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        self.0.subject_alt_names = CertificateParams::new(hosts).unwrap().subject_alt_names;
        self
    }

    /// Both times are seconds since the Unix epoch.
    pub fn valid_between(mut self, begin: u64, end: u64) -> Self {
        let time = |secs| date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(secs);
        (self.0.not_before, self.0.not_after) = (time(begin), time(end));
        self
    }

    pub fn only_for_servers(mut self) -> Self {
        self.0.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self
    }

    pub fn numbered(mut self, serial: &[u8]) -> Self {
        self.0.serial_number = Some(SerialNumber::from_slice(serial));
        self
    }

    /// An authority. Without a number, any number of intermediate certificates may follow.
    pub fn ca(self, intermediates_max: Option<u8>) -> Self {
        let constraints = intermediates_max.map_or(BasicConstraints::Unconstrained, BasicConstraints::Constrained);
        self.with(|params| params.is_ca = IsCa::Ca(constraints))
    }

    /// Adds an extension that RFC 5280 defines with this number (2.5.29.x).
    pub fn extended_by(self, number: u64, is_critical: bool, content: &[u8]) -> Self {
        let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, number], content.to_vec());
        extension.set_criticality(is_critical);
        self.with(|params| params.custom_extensions.push(extension))
    }

    /// Changes anything else.
    pub fn with(mut self, change: impl FnOnce(&mut CertificateParams)) -> Self {
        change(&mut self.0);
        self
    }
}

/// A certificate with its key.
pub struct TestCertificate {
    certificate: rcgen::Certificate,
    params: CertificateParams,
    key: KeyPair,
}

impl TestCertificate {
    pub fn certificate(&self) -> CertificateDer<'static> {
        self.certificate.der().clone()
    }

    pub fn der(&self) -> Vec<u8> {
        self.certificate.der().to_vec()
    }

    pub fn certificate_pem(&self) -> String {
        self.certificate.pem()
    }

    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }
}

/// An authority that issues certificates.
pub struct Authority(TestCertificate);

impl Authority {
    /// An authority that has signed its own certificate.
    pub fn new(name: &str) -> Self {
        Self::self_signed(TestSubject::named(name).ca(None))
    }

    /// An authority that has signed its own certificate.
    pub fn self_signed(TestSubject(params): TestSubject) -> Self {
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Self(TestCertificate { certificate, params, key })
    }

    /// The certificate of the authority itself.
    pub fn issued(&self) -> &TestCertificate {
        &self.0
    }

    /// Issues a certificate.
    pub fn issue(&self, TestSubject(params): TestSubject) -> TestCertificate {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.0.params, &self.0.key)).unwrap();
        TestCertificate { certificate, params, key }
    }

    /// Issues the certificate of another authority.
    pub fn authority(&self, name: &str) -> Self {
        self.authority_of(TestSubject::named(name).ca(None))
    }

    /// Issues a certificate whose holder will sign others, whether it may or not.
    pub fn authority_of(&self, subject: TestSubject) -> Self {
        Self(self.issue(subject))
    }

    /// Issues another certificate for an authority that has one already.
    pub fn cross_sign(&self, other: &Self) -> TestCertificate {
        self.cross_sign_as(other, TestSubject(other.0.params.clone()))
    }

    /// Issues a certificate with other contents for the key of an authority.
    pub fn cross_sign_as(&self, other: &Self, TestSubject(params): TestSubject) -> TestCertificate {
        let key = KeyPair::from_pem(&other.0.key_pem()).unwrap();
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.0.params, &self.0.key)).unwrap();
        TestCertificate { certificate, params, key }
    }

    /// A list of revoked certificates, as DER and as PEM.
    pub fn revoke(&self, revoked: &[&TestCertificate]) -> (Vec<u8>, String) {
        let time = date_time_ymd(2026, 1, 1);
        let revoked = revoked.iter().map(|one| RevokedCertParams {
            serial_number: one.params.serial_number.clone().unwrap(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: time,
            next_update: date_time_ymd(2027, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&Issuer::from_params(&self.0.params, &self.0.key)).unwrap();
        (list.der().to_vec(), list.pem().unwrap())
    }
}
