//! TLS in simulated processes: the real `quorate-tls` over simulated streams, with seeded randomness. The processes of
//! members and clients (`cluster`) set it up when they start, in runs with TLS.
//!
//! A seed must always give the same bytes. So rustls takes its random numbers and its keys from the run, and the
//! certificate has a fixed Ed25519 key: an ECDSA signature would draw a random number of its own, and vary in length.
//!
//! All members have the same certificate, which is self-signed. Members use it to verify each other, and clients use it
//! to verify members. In some runs clients must have a certificate: that one, or one that names the user `root`.

use std::cell::RefCell;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
use quorate_lifecycle::tls::{TlsConfig, TlsSide};
use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file};
use quorate_runtime::spawn::run_on;
use quorate_sim_world::net::member_ip;
use quorate_sim_world::rng::Rng;
use quorate_tls::{Protocol, TlsDialer, TlsSettings};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, PKCS_ED25519};
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, GetRandomFailed, SecureRandom, SharedSecret, SupportedKxGroup,
    aws_lc_rs as usual,
};
use rustls::{Error, NamedGroup, PeerMisbehaved};

use crate::cluster::edits;

const CERT_FILE: &str = "/etc/quorate/member.crt";
const ROOT_FILE: &str = "/etc/quorate/root.crt";
/// Has both certificates.
const CLIENTS_FILE: &str = "/etc/quorate/clients.crt";
const KEY_FILE: &str = "/etc/quorate/member.key";

/// The certificate is valid for the machines of members up to this number.
const MACHINES_MAX: u64 = 30;

thread_local! {
    /// The random numbers of all handshakes in the run on this thread.
    static RNG: RefCell<Rng> = RefCell::new(Rng::new(0, "tls"));
}

/// Begins a run on this thread, whose handshakes draw from `rng`.
pub fn begin(rng: Rng) {
    RNG.set(rng);
}

/// Puts the certificate on the disk of a member that is about to start, and returns its settings. Peers must have a
/// certificate, and clients only with `client_cert_auth`.
pub(super) fn of_member(rt: &Rt, client_cert_auth: bool) -> Result<TlsConfig, String> {
    install(rt, client_cert_auth)?;
    let clients = TlsSettings {
        client_cert_auth,
        trusted_ca_file: if client_cert_auth { CLIENTS_FILE.to_owned() } else { String::new() },
        cert_file: CERT_FILE.to_owned(),
        key_file: KEY_FILE.to_owned(),
        protocol: protocol(),
        ..TlsSettings::default()
    };
    let peers = TlsSettings { trusted_ca_file: CERT_FILE.to_owned(), client_cert_auth: true, ..clients.clone() };
    let [clients, peers] = [clients, peers].map(|settings| TlsSide { settings, is_automatic: false });
    Ok(TlsConfig { clients, peers, ..TlsConfig::default() })
}

/// Replaces the member's certificate file again and again, as a renewal does. Its length changes, and the certificate does not.
pub(super) async fn keep_renewing(rt: Rt) {
    let (path, new) = (Path::new(CERT_FILE), Path::new("/etc/quorate/member.new"));
    // On a reactor, a disk that hangs would stop the member for a read that is not its own.
    let worker = rt.worker("renewal");
    loop {
        rt.sleep(edits::EVERY).await;
        let rt = Rt::clone(&rt);
        let renew = move || {
            let file = rt.open(new, OpenMode::OpenOrCreate)?;
            file.set_len(0)?;
            file.write_all_at(&[&read_file(&*rt, path)?[..], b"\n"].concat(), 0)?;
            rt.rename(new, path)
        };
        // A disk that fails keeps the old file.
        _ = run_on(&*worker, renew).await;
    }
}

