//! Versions and cipher suites of TLS, by the names that etcd's flags use.

use std::sync::Arc;

use quorate_types::Quoted;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, SupportedProtocolVersion};

/// The cipher suites of TLS 1.3. As in Go, they are always enabled.
const SUITES_1_3: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// The cipher suites of TLS 1.2. Go has two names for some of them.
const SUITES_1_2: [(&str, CipherSuite); 8] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Cipher suites that Go has and this program lacks. They are insecure, or have no forward secrecy.
const SUITES_LACKING: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
];

/// The cryptography of all connections: versions, cipher suites, and the functions behind them.
#[derive(Clone, Debug)]
pub struct Protocol {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl Default for Protocol {
    /// TLS 1.2 and 1.3 with all cipher suites.
    fn default() -> Self {
        let mut provider = aws_lc_rs::default_provider();
        provider.kx_groups.push(&crate::p521::P521);
        Self { provider: Arc::new(provider), versions: vec![&TLS13, &TLS12] }
    }
}

impl Protocol {
    /// Uses the versions from `lowest` to `highest` (`TLS1.2` or `TLS1.3`; empty for no limit). `suites` are the cipher
    /// suites for TLS 1.2; an empty list enables all of them. Weak suites are left out, with a warning.
    ///
    /// # Errors
    /// A name is unknown, or the values contradict each other. If etcd refuses the value too, the text is
    /// etcd's.
    pub fn new(suites: &[String], lowest: &str, highest: &str) -> Result<Self, String> {
        let (first, last) = (version(lowest)?.unwrap_or(2), version(highest)?.unwrap_or(3));
        if first > last {
            return Err(format!("min version ({lowest}) is greater than max version ({highest})"));
        }
        if first == 3 && !suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".into());
        }
        let (mut chosen, mut weak) = (Vec::new(), Vec::new());
        for name in suites {
            match SUITES_1_2.iter().find(|(known, _)| known == name) {
                Some((_, suite)) => chosen.push(*suite),
                None if SUITES_1_3.contains(&name.as_str()) => {}
                None if SUITES_LACKING.contains(&name.as_str()) => weak.push(name.as_str()),
                None => return Err(format!("unexpected TLS cipher suite {}", Quoted(name))),
            }
        }
        let mut protocol = Self::default();
        if !suites.is_empty() {
            let is_version_1_3 = |suite: &rustls::SupportedCipherSuite| suite.version() == &TLS13;
            Arc::make_mut(&mut protocol.provider)
                .cipher_suites
                .retain(|suite| is_version_1_3(suite) || chosen.contains(&suite.suite()));
        }
        let has_1_2 = first == 2 && (suites.is_empty() || !chosen.is_empty());
        protocol.versions = [(last == 3, &TLS13), (has_1_2, &TLS12)]
            .into_iter()
            .filter_map(|(is_used, version)| is_used.then_some(version))
            .collect();
        if protocol.versions.is_empty() {
            return Err(format!(
                "none of the given TLS cipher suites can be used with TLS1.2, and weak ones are left out: add one such as {}",
                SUITES_1_2[4].0
            ));
        }
        if !weak.is_empty() {
            let rest = if has_1_2 { "" } else { "; none remains for TLS 1.2, so only TLS 1.3 is used" };
            tracing::warn!(cipher_suites = ?weak, "weak TLS cipher suites are left out{rest}");
        }
        Ok(protocol)
    }

    /// Uses the cryptography of `provider`, for example with other random numbers.
    pub fn with_provider(self, provider: CryptoProvider) -> Self {
        Self { provider: Arc::new(provider), ..self }
    }

    pub(crate) fn provider(&self) -> &Arc<CryptoProvider> {
        &self.provider
    }

    pub(crate) fn versions(&self) -> &[&'static SupportedProtocolVersion] {
        &self.versions
    }
}

/// The minor number of a version of TLS; `None` for an empty name.
fn version(name: &str) -> Result<Option<u8>, String> {
    match name {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(2)),
        "TLS1.3" => Ok(Some(3)),
        _ => Err(format!("unexpected TLS version {} (must be one of: TLS1.2, TLS1.3)", Quoted(name))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protocol(suites: &[&str], lowest: &str, highest: &str) -> Result<(usize, usize), String> {
        let suites: Vec<String> = suites.iter().map(|name| (*name).to_owned()).collect();
        Protocol::new(&suites, lowest, highest)
            .map(|protocol| (protocol.provider.cipher_suites.len(), protocol.versions.len()))
    }

    #[test]
    fn go_names_choose_cipher_suites() {
        assert_eq!(protocol(&[], "TLS1.2", ""), Ok((9, 2)));
        assert_eq!(protocol(&["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"], "TLS1.2", ""), Ok((4, 2)));
        assert_eq!(protocol(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"], "", "TLS1.2"), Ok((4, 1)));
        assert_eq!(protocol(&["TLS_AES_128_GCM_SHA256"], "TLS1.2", ""), Ok((3, 1)), "only TLS 1.3 has this one");
        assert_eq!(protocol(&[], "TLS1.3", "TLS1.3"), Ok((9, 1)));
    }

    #[test]
    fn errors_have_etcds_texts() {
        for (suites, lowest, highest, error) in [
            (["x"].as_slice(), "", "", "unexpected TLS cipher suite \"x\""),
            (&[], "1.2", "", "unexpected TLS version \"1.2\" (must be one of: TLS1.2, TLS1.3)"),
            (&[], "TLS1.3", "TLS1.2", "min version (TLS1.3) is greater than max version (TLS1.2)"),
            (
                &["TLS_AES_128_GCM_SHA256"],
                "TLS1.3",
                "",
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
        ] {
            assert_eq!(protocol(suites, lowest, highest), Err(error.to_owned()));
        }
    }

    #[test]
    fn weak_suites_are_left_out() {
        for weak in SUITES_LACKING {
            assert_eq!(protocol(&[weak, "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"], "", ""), Ok((4, 2)));
            assert_eq!(protocol(&[weak], "", ""), Ok((3, 1)), "TLS 1.3 remains");
            assert!(protocol(&[weak], "", "TLS1.2").unwrap_err().contains("weak ones are left out"));
        }
    }
}
