//! The operator's TLS settings for one side of the server: its clients or its peers.

use std::fmt;
use std::sync::Arc;

use quorate_runtime::Rt;
use rustls::pki_types::CertificateDer;

use crate::authorities::{Authorities, LoadedAuthorities};
use crate::certificate::{Certificate, quoted_list};
use crate::chain::Roots;
use crate::protocol::Protocol;

/// The settings of TLS, with the meaning of etcd's flags. Paths may be empty.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// The certificate of the listeners (`--cert-file`). Connections to peers use it, too, if `client_cert_file` is
    /// empty.
    pub cert_file: String,
    /// The private key of that certificate.
    pub key_file: String,
    /// The certificate for connections that this process opens (`--client-cert-file`).
    pub client_cert_file: String,
    /// The private key of that certificate.
    pub client_key_file: String,
    /// The certificates that verify the other side (`--trusted-ca-file`). Without this file, servers are
    /// verified by the system's trusted certificates. With it, listeners demand client certificates.
    pub trusted_ca_file: String,
    /// What was read from `trusted_ca_file`. Listeners and dialers fill it in.
    pub authorities: LoadedAuthorities,
    /// A list of revoked certificates (`--client-crl-file`).
    pub crl_file: String,
    /// Whether client certificates were demanded explicitly. That needs `trusted_ca_file`.
    pub client_cert_auth: bool,
    /// If not empty, the other side's certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, the other side's certificate must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
    /// Whether a listener for peers accepts certificates that are not valid for the address of the client.
    pub accepts_other_addresses: bool,
    /// Whether connections that this process opens accept every certificate.
    pub trusts_every_server: bool,
    /// Versions and cipher suites.
    pub protocol: Protocol,
}

/// The form in which etcd logs its settings.
impl fmt::Display for TlsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            self.cert_file,
            self.key_file,
            self.client_cert_file,
            self.client_key_file,
            self.trusted_ca_file,
            self.client_cert_auth,
            self.crl_file
        )
    }
}

impl TlsSettings {
    /// True if there is no certificate for listeners.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_empty() && self.key_file.is_empty()
    }

    /// True if a setting says which certificates the other side may have.
    pub(crate) fn judges_certificates(&self) -> bool {
        let mut names = self.allowed_common_names.iter().chain(&self.allowed_hosts);
        self.client_cert_auth || !self.crl_file.is_empty() || names.any(|name| !name.is_empty())
    }

    /// Checks the settings. Errors have etcd's texts.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.cert_file.is_empty() != self.key_file.is_empty() {
            let (key, cert) = (&self.key_file, &self.cert_file);
            return Err(format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"));
        }
        if self.client_cert_file.is_empty() != self.client_key_file.is_empty() {
            let (key, cert) = (&self.client_key_file, &self.client_cert_file);
            return Err(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]"
            ));
        }
        if !self.allowed_common_names.is_empty() && !self.allowed_hosts.is_empty() {
            return Err(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
                quoted_list(&self.allowed_common_names),
                quoted_list(&self.allowed_hosts)
            ));
        }
        Ok(())
    }

    /// The trusted certificates; `None` if there is no file for them. The first call reads the file.
    pub(crate) fn load_authorities(&self, rt: &Rt) -> Result<Option<Authorities>, String> {
        if self.trusted_ca_file.is_empty() {
            return Ok(None);
        }
        self.authorities.get_or_load(rt, &self.trusted_ca_file).map(Some)
    }

    /// Checks a trusted certificate against the lists of allowed names.
    pub(crate) fn allows(&self, leaf: &CertificateDer<'_>) -> bool {
        if self.allowed_common_names.is_empty() && self.allowed_hosts.is_empty() {
            return true;
        }
        Certificate::parse(leaf).is_ok_and(|leaf| {
            self.allowed_common_names.contains(&leaf.common_name())
                || self.allowed_hosts.iter().any(|host| leaf.verify_host(host).is_ok())
        })
    }
}

/// The certificates that the system trusts.
pub(crate) fn system_roots() -> Arc<Roots> {
    let found = rustls_native_certs::load_native_certs();
    if let (true, Some(error)) = (found.certs.is_empty(), found.errors.first()) {
        tracing::warn!(%error, "the system has no trusted certificates");
    }
    Arc::new(Roots::new(found.certs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictions_are_refused_with_etcds_texts() {
        let error = |change: &dyn Fn(&mut TlsSettings)| {
            let mut settings = TlsSettings { cert_file: "c".into(), key_file: "k".into(), ..TlsSettings::default() };
            change(&mut settings);
            settings.check().unwrap_err()
        };
        assert_eq!(
            error(&|settings| settings.key_file.clear()),
            "KeyFile and CertFile must both be present[key: , cert: c]"
        );
        assert_eq!(
            error(&|settings| settings.client_key_file = "k".into()),
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: k, cert: ]"
        );
        let both = error(&|settings| {
            settings.allowed_common_names = vec!["a".into(), "b".into()];
            settings.allowed_hosts = vec!["h".into()];
        });
        assert_eq!(
            both,
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"h\"])"
        );
    }
}
