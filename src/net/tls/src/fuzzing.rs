//! Checks a peer's certificates without a connection.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;
use crate::chain::{CertificatePurpose, Roots};
use crate::protocol::Protocol;
use crate::{identity, revocation};

/// The contents of the files that decide whether a peer is trusted.
pub struct PeerFiles<'a> {
    /// Trusted certificates, in PEM.
    pub trusted: &'a [u8],
    /// The list of revoked certificates, in PEM or DER.
    pub revoked: &'a [u8],
}

/// Checks whether a server is trusted. `sent` are the certificates that it has sent, with its leaf first.
///
/// # Errors
/// Why the server is not trusted, or which file cannot be read.
pub fn judge(files: &PeerFiles<'_>, sent: &[Vec<u8>], host: &str, now_secs: u64) -> Result<(), String> {
    let roots = Roots::new(identity::certificates(files.trusted)?);
    let revoked = revocation::parse(files.revoked)?;
    let sent: Vec<CertificateDer<'_>> = sent.iter().map(|der| CertificateDer::from(&der[..])).collect();
    let (leaf, others) = sent.split_first().ok_or("no certificate")?;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_secs));
    roots.verify(leaf, others, CertificatePurpose::Server, now, &Protocol::default()).map_err(|why| why.to_string())?;
    Certificate::parse(leaf)?.verify_host(host)?;
    revoked.check(&sent)
}
