//! Tests which chains of certificates are trusted, and that refusals have Go's texts.

use std::time::Duration;

use rcgen::{ExtendedKeyUsagePurpose, GeneralSubtree, KeyUsagePurpose, NameConstraints, SanType};

use super::*;
use crate::identity::certificates;
use crate::testing::{Authority, TestCertificate, TestSubject, YEAR};

const NOW: u64 = 1_800_000_000;

fn verdict(
    roots: &[&TestCertificate],
    leaf: &TestCertificate,
    sent: &[&TestCertificate],
    purpose: CertificatePurpose,
) -> Result<(), Distrust> {
    let der = |all: &[&TestCertificate]| all.iter().map(|one| one.certificate()).collect::<Vec<_>>();
    judge(der(roots), &leaf.certificate(), &der(sent), purpose)
}

fn judge(
    roots: Vec<CertificateDer<'static>>,
    leaf: &CertificateDer<'_>,
    sent: &[CertificateDer<'_>],
    purpose: CertificatePurpose,
) -> Result<(), Distrust> {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
    Roots::new(roots).verify(leaf, sent, purpose, now, &Protocol::default())
}

/// The verdict on a server.
fn server(root: &Authority, leaf: &TestCertificate, sent: &[&Authority]) -> Result<(), Distrust> {
    let sent: Vec<_> = sent.iter().map(|authority| authority.issued()).collect();
    verdict(&[root.issued()], leaf, &sent, CertificatePurpose::Server)
}

fn unknown() -> Result<(), Distrust> {
    Err(Distrust::UnknownAuthority("x509: certificate signed by unknown authority".into()))
}

fn unknown_because(why: &str, name: &str) -> Result<(), Distrust> {
    Err(Distrust::UnknownAuthority(format!(
        "x509: certificate signed by unknown authority (possibly because of \"{why}\" while trying to verify candidate \
         authority certificate \"{name}\")"
    )))
}

fn limit_reached() -> Result<(), Distrust> {
    other("x509: signature check attempts limit reached while verifying certificate chain")
}

const CANNOT_SIGN: &str = "x509: invalid signature: parent certificate cannot sign this kind of certificate";

#[test]
fn a_chain_leads_to_a_trusted_certificate() {
    let root = Authority::new("root");
    let middle = root.authority("middle");
    let leaf = middle.issue(TestSubject::named("leaf"));
    assert_eq!(server(&root, &leaf, &[&middle]), Ok(()));
    assert_eq!(server(&root, &leaf, &[]), unknown());
    assert_eq!(server(&middle, &leaf, &[]), Ok(()));
    let stranger = Authority::new("root");
    let reason = unknown_because("x509: ECDSA verification failure", "root");
    assert_eq!(server(&stranger, &leaf, &[&middle]), reason, "of the same name, with another key");
}

#[test]
fn a_ca_certificate_may_be_used_by_a_server_itself() {
    let own = Authority::new("own");
    assert_eq!(server(&own, own.issued(), &[]), Ok(()));
    assert_eq!(server(&own, own.authority("server").issued(), &[]), Ok(()));
    let leaf = own.issue(TestSubject::named("self"));
    assert_eq!(verdict(&[&leaf], &leaf, &[], CertificatePurpose::Server), Ok(()), "trusted without its issuer");
}

#[test]
fn a_certificate_that_is_no_authority_cannot_sign() {
    let root = Authority::new("root");
    let client = root.authority_of(TestSubject::named("client"));
    let forged = client.issue(TestSubject::named("forged"));
    assert_eq!(server(&root, &forged, &[&client]), unknown_because(CANNOT_SIGN, "client"));
    assert_eq!(server(&client, &forged, &[]), unknown_because(CANNOT_SIGN, "client"));

    let with_usage =
        |usage| root.authority_of(TestSubject::named("ca").ca(None).with(|ca| ca.key_usages = vec![usage]));
    let not_for_this = with_usage(KeyUsagePurpose::DigitalSignature);
    let leaf = not_for_this.issue(TestSubject::named("leaf"));
    assert_eq!(server(&root, &leaf, &[&not_for_this]), unknown_because(CANNOT_SIGN, "ca"));
    let for_this = with_usage(KeyUsagePurpose::KeyCertSign);
    assert_eq!(server(&root, &for_this.issue(TestSubject::named("leaf")), &[&for_this]), Ok(()));
}

/// Made by `openssl x509 -req` without a file of extensions.
#[test]
fn a_certificate_of_version_1_is_an_authority_only_if_it_is_trusted_itself() {
    let read = |pem: &str| certificates(pem.as_bytes()).unwrap().remove(0);
    let authority = read(
        "-----BEGIN CERTIFICATE-----
MIHYMIGLAhRu888AijnMpAQ0dVNbw6E5QqbNcTAFBgMrZXAwDjEMMAoGA1UEAwwD
b2xkMCAXDTI2MTIyMjEzMDczM1oYDzIxMjYxMTI4MTMwNzMzWjAOMQwwCgYDVQQD
DANvbGQwKjAFBgMrZXADIQBFhw/rBUGdFdcVW93TMOT0x9RByiNIi7bwKEILIgk2
rDAFBgMrZXADQQBBAlL3yWuJHcdZ99GSEcShluIohePYrkfki8pMOTPWWSBYCzcf
oGanbs4wOufMCDQ7nLN3xPywuEHRuTjuGNUH
-----END CERTIFICATE-----",
    );
    let leaf = read(
        "-----BEGIN CERTIFICATE-----
MIHFMHkCAQIwBQYDK2VwMA4xDDAKBgNVBAMMA29sZDAgFw0yNjEyMjIxMzA3MzNa
GA8yMTI2MTEyODEzMDczM1owDzENMAsGA1UEAwwEbGVhZjAqMAUGAytlcAMhAGeL
HutnrTghpAkmjgoSBohsOZuEdDRrkWsXFFGGQHGaMAUGAytlcANBAPauJJcC7JZL
DSZM1Yvneih0+03YJIHrfqMiJN1Z+LWPLINxGl3C/X+4eLw3oQKpZDCqbFWCxdlt
+GeZ5deywQQ=
-----END CERTIFICATE-----",
    );
    assert_eq!(judge(vec![authority.clone()], &leaf, &[], CertificatePurpose::Client), Ok(()));
    assert!(matches!(
        judge(vec![leaf.clone()], &authority, &[], CertificatePurpose::Client),
        Err(Distrust::UnknownAuthority(_))
    ));
    let as_intermediate = judge(Vec::new(), &leaf, &[authority], CertificatePurpose::Client);
    assert_eq!(
        as_intermediate,
        Err(Distrust::Other("x509: certificate is not authorized to sign other certificates".into()))
    );
}

#[test]
fn no_more_intermediate_certificates_follow_than_an_authority_permits() {
    let too_many = other("x509: too many intermediates for path length constraint");
    let root = Authority::self_signed(TestSubject::named("root").ca(Some(1)));
    let first = root.authority_of(TestSubject::named("first").ca(Some(0)));
    let second = first.authority("second");
    let leaf = |authority: &Authority| authority.issue(TestSubject::named("leaf"));
    assert_eq!(server(&root, &leaf(&root), &[]), Ok(()));
    assert_eq!(server(&root, &leaf(&first), &[&first]), Ok(()));
    assert_eq!(server(&root, &leaf(&second), &[&first, &second]), too_many);
    assert_eq!(server(&first, &leaf(&second), &[&second]), too_many, "the limit of a trusted certificate counts, too");
}

#[test]
fn times_are_checked_for_each_certificate() {
    let root = Authority::new("root");
    let old = root.issue(TestSubject::named("old").valid_between(NOW - 2 * YEAR, NOW - YEAR));
    let text = "x509: certificate has expired or is not yet valid: current time 2027-01-15T08:00:00Z is after \
                2026-01-15T08:00:00Z";
    assert_eq!(server(&root, &old, &[]), Err(Distrust::Expired(text.into())));
    let early = root.issue(TestSubject::named("early").valid_between(NOW + 1, NOW + YEAR));
    assert!(matches!(server(&root, &early, &[]), Err(Distrust::Expired(_))));
    let old_authority = root.authority_of(TestSubject::named("ca").ca(None).valid_between(NOW - 2 * YEAR, NOW - YEAR));
    let leaf = old_authority.issue(TestSubject::named("leaf"));
    assert_eq!(server(&root, &leaf, &[&old_authority]), Err(Distrust::Expired(text.into())));
    assert_eq!(server(&old_authority, &leaf, &[]), Err(Distrust::Expired(text.into())));
}

#[test]
fn each_certificate_of_a_chain_must_allow_the_purpose() {
    let incompatible = other("x509: certificate specifies an incompatible key usage");
    let root = Authority::new("root");
    let only_server = root.issue(TestSubject::named("server").only_for_servers());
    assert_eq!(server(&root, &only_server, &[]), Ok(()));
    assert_eq!(verdict(&[root.issued()], &only_server, &[], CertificatePurpose::Client), incompatible);
    let middle = root.authority_of(TestSubject::named("middle").ca(None).only_for_servers());
    let leaf = middle.issue(TestSubject::named("leaf"));
    assert_eq!(server(&root, &leaf, &[&middle]), Ok(()));
    assert_eq!(verdict(&[root.issued()], &leaf, &[middle.issued()], CertificatePurpose::Client), incompatible);
    let any = vec![ExtendedKeyUsagePurpose::Any];
    let for_any = root.issue(TestSubject::named("any").with(|leaf| leaf.extended_key_usages = any));
    assert_eq!(verdict(&[root.issued()], &for_any, &[], CertificatePurpose::Client), Ok(()));
}

#[test]
fn authorities_that_have_signed_each_other_cause_no_loop() {
    let (root, one, two) = (Authority::new("root"), Authority::new("one"), Authority::new("two"));
    let (one_by_two, two_by_one, one_by_root) = (two.cross_sign(&one), one.cross_sign(&two), root.cross_sign(&one));
    let leaf = two.issue(TestSubject::named("leaf"));
    let mut sent = vec![&one_by_two, &two_by_one, one.issued(), two.issued()];
    assert_eq!(verdict(&[root.issued()], &leaf, &sent, CertificatePurpose::Server), unknown());
    sent.push(&one_by_root);
    assert_eq!(verdict(&[root.issued()], &leaf, &sent, CertificatePurpose::Server), Ok(()));
}

/// Go's verifier goes in circles, too. Both programs give the same reason.
#[test]
fn an_unknown_authority_that_has_two_certificates_but_only_one_with_other_names_exhausts_the_search() {
    let renewed = |names: &[&str]| {
        let (root, own) = (Authority::new("root"), Authority::new("own"));
        let second = own.cross_sign_as(&own, TestSubject::named("own").ca(None).valid_for(names));
        let leaf = own.issue(TestSubject::named("leaf"));
        verdict(&[root.issued()], &leaf, &[own.issued(), &second], CertificatePurpose::Server)
    };
    assert_eq!(renewed(&[]), unknown());
    assert_eq!(renewed(&["own.example"]), limit_reached());
}

#[test]
fn certificates_that_are_sent_twice_count_once() {
    let (root, namesake) = (Authority::new("root"), Authority::new("middle"));
    let middle = root.authority("middle");
    let leaf = middle.issue(TestSubject::named("leaf"));
    let mut sent = vec![namesake.issued(); SIGNATURES_MAX];
    sent.push(middle.issued());
    assert_eq!(verdict(&[root.issued()], &leaf, &sent, CertificatePurpose::Server), Ok(()));
}

#[test]
fn if_chains_break_different_rules_the_error_counts_them() {
    const POLICY_CONSTRAINTS: u64 = 36;
    let root = Authority::new("root");
    let strict = TestSubject::named("middle").ca(None).extended_by(POLICY_CONSTRAINTS, true, &[0x30, 3, 0x80, 1, 0]);
    let strict = root.authority_of(strict);
    let only_server = root.cross_sign_as(&strict, TestSubject::named("middle").ca(None).only_for_servers());
    let leaf = strict.issue(TestSubject::named("leaf"));
    let sent = [strict.issued(), &only_server];
    assert_eq!(
        verdict(&[root.issued()], &leaf, &sent, CertificatePurpose::Client),
        other(
            "x509: no valid chains built: 1 candidate chains with incompatible key usage, 1 candidate chains with invalid \
             policies"
        )
    );
}

#[test]
fn the_search_ends_after_a_hundred_signatures() {
    let (root, trusted) = (Authority::new("root"), Authority::new("trusted"));
    let leaf = root.issue(TestSubject::named("leaf"));
    let namesakes: Vec<_> = (0..SIGNATURES_MAX).map(|_| Authority::new("root")).collect();
    let sent: Vec<_> = namesakes.iter().map(|authority| authority.issued()).chain([root.issued()]).collect();
    assert_eq!(verdict(&[trusted.issued()], &leaf, &sent, CertificatePurpose::Server), limit_reached());
}

#[test]
fn unknown_extensions_are_refused_if_they_are_critical() {
    const UNKNOWN: u64 = 99;
    const EXTENDED_KEY_USAGE: u64 = 37;
    const KEY_IDENTIFIER: u64 = 14;
    let root = Authority::new("root");
    let leaf = |number, is_critical, content: &[u8]| {
        server(&root, &root.issue(TestSubject::named("leaf").extended_by(number, is_critical, content)), &[])
    };
    assert_eq!(leaf(UNKNOWN, false, &[5, 0]), Ok(()));
    assert_eq!(leaf(UNKNOWN, true, &[5, 0]), other("x509: unhandled critical extension"));
    assert_eq!(leaf(KEY_IDENTIFIER, true, &[4, 1, 7]), other("x509: unhandled critical extension"), "as in Go");
    assert_eq!(leaf(EXTENDED_KEY_USAGE, false, &[5, 0]), other("x509: malformed extension"));
}

#[test]
fn an_authority_signs_only_for_the_names_that_those_above_it_permit() {
    let tree = |name: &str| GeneralSubtree::DnsName(name.to_owned());
    let network = GeneralSubtree::IpAddress(rcgen::CidrSubnet::V4([10, 0, 0, 0], [255, 0, 0, 0]));
    let constraints = NameConstraints {
        permitted_subtrees: vec![tree("allowed.example"), network],
        excluded_subtrees: vec![tree("secret.allowed.example"), GeneralSubtree::Rfc822Name("mail.example".into())],
    };
    let subject = TestSubject::named("root").ca(None).with(|root| root.name_constraints = Some(constraints));
    let root = Authority::self_signed(subject);
    let middle = root.authority("middle");
    let named = |name: &str| server(&root, &middle.issue(TestSubject::named("x").valid_for(&[name])), &[&middle]);
    let refused = |what: &str| {
        other(&format!("x509: a root or intermediate certificate is not authorized to sign for this name: {what}"))
    };
    for name in ["allowed.example", "m1.Allowed.example", "10.1.2.3"] {
        assert_eq!(named(name), Ok(()), "{name}");
    }
    assert_eq!(named("m1.other.example"), refused(r#"DNS name "m1.other.example" is not permitted by any constraint"#));
    assert_eq!(named("192.168.0.1"), refused(r#"IP address "192.168.0.1" is not permitted by any constraint"#));
    let excluded = r#"DNS name "a.secret.allowed.example" is excluded by constraint "secret.allowed.example""#;
    assert_eq!(named("a.secret.allowed.example"), refused(excluded));
    let excluded = r#"DNS name "*.allowed.example" is excluded by constraint "secret.allowed.example""#;
    assert_eq!(named("*.allowed.example"), refused(excluded), "it also stands for the excluded name");
    assert_eq!(
        server(&root, &middle.issue(TestSubject::named("m1.other.example")), &[&middle]),
        Ok(()),
        "no host name"
    );
    let mailbox = SanType::Rfc822Name("Ann@Mail.Example".to_owned().try_into().unwrap());
    let with_mailbox = middle.issue(TestSubject::named("x").with(|leaf| leaf.subject_alt_names = vec![mailbox]));
    let excluded = r#"email address "Ann@mail.example" is excluded by constraint "mail.example""#;
    assert_eq!(server(&root, &with_mailbox, &[&middle]), refused(excluded));
    let uri = |text: &str| SanType::URI(text.to_owned().try_into().unwrap());
    let with_uri = middle.issue(TestSubject::named("x").with(|leaf| leaf.subject_alt_names = vec![uri("urn:x:y")]));
    assert!(
        server(&root, &with_uri, &[&middle]).unwrap_err().to_string().contains("cannot be matched against constraints")
    );

    let free = Authority::new("free");
    let crossed = free.cross_sign(&middle);
    let leaf = middle.issue(TestSubject::named("x").valid_for(&["m1.other.example"]));
    let sent = [middle.issued(), &crossed];
    assert_eq!(
        verdict(&[root.issued(), free.issued()], &leaf, &sent, CertificatePurpose::Server),
        Ok(()),
        "by another chain"
    );
}

#[test]
fn a_chain_has_a_common_policy_if_an_authority_demands_one() {
    const POLICIES: u64 = 32;
    const POLICY_CONSTRAINTS: u64 = 36;
    /// `requireExplicitPolicy` from the next certificate on.
    const DEMANDED: &[u8] = &[0x30, 3, 0x80, 1, 0];
    // 1.2.3 and 1.2.4.
    let policy = |last: u8| [0x30, 6, 0x30, 4, 6, 2, 0x2a, last];
    let root = Authority::new("root");
    let strict = TestSubject::named("strict").ca(None).extended_by(POLICIES, false, &policy(3));
    let strict = root.authority_of(strict.extended_by(POLICY_CONSTRAINTS, true, DEMANDED));
    let leaf = |subject: TestSubject| server(&root, &strict.issue(subject), &[&strict]);
    assert_eq!(leaf(TestSubject::named("same").extended_by(POLICIES, false, &policy(3))), Ok(()));
    let none = other("x509: no valid chains built: 1 candidate chains with invalid policies");
    assert_eq!(leaf(TestSubject::named("another").extended_by(POLICIES, false, &policy(4))), none);
    assert_eq!(leaf(TestSubject::named("none")), none);
}
