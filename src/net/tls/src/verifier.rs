//! Connects the checks of certificates to rustls.
//!
//! The two sides of a handshake (`server`, `dialer`) make a new verifier for each connection, because rustls's errors
//! have no room for etcd's texts. The verifier puts these texts into [`HandshakeNotes`], and the caller takes them from
//! there for the log.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};

use crate::certificate::Certificate;
use crate::chain::{CertificatePurpose, Distrust, Roots, key_algorithm};
use crate::protocol::Protocol;
use crate::settings::TlsSettings;

/// etcd's text if a trusted certificate has no allowed name.
const NOT_ALLOWED: &str = "client certificate authentication failed";

/// Collects facts about the other side during a handshake, for the log and for errors. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct HandshakeNotes(Arc<Mutex<HandshakeFacts>>);

/// The facts that [`HandshakeNotes`] collects.
#[derive(Debug, Default)]
pub struct HandshakeFacts {
    /// The name that the client has asked for.
    pub server_name: String,
    /// The first certificate that the other side has sent.
    pub leaf: Option<CertificateDer<'static>>,
    /// Why the certificate was refused.
    pub refusal: Option<String>,
}

impl HandshakeNotes {
    /// Locks and returns the facts collected so far.
    pub fn state(&self) -> MutexGuard<'_, HandshakeFacts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the text of a refusal, and returns the error that makes rustls send the same alert as Go.
    fn refuse(&self, text: String, alert: CertificateError) -> Error {
        self.state().refusal = Some(text);
        Error::InvalidCertificate(alert)
    }

    fn distrust(&self, reason: &Distrust, purpose: CertificatePurpose) -> Error {
        let alert = match (reason, purpose) {
            (Distrust::UnknownAuthority(_), CertificatePurpose::Client) => CertificateError::UnknownIssuer,
            (Distrust::Expired(_), CertificatePurpose::Client) => CertificateError::Expired,
            // rustls translates `BadEncoding` to the alert `bad_certificate`.
            _ => CertificateError::BadEncoding,
        };
        self.refuse(format!("tls: failed to verify certificate: {reason}"), alert)
    }
}

/// Verifies the certificate of a client.
#[derive(Debug)]
pub struct ClientVerifier {
    pub settings: Arc<TlsSettings>,
    pub roots: Arc<Roots>,
    /// The names of authorities that the server sends to the client.
    pub hints: Vec<DistinguishedName>,
    pub seen: HandshakeNotes,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.seen.state().leaf = Some(leaf.clone().into_owned());
        self.roots
            .verify(leaf, intermediates, CertificatePurpose::Client, now, &self.settings.protocol)
            .map_err(|reason| self.seen.distrust(&reason, CertificatePurpose::Client))?;
        if !self.settings.allows(leaf) {
            return Err(self.seen.refuse(NOT_ALLOWED.into(), CertificateError::BadEncoding));
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_in_1_2(&crate::server::server_name::restored(message), leaf, signed, &self.settings.protocol)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_in_1_3(message, leaf, signed, &self.settings.protocol)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.settings.protocol.provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies the certificate of a server.
#[derive(Debug)]
pub struct ServerVerifier {
    pub settings: Arc<TlsSettings>,
    /// `None` accepts every certificate.
    pub roots: Option<Arc<Roots>>,
    /// The host to which this process has connected.
    pub host: String,
    pub seen: HandshakeNotes,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.seen.state().leaf = Some(leaf.clone().into_owned());
        let protocol = &self.settings.protocol;
        if let Some(roots) = &self.roots {
            roots
                .verify(leaf, intermediates, CertificatePurpose::Server, now, protocol)
                .and_then(|()| {
                    Certificate::parse(leaf).and_then(|leaf| leaf.verify_host(&self.host)).map_err(Distrust::Other)
                })
                .map_err(|reason| self.seen.distrust(&reason, CertificatePurpose::Server))?;
        }
        if !self.settings.allows(leaf) {
            return Err(self.seen.refuse(NOT_ALLOWED.into(), CertificateError::BadEncoding));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_in_1_2(message, leaf, signed, &self.settings.protocol)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_in_1_3(message, leaf, signed, &self.settings.protocol)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.settings.protocol.provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies the signature over a TLS 1.3 handshake. It passes the raw key, because rustls's usual function refuses
/// certificates of version 1.
fn verify_in_1_3(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    protocol: &Protocol,
) -> Result<HandshakeSignatureValid, Error> {
    let leaf = Certificate::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let key = SubjectPublicKeyInfoDer::from(leaf.fields.public_key().raw);
    verify_tls13_signature_with_raw_key(message, &key, signed, &protocol.provider().signature_verification_algorithms)
}

/// Verifies the signature over a handshake. In TLS 1.2 the scheme does not name the curve, so the algorithm is chosen
/// by the certificate's key.
fn verify_in_1_2(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    protocol: &Protocol,
) -> Result<HandshakeSignatureValid, Error> {
    let leaf = Certificate::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let public_key = leaf.fields.public_key();
    let key_algorithm = key_algorithm(public_key.raw).ok_or(CertificateError::BadEncoding)?;
    let known = protocol.provider().signature_verification_algorithms.mapping;
    let Some((_, algorithms)) = known.iter().find(|(scheme, _)| *scheme == signed.scheme) else {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    };
    let mut matching = algorithms.iter().filter(|algorithm| *algorithm.public_key_alg_id() == *key_algorithm);
    let key = &*public_key.subject_public_key.data;
    match matching.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Gives the server's certificate to every client, and notes the name that the client has asked for.
#[derive(Debug)]
pub struct ServerCertificate {
    pub certified: Arc<CertifiedKey>,
    pub seen: HandshakeNotes,
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        hello.server_name().unwrap_or_default().clone_into(&mut self.seen.state().server_name);
        Some(self.certified.clone())
    }
}
