//! The global options of the v2 commands. They stand before the command, and some can also be set by variables. Each v2
//! command that needs a server reads them before it connects.

use std::env;
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_types::{Quoted, io_error_text};

use super::cli::Call;
use super::cli::flag::Flag;
use super::client::exchange::BasicAuth;
use super::client::url::ServerUrl;
use super::failure::plain;
use crate::failure::Failure;
use crate::options::TlsOptions;
use crate::password;

macro_rules! global {
    ($($name:ident = $value:expr;)*) => {
        $(static $name: Flag = $value;)*
        /// All global options, in the order of the help text.
        pub static GLOBAL: &[&Flag] = &[$(&$name,)*];
    };
}

global! {
    DEBUG = Flag::switch(&["debug"], "output cURL commands which can be used to reproduce the request");
    NO_SYNC = Flag::switch(&["no-sync"], "don't synchronize cluster information before sending request");
    OUTPUT = Flag { default: "simple", ..Flag::text(&["output", "o"], "output response in the given format (`simple`, `extended` or `json`)") };
    DISCOVERY_SRV = Flag::text(&["discovery-srv", "D"], "domain name to query for SRV records describing cluster endpoints");
    INSECURE_DISCOVERY = Flag::switch(&["insecure-discovery"], "accept insecure SRV records describing cluster endpoints");
    PEERS = Flag::text(&["peers", "C"], "DEPRECATED - \"--endpoints\" should be used instead");
    ENDPOINT = Flag::text(&["endpoint"], "DEPRECATED - \"--endpoints\" should be used instead");
    ENDPOINTS = Flag::text(&["endpoints"], "a comma-delimited list of machine addresses in the cluster (default: \"http://127.0.0.1:2379,http://127.0.0.1:4001\")");
    CERT_FILE = Flag::text(&["cert-file"], "identify HTTPS client using this SSL certificate file");
    KEY_FILE = Flag::text(&["key-file"], "identify HTTPS client using this SSL key file");
    CA_FILE = Flag::text(&["ca-file"], "verify certificates of HTTPS-enabled servers using this CA bundle");
    USERNAME = Flag::text(&["username", "u"], "provide username[:password] and prompt if password is not supplied.");
    TIMEOUT = Flag::duration(&["timeout"], "2s", "connection timeout per request");
    TOTAL_TIMEOUT = Flag::duration(&["total-timeout"], "5s", "timeout for the command execution (except watch)");
}

static CACERT: Flag = Flag::text(&["cacert"], "");
static CERT: Flag = Flag::text(&["cert"], "");
static KEY: Flag = Flag::text(&["key"], "");
static USER: Flag = Flag::text(&["user"], "");
static PASSWORD: Flag = Flag::text(&["password"], "");
static SKIP_VERIFY: Flag = Flag::switch(&["insecure-skip-tls-verify"], "");
/// The options of the v3 API for certificates and logins. Guides mix them with the commands of the v2 API.
pub static OF_V3: &[&Flag] = &[&CACERT, &CERT, &KEY, &USER, &PASSWORD, &SKIP_VERIFY];

/// The endpoints if no flag, variable or DNS record names any. Version 2.0 listened on both ports.
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// The form of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2OutputForm {
    /// The value alone.
    Simple,
    /// A line for each property of the key, and then the value.
    Extended,
    /// The response of the server.
    Json,
    /// An unknown name. It is reported only when a response is printed.
    Unknown(String),
}

impl V2OutputForm {
    /// Reads `--output`.
    pub fn of(call: &Call) -> Self {
        match call.globals.text(&OUTPUT) {
            "simple" => V2OutputForm::Simple,
            "extended" => V2OutputForm::Extended,
            "json" => V2OutputForm::Json,
            other => V2OutputForm::Unknown(other.into()),
        }
    }
}

/// The global options of a v2 command: how to reach the servers.
#[derive(Clone)]
pub struct V2GlobalOptions {
    /// The servers; at least one.
    pub endpoints: Vec<ServerUrl>,
    /// The certificate files.
    pub security: TlsOptions,
    /// The name for which the certificates of all servers must be valid. If `None`, each certificate must be valid for
    /// its server's host.
    pub server_name: Option<String>,
    /// The user's name and password; `None` without a login.
    pub login: Option<BasicAuth>,
    /// How long one server may take until it begins to respond.
    pub request_limit: Option<Duration>,
    /// How long a command may take.
    pub total_limit: Duration,
    /// Whether to ask for the URLs of all members first.
    pub syncs: bool,
    /// Whether to print each request.
    pub debug: bool,
}

