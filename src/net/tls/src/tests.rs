//! Handshakes over real sockets, between the two sides of this crate.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_runtime::net::{Address, BoxStream, ClientCertificate, ListenOptions, Listener, TlsClient as _};
use quorate_runtime::sync::mpsc;
use quorate_runtime_tokio::TokioRuntime;
use tempfile::TempDir;

use crate::testing::{Authority, TestCertificate, TestSubject, write_file};
use crate::{Port, TlsDialer, TlsListener, TlsServer, TlsSettings};

/// A directory with certificate files.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        write_file(&self.path(name), content.as_ref());
        self.path(name)
    }

    /// Settings with this certificate, and `authority` to verify the other side.
    fn settings(&self, name: &str, issued: &TestCertificate, authority: Option<&Authority>) -> TlsSettings {
        TlsSettings {
            cert_file: self.write(&format!("{name}.crt"), issued.certificate_pem()),
            key_file: self.write(&format!("{name}.key"), issued.key_pem()),
            trusted_ca_file: authority
                .map(|authority| self.write(&format!("{name}.ca"), authority.issued().certificate_pem()))
                .unwrap_or_default(),
            ..TlsSettings::default()
        }
    }
}

/// A server that responds to each connection with the first bytes it got.
struct Echo {
    address: SocketAddr,
    /// What the server has learned about each client that it has read from.
    clients: mpsc::UnboundedReceiver<ClientCertificate>,
}

impl Echo {
    async fn start(rt: &Rt, settings: TlsSettings, port: Port, accepts_plain: bool) -> Self {
        let any = Address::Tcp((Ipv4Addr::LOCALHOST, 0).into());
        let listener = rt.listen(any, ListenOptions::default()).await.unwrap();
        let Address::Tcp(address) = listener.local_address() else { panic!("no port") };
        let server = TlsServer::load(rt, &rt.worker("files"), &Arc::new(settings), port).unwrap();
        let mut listener = TlsListener::new(listener, server);
        if accepts_plain {
            listener = listener.with_plain_connections();
        }
        let (sender, clients) = mpsc::unbounded_channel();
        let spawner = rt.clone();
        rt.spawn(Box::pin(async move {
            while let Ok(incoming) = listener.accept().await {
                let sender = sender.clone();
                spawner.spawn(Box::pin(async move {
                    let certificate = incoming.client_certificate();
                    let mut stream = incoming.into_stream().unwrap();
                    let mut received = [0; 64];
                    let len = stream.read(&mut received).await.unwrap_or(0);
                    if len > 0 {
                        sender.send(certificate).unwrap();
                        stream.write_all(&received[..len]).await.unwrap();
                        stream.shutdown().await.unwrap();
                    }
                }));
            }
        }));
        Self { address, clients }
    }

    async fn dial(&self, rt: &Rt) -> BoxStream {
        rt.connect(Address::Tcp(self.address)).await.unwrap()
    }

    /// Connects with TLS, and returns the response to `ping`.
    async fn call(&self, rt: &Rt, settings: &TlsSettings, host: &str) -> Result<String, String> {
        let dialer = TlsDialer::load(rt, &rt.worker("files"), &Arc::new(settings.clone()))?;
        let stream = dialer.secure(self.dial(rt).await, host.to_owned()).await;
        response(stream.map_err(|error| error.to_string())?, b"ping").await
    }
}

async fn response(mut stream: BoxStream, request: &[u8]) -> Result<String, String> {
    let mut response = Vec::new();
    stream.write_all(request).await.map_err(|error| error.to_string())?;
    stream.read_to_end(&mut response).await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8(response).unwrap())
}

/// Checks that the server refused a connection with this TLS alert. The server closes the connection without reading
/// the request, so the client may see only that. Some systems report it as a reset.
fn assert_refused(response: &Result<String, String>, alert: &str) {
    let why = response.as_ref().unwrap_err();
    let expected = [alert, "closed connection", "reset by peer", "Broken pipe"];
    assert!(expected.iter().any(|text| why.contains(text)), "{why}");
}

/// Settings of a client that only verifies the server.
fn verifying(files: &Files, authority: &Authority) -> TlsSettings {
    let trusted_ca_file = files.write("roots", authority.issued().certificate_pem());
    TlsSettings { trusted_ca_file, ..TlsSettings::default() }
}

