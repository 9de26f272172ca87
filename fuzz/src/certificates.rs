//! Fuzz target `certificates`: verifies a peer's certificate after changing that certificate, the trusted authority's,
//! or the list of revoked certificates.
//!
//! A server that sends a valid certificate is trusted, unless the list of revoked certificates names it. If a bit of
//! the signed part differs, the certificate must be refused. If the authority's certificate or the list was changed,
//! any result is acceptable, but memory use must be proportional to the size of the files.

use std::sync::LazyLock;

use quorate_tls::fuzzing::{PeerFiles, judge};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList, CertificateRevocationListParams, CidrSubnet,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyIdMethod, KeyPair, NameConstraints, PKCS_ED25519,
    RevokedCertParams, SerialNumber, date_time_ymd,
};

use crate::allocation::largest_during;
use crate::input::FuzzInput;

/// Allowance for memory that does not depend on the files.
const FIXED_BYTES: usize = 1 << 20;

/// A time at which all certificates are valid.
const NOW_SECS: u64 = 1_800_000_000;

const HOST: &str = "a.example";

/// The serial numbers of the server's certificate and of another one.
const SERVER: &[u8] = &[0x12, 0x34];
const OTHER: &[u8] = &[7];

/// An authority with the certificate and the revocation lists that it has issued.
struct IssuedCertificates {
    authority_pem: String,
    server: Vec<u8>,
    /// How many bytes at the beginning of the server's certificate are its DER header and the part that the authority
    /// has signed.
    signed_bytes: usize,
    /// Three revocation lists. The first two revoke another certificate, in PEM and in DER. The third revokes the
    /// server's, in DER.
    revoked: [Vec<u8>; 3],
}

static VALID: LazyLock<IssuedCertificates> = LazyLock::new(issue);

/// True if the valid certificate of a server is trusted by this file of authorities.
pub fn is_trusted_by(trusted: &[u8]) -> bool {
    judge(&PeerFiles { trusted, revoked: &VALID.revoked[1] }, std::slice::from_ref(&VALID.server), HOST, NOW_SECS)
        .is_ok()
}

/// The authority's certificate in DER, with limits on what it may issue.
pub fn constrained_authority() -> Vec<u8> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    authority.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let network = GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8));
    authority.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("example".into()), network],
        excluded_subtrees: vec![GeneralSubtree::DnsName(".b.example".into()), GeneralSubtree::Rfc822Name("a@b".into())],
    });
    authority.self_signed(&key(1)).expect("valid parameters").der().to_vec()
}

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    let valid = &*VALID;
    let mut source = FuzzInput::new(input);
    let list = usize::from(source.byte()) % valid.revoked.len();
    let mut files = [valid.authority_pem.clone().into_bytes(), valid.revoked[list].clone()];
    let mut server = valid.server.clone();
    let is_other_server = source.byte().is_multiple_of(2);
    if is_other_server {
        change(&mut server, &mut source);
    } else {
        change(&mut files[source.byte() as usize % 2], &mut source);
    }

    let files_bytes = files[0].len() + files[1].len() + server.len();
    let is_same = server == valid.server;
    let is_signed = server.get(..valid.signed_bytes) == Some(&valid.server[..valid.signed_bytes]);
    let is_revoked = list == 2 && files[1] == valid.revoked[list];
    let peer = PeerFiles { trusted: &files[0], revoked: &files[1] };
    let (judgement, largest_bytes) = largest_during(|| judge(&peer, &[server], HOST, NOW_SECS));
    if is_revoked {
        assert!(judgement.is_err(), "a revoked certificate is trusted");
    } else if is_same && is_other_server {
        assert_eq!(judgement, Ok(()));
    }
    assert!(judgement.is_err() || is_signed, "a certificate with another content is trusted");
    let limit_bytes = FIXED_BYTES + 16 * files_bytes;
    assert!(largest_bytes <= limit_bytes, "{largest_bytes} bytes allocated at once for {files_bytes} bytes");
}

/// Flips bits, removes or repeats a part, or replaces bytes.
fn change(bytes: &mut Vec<u8>, source: &mut FuzzInput<'_>) {
    for _ in 0..source.byte() % 4 {
        let at = source.below(bytes.len());
        let len_bytes = source.below(bytes.len() - at).min(source.byte() as usize);
        match source.byte() % 4 {
            0 if !bytes.is_empty() => bytes[at] ^= 1 << (source.byte() % 8),
            1 => drop(bytes.drain(at..at + len_bytes)),
            2 => {
                let part = bytes[at..at + len_bytes].to_vec();
                drop(bytes.splice(at..at, part));
            }
            _ => {
                let new = source.bytes(len_bytes);
                bytes[at..at + new.len()].copy_from_slice(new);
            }
        }
    }
}

fn issue() -> IssuedCertificates {
    let authority_key = key(1);
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_pem = authority.self_signed(&authority_key).expect("valid parameters").pem();
    let issuer = Issuer::from_params(&authority, &authority_key);
    let mut server = CertificateParams::new(vec![HOST.to_owned()]).expect("a valid name");
    server.serial_number = Some(SerialNumber::from_slice(SERVER));
    let server = server.signed_by(&key(2), &issuer).expect("valid parameters").der().to_vec();
    let signed_bytes = header_bytes(&server) + element_bytes(&server[header_bytes(&server)..]);
    let (other, revoked) = (list(&issuer, OTHER), list(&issuer, SERVER));
    let other_pem = other.pem().expect("it can be encoded").into_bytes();
    let revoked = [other_pem, other.der().to_vec(), revoked.der().to_vec()];
    IssuedCertificates { authority_pem, server, signed_bytes, revoked }
}

/// The bytes before the content of a DER element: its type and its length.
fn header_bytes(der: &[u8]) -> usize {
    if der[1] < 0x80 { 2 } else { 2 + usize::from(der[1] - 0x80) }
}

/// The bytes of the first DER element.
fn element_bytes(der: &[u8]) -> usize {
    let length = if der[1] < 0x80 { &der[1..2] } else { &der[2..header_bytes(der)] };
    header_bytes(der) + length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

/// A list that revokes the certificate with this serial number.
fn list(issuer: &Issuer<'_, &KeyPair>, serial: &[u8]) -> CertificateRevocationList {
    let revoked = RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2027, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(issuer).expect("valid parameters")
}

/// An Ed25519 key. Its signatures are always the same, so an iteration can be repeated.
pub fn key(number: u8) -> KeyPair {
    // A private key of RFC 8410: a header that names the algorithm, and 32 bytes.
    let mut der = vec![0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    der.extend([number; 32]);
    KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ED25519).expect("a valid key")
}
