//! Reads and checks the flags for TLS.

use quorate_lifecycle::tls::{TlsConfig, TlsSide};
use quorate_tls::{Protocol, TlsSettings};

use crate::flags::Settings;
use crate::flags::value::FlagValue;

/// The names of the flags for clients, or for peers.
struct SideFlags {
    listeners: &'static [&'static str],
    certificate: &'static str,
    automatic: &'static str,
    authorities: &'static str,
    /// The flags that say which certificates the other side may have.
    demands: [&'static str; 4],
}

const CLIENTS: SideFlags = SideFlags {
    listeners: &["listen-client-urls", "listen-client-http-urls"],
    certificate: "cert-file",
    automatic: "auto-tls",
    authorities: "trusted-ca-file",
    demands: ["client-cert-auth", "client-cert-allowed-cn", "client-cert-allowed-hostname", "client-crl-file"],
};

const PEERS: SideFlags = SideFlags {
    listeners: &["listen-peer-urls"],
    certificate: "peer-cert-file",
    automatic: "peer-auto-tls",
    authorities: "peer-trusted-ca-file",
    demands: ["peer-client-cert-auth", "peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-crl-file"],
};

/// Reads and checks the flags. Errors have etcd's texts.
pub fn read(settings: &Settings) -> Result<TlsConfig, String> {
    let text = |name: &str| settings.text(name).to_owned();
    // The default of a flag that lists words is one empty word, not an empty list.
    let words = |name: &str| if settings.is_given(name) { settings.words(name).to_vec() } else { Vec::new() };
    let mut cipher_suites = words("cipher-suites");
    cipher_suites.retain(|name| !name.is_empty());
    let protocol = Protocol::new(&cipher_suites, settings.text("tls-min-version"), settings.text("tls-max-version"))?;
    let clients = TlsSettings {
        cert_file: text("cert-file"),
        key_file: text("key-file"),
        client_cert_file: text("client-cert-file"),
        client_key_file: text("client-key-file"),
        trusted_ca_file: text("trusted-ca-file"),
        crl_file: text("client-crl-file"),
        client_cert_auth: settings.bool("client-cert-auth"),
        allowed_common_names: words("client-cert-allowed-cn"),
        allowed_hosts: words("client-cert-allowed-hostname"),
        protocol: protocol.clone(),
        ..TlsSettings::default()
    };
    let peers = TlsSettings {
        cert_file: text("peer-cert-file"),
        key_file: text("peer-key-file"),
        client_cert_file: text("peer-client-cert-file"),
        client_key_file: text("peer-client-key-file"),
        trusted_ca_file: text("peer-trusted-ca-file"),
        crl_file: text("peer-crl-file"),
        client_cert_auth: settings.bool("peer-client-cert-auth"),
        allowed_common_names: words("peer-cert-allowed-cn"),
        allowed_hosts: words("peer-cert-allowed-hostname"),
        accepts_other_addresses: settings.bool("peer-skip-client-san-verification"),
        protocol,
        ..TlsSettings::default()
    };
    Ok(TlsConfig {
        clients: TlsSide { settings: clients, is_automatic: settings.bool("auto-tls") },
        peers: TlsSide { settings: peers, is_automatic: settings.bool("peer-auto-tls") },
        validity_years: settings.uint("self-signed-cert-validity"),
        cipher_suites,
    })
}

/// Checks that each listener with TLS has a certificate. Errors have etcd's texts.
pub fn check_listeners(tls: &TlsConfig, settings: &Settings) -> Result<(), String> {
    let secure = |flag: &str| settings.urls(flag).iter().find(|url| url.scheme().is_secure());
    if tls.peers.lacks_certificate()
        && let Some(url) = secure("listen-peer-urls")
    {
        let address = url.socket_path();
        return Err(format!(
            "cannot listen on TLS for {address}: KeyFile and CertFile are not presented (--peer-cert-file, --peer-key-file)"
        ));
    }
    if tls.clients.lacks_certificate() {
        if let Some(url) = secure("listen-client-urls").or_else(|| secure("listen-client-http-urls")) {
            return Err(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ));
        }
        if secure("listen-metrics-urls").is_some() {
            return Err("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url".into());
        }
    }
    Ok(())
}

/// Checks that each flag for TLS takes effect. etcd starts without the protection in these cases.
pub fn check_in_force(settings: &Settings) -> Result<(), String> {
    let is_set = |flag: &&str| match &settings.get(flag).0 {
        FlagValue::Words(words) => words.iter().any(|word| !word.is_empty()),
        FlagValue::Text(text) => !text.is_empty(),
        other => *other == FlagValue::Bool(true),
    };
    let has_tls = |flag: &&str| settings.urls(flag).iter().any(|url| url.scheme().is_secure());
    // A proxy has no listener for peers, and connects to the members with its certificates.
    let is_proxy = settings.text("proxy") != "off";
    let metrics_have_tls = has_tls(&"listen-metrics-urls");
    // A member also connects to its peers with these files.
    let dials_peers = is_proxy || is_set(&PEERS.certificate);
    let sides = [(CLIENTS, true, is_proxy || metrics_have_tls), (PEERS, !is_proxy, dials_peers)];
    for (side, listens, has_other_use) in sides {
        let SideFlags { listeners, certificate, automatic, authorities, demands } = side;
        let demand = demands.into_iter().find(is_set).filter(|_| listens);
        let files = [certificate, automatic, authorities].into_iter().find(is_set).filter(|_| !has_other_use);
        let urls = listeners[0];
        if let Some(flag) = demand.filter(|_| !has_tls(&urls)).or(files.filter(|_| !listeners.iter().any(has_tls))) {
            return Err(format!(
                "--{flag} protects nothing, because --{urls} has no https URL: add one, or remove --{flag}"
            ));
        }
        if let Some(flag) = demand.or(Some(authorities).filter(is_set))
            && is_set(&automatic)
            && !is_set(&certificate)
        {
            return Err(format!(
                "--{flag} protects nothing, because --{automatic} verifies no certificate: give --{certificate} and its key"
            ));
        }
        if let Some(flag) = demand.filter(|_| !is_set(&authorities)) {
            return Err(format!("--{flag} needs --{authorities}: name the CA that signs the accepted certificates"));
        }
    }
    Ok(())
}