#[test]
fn a_client_without_a_certificate_verifies_the_server() {
    TokioRuntime::run(1, |rt| async move {
        let (files, authority) = (Files::new(), Authority::new("ca"));
        let server = authority.issue(TestSubject::named("s").valid_for(&["127.0.0.1", "m1.example"]));
        let mut echo = Echo::start(&rt, files.settings("s", &server, None), Port::Clients, false).await;
        let client = verifying(&files, &authority);
        assert_eq!(echo.call(&rt, &client, "m1.example").await, Ok("ping".into()));
        let known = echo.clients.recv().await.unwrap();
        assert_eq!((known.is_secure(), known.common_name()), (true, None));
        assert_eq!(
            echo.call(&rt, &client, "m2.example").await,
            Err("tls: failed to verify certificate: x509: certificate is valid for m1.example, not m2.example".into())
        );
        let stranger = verifying(&files, &Authority::new("ca"));
        assert_eq!(
            echo.call(&rt, &stranger, "127.0.0.1").await,
            Err("tls: failed to verify certificate: x509: certificate signed by unknown authority (possibly because of \
                 \"x509: ECDSA verification failure\" while trying to verify candidate authority certificate \"ca\")"
                .into())
        );
        let careless = TlsSettings { trusts_every_server: true, ..stranger };
        assert_eq!(echo.call(&rt, &careless, "other").await, Ok("ping".into()));
    });
}

#[test]
fn a_server_with_an_authority_demands_certificates() {
    TokioRuntime::run(1, |rt| async move {
        let (files, authority) = (Files::new(), Authority::new("ca"));
        let server = authority.issue(TestSubject::named("s").valid_for(&["127.0.0.1"]));
        let settings = files.settings("s", &server, Some(&authority));
        let only_root = TlsSettings { allowed_common_names: vec!["root".into()], ..settings.clone() };
        let mut echo = Echo::start(&rt, settings, Port::Clients, false).await;
        let client = |name: &str, authority: &Authority| {
            let issued = authority.issue(TestSubject::named(name));
            TlsSettings { trusted_ca_file: files.path("s.ca"), ..files.settings(name, &issued, None) }
        };
        assert_eq!(echo.call(&rt, &client("root", &authority), "127.0.0.1").await, Ok("ping".into()));
        assert_eq!(echo.clients.recv().await.unwrap().common_name(), Some("root".into()));
        let without = verifying(&files, &authority);
        assert_refused(&echo.call(&rt, &without, "127.0.0.1").await, "CertificateRequired");
        let of_a_stranger = client("root", &Authority::new("ca"));
        assert_refused(&echo.call(&rt, &of_a_stranger, "127.0.0.1").await, "UnknownCA");

        let strict = Echo::start(&rt, only_root, Port::Clients, false).await;
        assert_eq!(strict.call(&rt, &client("root", &authority), "127.0.0.1").await, Ok("ping".into()));
        assert_refused(&strict.call(&rt, &client("guest", &authority), "127.0.0.1").await, "BadCertificate");
    });
}

#[test]
fn a_peer_must_connect_from_an_address_in_its_certificate() {
    TokioRuntime::run(1, |rt| async move {
        let (files, authority) = (Files::new(), Authority::new("ca"));
        let issue = |hosts: &[&str]| authority.issue(TestSubject::named("m").valid_for(hosts));
        let server = files.settings("s", &issue(&["127.0.0.1"]), Some(&authority));
        let stranger = files.settings("far", &issue(&["10.0.0.1"]), Some(&authority));
        let lenient = TlsSettings { accepts_other_addresses: true, ..server.clone() };
        let echo = Echo::start(&rt, server.clone(), Port::Peers, false).await;
        assert_eq!(echo.call(&rt, &server, "127.0.0.1").await, Ok("ping".into()));
        assert_refused(&echo.call(&rt, &stranger, "127.0.0.1").await, "closed connection");
        let echo = Echo::start(&rt, lenient, Port::Peers, false).await;
        assert_eq!(echo.call(&rt, &stranger, "127.0.0.1").await, Ok("ping".into()));
    });
}

