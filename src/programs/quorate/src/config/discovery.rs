//! Reads the flags that say how initial members find each other.

use std::time::Duration;

use quorate_discovery::srv::SrvDomain;
use quorate_discovery::token::{Login, TokenSettings};
use quorate_lifecycle::discovery::Discovery;
use quorate_tls::TlsSettings;

use crate::flags::Settings;

/// Reads the flags. `None` if they do not ask for discovery.
pub fn read(settings: &Settings) -> Option<Discovery> {
    let text = |name: &str| settings.text(name).to_owned();
    let endpoints = settings.words("discovery-endpoints").to_vec();
    if !endpoints.is_empty() {
        return Some(Discovery::Token(Box::new(token_settings(settings, endpoints))));
    }
    if !settings.text("discovery").is_empty() {
        return Some(Discovery::Url { url: text("discovery"), proxy: text("discovery-proxy") });
    }
    let place = SrvDomain { domain: text("discovery-srv"), service_name: text("discovery-srv-name") };
    (!place.domain.is_empty()).then_some(Discovery::Srv(place))
}

fn token_settings(settings: &Settings, endpoints: Vec<String>) -> TokenSettings {
    let text = |name: &str| settings.text(name).to_owned();
    let time = |name: &str| settings.duration(name).positive();
    let tls = TlsSettings {
        cert_file: text("discovery-cert"),
        key_file: text("discovery-key"),
        trusted_ca_file: text("discovery-cacert"),
        trusts_every_server: settings.bool("discovery-insecure-skip-tls-verify"),
        ..TlsSettings::default()
    };
    let (user, password) = (text("discovery-user"), text("discovery-password"));
    let login = match (user.split_once(':'), password.is_empty()) {
        (Some((name, password)), true) => Some(Login { name: name.to_owned(), password: password.to_owned() }),
        (None, true) if !user.is_empty() => {
            tracing::warn!("--discovery-user has no password, so the discovery service is asked without a login");
            None
        }
        _ => (!user.is_empty()).then(|| Login { name: user.clone(), password }),
    };
    TokenSettings {
        endpoints,
        token: text("discovery-token"),
        login,
        is_secure: !settings.bool("discovery-insecure-transport")
            || tls.trusts_every_server
            || [&tls.cert_file, &tls.key_file, &tls.trusted_ca_file].into_iter().any(|file| !file.is_empty()),
        tls,
        // In etcd, 0 means no limit. Here it means a limit of one day.
        dial_timeout: time("discovery-dial-timeout").unwrap_or(NO_LIMIT),
        request_timeout: time("discovery-request-timeout").unwrap_or(NO_LIMIT),
        keepalive_time: time("discovery-keepalive-time").unwrap_or(NO_LIMIT),
        keepalive_timeout: time("discovery-keepalive-timeout").unwrap_or(NO_LIMIT),
    }
}

const NO_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);