/// Lets a client's process verify members. With `is_root`, the client has a certificate, which names
/// the user `root` or no user.
pub(super) fn prepare_client(rt: &Rt, is_root: Option<bool>) -> Result<(), String> {
    install(rt, is_root.is_some())?;
    let mut settings =
        TlsSettings { trusted_ca_file: CERT_FILE.to_owned(), protocol: protocol(), ..TlsSettings::default() };
    if let Some(is_root) = is_root {
        (settings.cert_file, settings.key_file) = (if is_root { ROOT_FILE } else { CERT_FILE }.into(), KEY_FILE.into());
    }
    let dialer = TlsDialer::load(rt, &rt.worker("tls-files"), &Arc::new(settings))?;
    rt.set_tls_client(Arc::new(dialer.for_http2()));
    Ok(())
}

/// Writes the certificate and the key, unless their files are intact. A crash may have left the files incomplete.
fn install(rt: &Rt, for_clients_too: bool) -> Result<(), String> {
    static FILES: OnceLock<[(&str, String); 4]> = OnceLock::new();
    let files = FILES.get_or_init(|| {
        let ((member, key), (root, _)) = (certificate(None), certificate(Some("root")));
        [(CERT_FILE, member.clone()), (KEY_FILE, key), (ROOT_FILE, root.clone()), (CLIENTS_FILE, member + &root)]
    });
    for (path, content) in &files[..if for_clients_too { 4 } else { 2 }] {
        let path = Path::new(path);
        if read_file(&**rt, path).is_ok_and(|found| found == content.as_bytes()) {
            continue;
        }
        let write = || {
            rt.create_dir_all(path.parent().expect("it has a directory"))?;
            let file = rt.open(path, OpenMode::OpenOrCreate)?;
            file.set_len(0)?;
            file.write_all_at(content.as_bytes(), 0)
        };
        write().map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    }
    Ok(())
}

/// Makes the certificate and its key, in PEM.
fn certificate(user: Option<&str>) -> (String, String) {
    // A private key as in RFC 8410: a DER prefix that names Ed25519, and the 32 bytes of the key.
    let mut der = vec![0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    der.extend([7; 32]);
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ED25519).expect("a valid key");
    let hosts: Vec<String> = (1..=MACHINES_MAX).map(|number| member_ip(number).to_string()).collect();
    let mut params = CertificateParams::new(hosts).expect("addresses are valid names");
    // Without a common name, a certificate belongs to no user.
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "simulator");
    user.into_iter().for_each(|user| params.distinguished_name.push(rcgen::DnType::CommonName, user));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    (params.self_signed(&key).expect("it can sign").pem(), key.serialize_pem())
}

/// All versions of TLS, with a single key exchange.
fn protocol() -> Protocol {
    static RANDOM: SeededRandom = SeededRandom;
    static GROUP: SeededX25519 = SeededX25519;
    let provider = CryptoProvider { kx_groups: vec![&GROUP], secure_random: &RANDOM, ..usual::default_provider() };
    Protocol::default().with_provider(provider)
}

fn draw(buffer: &mut [u8]) {
    RNG.with_borrow_mut(|rng| rng.fill(buffer));
}

#[derive(Debug)]
struct SeededRandom;

impl SecureRandom for SeededRandom {
    fn fill(&self, buffer: &mut [u8]) -> Result<(), GetRandomFailed> {
        draw(buffer);
        Ok(())
    }
}

/// The key exchange X25519 with seeded private keys.
#[derive(Debug)]
struct SeededX25519;

impl SupportedKxGroup for SeededX25519 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut bytes = [0; 32];
        draw(&mut bytes);
        let private = PrivateKey::from_private_key(&X25519, &bytes).map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = private.compute_public_key().map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(SeededExchange { private, public: public.as_ref().to_vec() }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

struct SeededExchange {
    private: PrivateKey,
    public: Vec<u8>,
}

impl ActiveKeyExchange for SeededExchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let wrong = Error::from(PeerMisbehaved::InvalidKeyShare);
        agree(&self.private, UnparsedPublicKey::new(&X25519, peer), wrong, |secret| Ok(SharedSecret::from(secret)))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}