#[test]
fn replaced_files_count_for_the_next_connection() {
    TokioRuntime::run(1, |rt| async move {
        let (files, old, new) = (Files::new(), Authority::new("old"), Authority::new("new"));
        let issue = |authority: &Authority| authority.issue(TestSubject::named("s").valid_for(&["127.0.0.1"]));
        let settings = files.settings("s", &issue(&old), None);
        let echo = Echo::start(&rt, settings, Port::Clients, false).await;
        let (trusts_old, trusts_new) = (verifying(&files, &old), {
            let trusted_ca_file = files.write("new", new.issued().certificate_pem());
            TlsSettings { trusted_ca_file, ..TlsSettings::default() }
        });
        assert_eq!(echo.call(&rt, &trusts_old, "127.0.0.1").await, Ok("ping".into()));
        let renewed = issue(&new);
        files.write("s.crt", renewed.certificate_pem());
        assert_eq!(echo.call(&rt, &trusts_old, "127.0.0.1").await, Ok("ping".into()), "the key is not replaced yet");
        files.write("s.key", renewed.key_pem());
        assert_eq!(echo.call(&rt, &trusts_new, "127.0.0.1").await, Ok("ping".into()));
        let untrusted = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
        assert_eq!(echo.call(&rt, &trusts_old, "127.0.0.1").await, Err(untrusted.to_owned()));
    });
}

#[test]
fn a_changed_ca_file_counts_for_the_next_connection_unless_it_is_broken() {
    TokioRuntime::run(1, |rt| async move {
        let (files, old, new) = (Files::new(), Authority::new("old"), Authority::new("new"));
        let [old_pem, new_pem] = [&old, &new].map(|authority| authority.issued().certificate_pem());
        let issue = |authority: &Authority| authority.issue(TestSubject::named("m").valid_for(&["127.0.0.1"]));
        // The member accepts and dials with `m.ca`. The two others always trust both authorities.
        let member = files.settings("m", &issue(&old), Some(&old));
        let both = files.write("both", format!("{old_pem}{new_pem}"));
        let others = [("a", &old), ("b", &new)].map(|(name, authority)| TlsSettings {
            trusted_ca_file: both.clone(),
            ..files.settings(name, &issue(authority), None)
        });
        let listening = Echo::start(&rt, member.clone(), Port::Peers, false).await;
        let member = Arc::new(member);
        let dialer = TlsDialer::load(&rt, &rt.worker("files"), &member).unwrap();
        let cut_off = format!("{old_pem}{}", &new_pem[..new_pem.len() / 2]);
        for (content, trusted) in [
            (Some(old_pem.clone()), [true, false]),
            (Some(format!("{old_pem}{new_pem}")), [true, true]),
            (Some(cut_off), [true, true]),
            (Some(new_pem), [false, true]),
            (Some(String::new()), [false, true]),
            (None, [false, true]),
        ] {
            match &content {
                Some(content) => drop(files.write("m.ca", content)),
                None => rt.remove_file(Path::new(&files.path("m.ca"))).unwrap(),
            }
            for (other, is_trusted) in others.iter().zip(trusted) {
                assert_eq!(listening.call(&rt, other, "127.0.0.1").await.is_ok(), is_trusted, "accepting: {content:?}");
                let server = Echo::start(&rt, other.clone(), Port::Peers, false).await;
                let dialled = dialer.secure(server.dial(&rt).await, "127.0.0.1".into()).await;
                assert_eq!(dialled.is_ok(), is_trusted, "dialling: {content:?}");
            }
        }
        let authorities = member.authorities.get().unwrap();
        assert_eq!((authorities.reloads(), authorities.count(&rt, &*rt.worker("files")).await), (2, 1));
    });
}

#[test]
fn a_revoked_certificate_is_refused_and_loses_its_connections() {
    TokioRuntime::run(1, |rt| async move {
        let (files, authority) = (Files::new(), Authority::new("ca"));
        let server = authority.issue(TestSubject::named("s").valid_for(&["127.0.0.1"]));
        let lost = authority.issue(TestSubject::named("lost").numbered(&[7]));
        let crl_file = files.write("crl", authority.revoke(&[]).0);
        let settings = TlsSettings { crl_file, ..files.settings("s", &server, Some(&authority)) };
        let echo = Echo::start(&rt, settings, Port::Clients, false).await;
        let client = files.settings("lost", &lost, Some(&authority));
        assert_eq!(echo.call(&rt, &client, "127.0.0.1").await, Ok("ping".into()));
        let dialer = TlsDialer::load(&rt, &rt.worker("files"), &Arc::new(client.clone())).unwrap();
        let mut open = dialer.secure(echo.dial(&rt).await, "127.0.0.1".to_owned()).await.unwrap();
        // The server has checked `open` when it responds to a later connection.
        assert_eq!(echo.call(&rt, &client, "127.0.0.1").await, Ok("ping".into()));
        files.write("crl", authority.revoke(&[&lost]).1);
        assert_refused(&echo.call(&rt, &client, "127.0.0.1").await, "closed connection");
        let closed = quorate_runtime::clock::timeout(&*rt, std::time::Duration::from_secs(60), open.read_u8()).await;
        assert!(closed.expect("the connection stays open").is_err());
        rt.remove_file(Path::new(&files.path("crl"))).unwrap();
        // The list cannot be read.
        assert_refused(&echo.call(&rt, &client, "127.0.0.1").await, "closed connection");
    });
}