impl V2GlobalOptions {
    /// Reads the options from the command line and the environment. May ask for a password.
    pub async fn read(rt: &Rt, call: &Call) -> Result<Self, Failure> {
        let given = |flag: &Flag, variable: &str| match call.globals.text(flag) {
            "" => env::var(variable).unwrap_or_default(),
            text => text.to_owned(),
        };
        let domain = given(&DISCOVERY_SRV, "ETCDCTL_DISCOVERY_SRV");
        let accepts_insecure = call.globals.switch(&INSECURE_DISCOVERY)
            || env::var_os("ETCDCTL_INSECURE_DISCOVERY").is_some_and(|value| !value.is_empty());
        let mut urls = match domain.is_empty() {
            true => Vec::new(),
            false => discovered(rt, &domain, accepts_insecure).await.map_err(|text| plain(&text))?,
        };
        let of_v3 = TlsOptions {
            cert: given(&CERT, "ETCDCTL_CERT"),
            key: given(&KEY, "ETCDCTL_KEY"),
            cacert: given(&CACERT, "ETCDCTL_CACERT"),
            skip_verify: call.globals.switch(&SKIP_VERIFY),
            ..TlsOptions::default()
        };
        if urls.is_empty() {
            let places =
                [(&ENDPOINTS, "ETCDCTL_ENDPOINTS"), (&ENDPOINT, "ETCDCTL_ENDPOINT"), (&PEERS, "ETCDCTL_PEERS")];
            let text = places.iter().map(|(flag, variable)| given(flag, variable)).find(|text| !text.is_empty());
            // As in the v3 API, these flags make an endpoint without a scheme use TLS.
            let wants_tls =
                of_v3.skip_verify || [&CACERT, &CERT].iter().any(|flag| !call.globals.text(flag).is_empty());
            let default = if wants_tls { "127.0.0.1:2379" } else { DEFAULT_ENDPOINTS };
            let complete =
                |url: &str| if wants_tls && !url.contains("://") { format!("https://{url}") } else { url.into() };
            urls = text.as_deref().unwrap_or(default).split(',').filter(|url| !url.is_empty()).map(complete).collect();
        }
        let endpoints = urls.iter().map(|url| ServerUrl::parse(url)).collect::<Result<Vec<_>, _>>();
        let endpoints = endpoints.map_err(|text| plain(&text))?;
        if endpoints.is_empty() {
            return Err(plain("client: no endpoints available"));
        }
        let or = |own: String, other: String| if own.is_empty() { other } else { own };
        let security = TlsOptions {
            cert: or(given(&CERT_FILE, "ETCDCTL_CERT_FILE"), of_v3.cert),
            key: or(given(&KEY_FILE, "ETCDCTL_KEY_FILE"), of_v3.key),
            cacert: or(given(&CA_FILE, "ETCDCTL_CA_FILE"), of_v3.cacert),
            ..of_v3
        };
        let user = match (given(&USER, "ETCDCTL_USER"), given(&PASSWORD, "ETCDCTL_PASSWORD")) {
            (user, password) if user.is_empty() || password.is_empty() => user,
            (user, password) => format!("{user}:{password}"),
        };
        Ok(Self {
            endpoints,
            security,
            server_name: Some(domain).filter(|domain| !domain.is_empty() && !accepts_insecure),
            login: login(&or(given(&USERNAME, "ETCDCTL_USERNAME"), user))?,
            request_limit: call.globals.duration(&TIMEOUT).positive(),
            total_limit: call.globals.duration(&TOTAL_TIMEOUT).positive().unwrap_or_default(),
            syncs: !call.globals.switch(&NO_SYNC),
            debug: call.globals.switch(&DEBUG),
        })
    }
}

/// Reads `NAME:PASSWORD`, or asks for the password.
fn login(user: &str) -> Result<Option<BasicAuth>, Failure> {
    if user.is_empty() {
        return Ok(None);
    }
    let (name, password) = with_password(user, "Password: ").map_err(|text| plain(&text))?;
    Ok(Some(BasicAuth { name, password }).filter(|login| !login.name.is_empty()))
}

/// Splits `NAME:PASSWORD`. Asks for the password if there is no colon.
pub fn with_password(user: &str, prompt: &str) -> Result<(String, String), String> {
    Ok(match user.split_once(':') {
        Some((name, password)) => (name.into(), password.into()),
        None => (user.into(), password::ask(prompt)?),
    })
}

/// The servers in the service records of a domain.
async fn discovered(rt: &Rt, domain: &str, accepts_insecure: bool) -> Result<Vec<String>, String> {
    let suffix = env::var("ETCDCTL_DISCOVERY_SRV_NAME").unwrap_or_default();
    let suffix = if suffix.is_empty() { suffix } else { format!("-{suffix}") };
    let (mut urls, mut errors) = (Vec::new(), Vec::new());
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        match rt.lookup_srv(format!("_{service}{suffix}._tcp.{domain}")).await {
            Ok(records) => {
                urls.extend(records.iter().map(|record| format!("{scheme}://{}:{}", record.target, record.port)));
            }
            Err(error) => errors.push(io_error_text(&error)),
        }
    }
    if let [https, http] = &errors[..] {
        return Err(format!("dns lookup errors: {https} and {http}"));
    }
    urls.retain(|url| {
        let is_accepted = accepts_insecure || url.starts_with("https:");
        if !is_accepted {
            eprintln!("ignoring discovered insecure endpoint {}", Quoted(url));
        }
        is_accepted
    });
    Ok(urls)
}