#[test]
fn a_member_does_not_connect_to_a_peer_whose_certificate_is_revoked() {
    TokioRuntime::run(1, |rt| async move {
        let (files, authority) = (Files::new(), Authority::new("ca"));
        let lost = authority.issue(TestSubject::named("lost").valid_for(&["127.0.0.1"]).numbered(&[7]));
        let echo = Echo::start(&rt, files.settings("lost", &lost, None), Port::Peers, false).await;
        let crl_file = files.write("crl", authority.revoke(&[]).0);
        let member = TlsSettings { crl_file, ..verifying(&files, &authority) };
        assert_eq!(echo.call(&rt, &member, "127.0.0.1").await, Ok("ping".into()));
        files.write("crl", authority.revoke(&[&lost]).1);
        assert!(echo.call(&rt, &member, "127.0.0.1").await.unwrap_err().contains("revoked"));
    });
}

#[test]
fn the_first_byte_tells_whether_a_client_speaks_tls() {
    TokioRuntime::run(1, |rt| async move {
        let (files, authority) = (Files::new(), Authority::new("ca"));
        let server = authority.issue(TestSubject::named("s").valid_for(&["127.0.0.1"]));
        let settings = files.settings("s", &server, None);
        let mut both = Echo::start(&rt, settings.clone(), Port::Clients, true).await;
        assert_eq!(response(both.dial(&rt).await, b"PRI * HTTP/2.0").await, Ok("PRI * HTTP/2.0".into()));
        assert!(!both.clients.recv().await.unwrap().is_secure());
        assert_eq!(both.call(&rt, &verifying(&files, &authority), "127.0.0.1").await, Ok("ping".into()));
        assert!(both.clients.recv().await.unwrap().is_secure());

        let secure = Echo::start(&rt, settings, Port::Clients, false).await;
        let told = response(secure.dial(&rt).await, b"GET /health HTTP/1.1\r\n\r\n").await.unwrap();
        assert_eq!(told, "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n");
        assert_eq!(response(secure.dial(&rt).await, b"PRI * HTTP/2.0").await, Ok(String::new()));
    });
}

#[test]
fn files_that_cannot_be_used_are_named_at_the_start() {
    TokioRuntime::run(1, |rt| async move {
        let files = Files::new();
        let settings = files.settings("s", &Authority::new("ca").issue(TestSubject::named("s")), None);
        let error = |settings: TlsSettings| {
            TlsServer::load(&rt, &rt.worker("files"), &Arc::new(settings), Port::Clients).err().unwrap()
        };
        let missing: PathBuf = files.path("missing").into();
        let missing = missing.display().to_string();
        let no_file = format!("open {missing}: no such file or directory");
        assert_eq!(error(TlsSettings { key_file: missing.clone(), ..settings.clone() }), no_file);
        assert_eq!(error(TlsSettings { trusted_ca_file: missing.clone(), ..settings.clone() }), no_file);
        assert_eq!(error(TlsSettings { crl_file: missing, ..settings.clone() }), no_file);
        let no_certificate = TlsSettings { trusted_ca_file: settings.key_file.clone(), ..settings };
        assert!(error(no_certificate).contains("did find a private key"));
    });
}

#[test]
fn files_may_begin_with_a_byte_order_mark() {
    let file = "\u{feff}-----BEGIN CERTIFICATE-----\r\nYQ==\r\n-----END CERTIFICATE-----\r\n".repeat(2);
    let found = crate::certificate::pem::PemFile::read(file.as_bytes());
    assert_eq!((found.blocks.len(), found.damaged), (2, 0));
}
