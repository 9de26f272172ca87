//! The global options: they apply to all commands, and can also be set by `ETCDCTL_*` variables. Each command that
//! needs a server reads them before it connects. A flag and its variable must not both be set.

use std::env;
use std::time::Duration;

use quorate_command_line::flag::{Definition, Flag, Values};
use quorate_discovery::srv;
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::secrets::shown_value;
use quorate_types::{GoDuration, Quoted};

use crate::cli::Invocation;
use crate::failure::{Exit, Failure};
use crate::output::{OutputForm, Printer};
use crate::{log, password};

macro_rules! global {
    ($($name:ident: $type:ty = $value:expr;)*) => {
        $(pub(crate) static $name: Flag<$type> = $value;)*
        /// All global options, sorted by name.
        pub static GLOBAL: &[&Definition] = &[$(&$name.definition,)*];
    };
}

global! {
    TOKEN: String = Flag::text("auth-jwt-token", "", "JWT token used for authentication (if this option is used, --user and --password should not be set)");
    CACERT: String = Flag::text("cacert", "", "verify certificates of TLS-enabled secure servers using this CA bundle");
    CERT: String = Flag::text("cert", "", "identify secure client using this TLS certificate file");
    COMMAND_TIMEOUT: GoDuration = Flag::duration("command-timeout", "5s", "timeout for short running command (excluding dial timeout)");
    DEBUG: bool = Flag::switch("debug", "enable client-side debug logging");
    DIAL_TIMEOUT: GoDuration = Flag::duration("dial-timeout", "2s", "dial timeout for client connections");
    DISCOVERY_SRV: String = Flag::text("discovery-srv", "", "domain name to query for SRV records describing cluster endpoints").letter('d');
    DISCOVERY_SRV_NAME: String = Flag::text("discovery-srv-name", "", "service name to query when using DNS discovery");
    ENDPOINTS: Vec<String> = Flag::texts("endpoints", "127.0.0.1:2379", "gRPC endpoints");
    HEX: bool = Flag::switch("hex", "print byte strings as hex encoded strings");
    INSECURE_DISCOVERY: bool = Flag::switch_on("insecure-discovery", "accept insecure SRV records describing cluster endpoints");
    SKIP_VERIFY: bool = Flag::switch("insecure-skip-tls-verify", "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)");
    INSECURE_TRANSPORT: bool = Flag::switch_on("insecure-transport", "disable transport security for client connections");
    KEEPALIVE_TIME: GoDuration = Flag::duration("keepalive-time", "2s", "keepalive time for client connections");
    KEEPALIVE_TIMEOUT: GoDuration = Flag::duration("keepalive-timeout", "6s", "keepalive timeout for client connections");
    KEY: String = Flag::text("key", "", "identify secure client using this TLS key file");
    MAX_RECV_BYTES: i64 = Flag::int("max-recv-bytes", "0", "client-side response receive limit in bytes (if 0, it defaults to \"math.MaxInt32\")");
    MAX_REQUEST_BYTES: i64 = Flag::int("max-request-bytes", "0", "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)");
    PASSWORD: String = Flag::text("password", "", "password for authentication (if this option is used, --user option shouldn't include password)");
    USER: String = Flag::text("user", "", "username[:password] for authentication (prompt if password is not supplied)");
    WRITE_OUT: String = Flag::text("write-out", "simple", "set the output format (fields, json, protobuf, simple, table)").letter('w').choices(&["fields", "json", "protobuf", "simple", "table"]);
}

const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// The limit for one attempt to connect if `--dial-timeout` is 0.
const DIAL_MAX: Duration = Duration::from_secs(20);

/// How the client authenticates itself.
#[derive(Clone, PartialEq, Eq)]
pub enum LoginMethod {
    /// The client does not log in.
    Anonymous,
    /// The client sends a name and a password, and the server gives it a token.
    Password {
        /// The user's name.
        name: String,
        /// The password.
        password: String,
    },
    /// The client sends a token that the user has given (`--auth-jwt-token`).
    Token(String),
}

impl LoginMethod {
    /// Reads `--user` and `--password`. Asks for the password with `prompt` if none is given.
    pub fn of(user: &str, password: &str, prompt: &str) -> Result<Self, Failure> {
        let (name, password) = match (user.split_once(':'), password) {
            _ if user.is_empty() => return Ok(LoginMethod::Anonymous),
            (Some((name, password)), "") => (name, password.to_owned()),
            (None, "") => (user, password::ask(prompt).map_err(Failure::error)?),
            (_, password) => (user, password.to_owned()),
        };
        // As with etcdctl, a login needs both a name and a password.
        if name.is_empty() || password.is_empty() {
            return Ok(LoginMethod::Anonymous);
        }
        Ok(LoginMethod::Password { name: name.into(), password })
    }
}

/// Files and rules for TLS. They apply to endpoints that begin with `https://`, and to those without a scheme if
/// [`TlsOptions::is_wanted`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificate of the client; may be empty.
    pub cert: String,
    /// The private key of that certificate.
    pub key: String,
    /// The certificates that verify the server. If empty, the system's are used.
    pub cacert: String,
    /// If true, the server's certificate is not verified.
    pub skip_verify: bool,
    /// Whether `--insecure-transport=false` was given.
    pub secure_transport: bool,
    /// The name for which the certificates of all servers must be valid. If empty, each must be valid for its host.
    pub server_name: String,
}

impl TlsOptions {
    /// True if an endpoint without a scheme uses TLS.
    pub fn is_wanted(&self) -> bool {
        let texts = [&self.cert, &self.key, &self.cacert, &self.server_name];
        self.secure_transport || self.skip_verify || texts.iter().any(|text| !text.is_empty())
    }
}

/// Limits of time and size.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// How long connecting to a server and logging in may take.
    pub dial: Duration,
    /// How long a call may take.
    pub command: Duration,
    /// After this time without data, the client checks that the server is still there.
    pub keepalive: Duration,
    /// How long the server may take to respond to that check.
    pub keepalive_response: Duration,
    /// The largest request.
    pub request_bytes: usize,
    /// The largest response.
    pub response_bytes: usize,
    /// Whether to say which servers are tried (`--debug`).
    pub verbose: bool,
}

/// The global options of a command.
#[derive(Clone)]
pub struct GlobalOptions {
    /// The endpoints of the servers; at least one.
    pub endpoints: Vec<String>,
    /// The files and rules for TLS.
    pub security: TlsOptions,
    /// How the client authenticates itself.
    pub login: LoginMethod,
    /// The limits of time and size for calls.
    pub limits: ClientLimits,
    /// True if `--command-timeout` was set. Only then does it apply to `snapshot save`.
    pub has_command_timeout: bool,
    /// Prints responses in the form that the user has chosen.
    pub printer: Printer,
    /// All flags, from the command line and the environment.
    pub flags: Values,
}

impl GlobalOptions {
    /// Reads the options from the command line and the environment. Checks them in the same order as etcdctl.
    pub fn read(invocation: &Invocation) -> Result<GlobalOptions, Failure> {
        let flags = with_environment(invocation)?;
        if flags.get(&DEBUG) {
            for flag in GLOBAL {
                let list = flag.kind == quorate_command_line::flag::Kind::Texts;
                let value = shown_value(flag.name, flags.text(flag));
                let value = if list { format!("[{value}]") } else { value };
                eprintln!("{}={value}", variable(flag));
            }
        }
        for flag in [&CERT, &KEY, &CACERT] {
            if flags.has(&flag.definition) && flags.get(flag).is_empty() {
                return Err(Failure::arguments(format!("empty string is passed to --{} option", flag.definition.name)));
            }
        }
        let endpoints = endpoints(&flags)?;
        let security = TlsOptions {
            cert: flags.get(&CERT),
            key: flags.get(&KEY),
            cacert: flags.get(&CACERT),
            skip_verify: flags.get(&SKIP_VERIFY),
            secure_transport: !flags.get(&INSECURE_TRANSPORT),
            // As in etcdctl, certificates must be valid for the discovery domain. Otherwise forged SRV records could
            // lead to a foreign server that has a valid certificate for its own name.
            server_name: if flags.get(&INSECURE_DISCOVERY) { String::new() } else { flags.get(&DISCOVERY_SRV) },
        };
        let token = flags.get(&TOKEN);
        let login = match token.is_empty() {
            true => LoginMethod::of(&flags.get(&USER), &flags.get(&PASSWORD), "Password: ")?,
            false => LoginMethod::Token(token),
        };
        let form = OutputForm::named(&flags.get(&WRITE_OUT))
            .ok_or_else(|| Failure::Text(Exit::BadFeature, "unsupported output format".into()))?;
        let bytes = |flag: &Flag<i64>, default| {
            usize::try_from(flags.get(flag)).ok().filter(|bytes| *bytes > 0).unwrap_or(default)
        };
        let time = |flag: &Flag<GoDuration>| flags.get(flag).positive().unwrap_or_default();
        if endpoints.is_empty() {
            return Err(Failure::Text(Exit::BadConnection, "etcdclient: no available endpoints".into()));
        }
        Ok(GlobalOptions {
            endpoints,
            security,
            login,
            limits: ClientLimits {
                dial: flags.get(&DIAL_TIMEOUT).positive().unwrap_or(DIAL_MAX),
                command: time(&COMMAND_TIMEOUT),
                keepalive: time(&KEEPALIVE_TIME),
                keepalive_response: time(&KEEPALIVE_TIMEOUT),
                request_bytes: bytes(&MAX_REQUEST_BYTES, REQUEST_BYTES_MAX),
                response_bytes: bytes(&MAX_RECV_BYTES, RESPONSE_BYTES_MAX),
                verbose: flags.get(&DEBUG),
            },
            has_command_timeout: flags.has(&COMMAND_TIMEOUT.definition),
            printer: Printer { form, hex: flags.get(&HEX) },
            flags,
        })
    }
}

/// The servers that `--discovery-srv` finds, or else those of `--endpoints`.
fn endpoints(flags: &Values) -> Result<Vec<String>, Failure> {
    let (domain, service) = (flags.get(&DISCOVERY_SRV), flags.get(&DISCOVERY_SRV_NAME));
    let mut found = match domain.is_empty() {
        true => Vec::new(),
        false => TokioRuntime::run(1, |rt| async move { srv::clients(&*rt, &domain, &service).await })
            .map_err(Failure::error)?,
    };
    if !flags.get(&INSECURE_DISCOVERY) {
        found.retain(|endpoint| {
            let is_secure = !endpoint.starts_with("http://");
            if !is_secure {
                eprintln!("ignoring discovered insecure endpoint {}", Quoted(endpoint));
            }
            is_secure
        });
    }
    if found.is_empty() {
        found = flags.get(&ENDPOINTS).iter().map(|text| text.trim().to_owned()).collect();
    }
    Ok(found)
}

/// True if `ETCDCTL_API=3` says that the user means the v3 API. Without the variable, the command line may be from a
/// guide for etcd 3.3 or older, whose default was the v2 API.
pub fn is_v3_chosen() -> bool {
    env::var_os("ETCDCTL_API").is_some_and(|api| api == "3")
}

/// The variable of a flag: `ETCDCTL_WRITE_OUT` for `--write-out`.
pub fn variable(flag: &Definition) -> String {
    format!("ETCDCTL_{}", flag.name.to_uppercase().replace('-', "_"))
}

/// `ETCDCTL_*` variables that belong to no flag and cause no warning, each with its only accepted value (`None`: any).
/// Versions before 3.6 needed `ETCDCTL_API=3`, so it is in many scripts.
const OTHER_VARIABLES: &[(&str, Option<&str>)] =
    &[("ETCDCTL_API", Some("3")), ("ETCDCTL_WATCH_KEY", None), ("ETCDCTL_WATCH_RANGE_END", None)];

/// Merges the flags of the command line with those that the environment sets. If both set the same flag, the command is
/// refused. Unknown variables cause a warning.
fn with_environment(invocation: &Invocation) -> Result<Values, Failure> {
    let mut flags = invocation.flags.clone();
    let parents = &invocation.path[..invocation.path.len() - 1];
    let shared: Vec<&Definition> = parents.iter().flat_map(|command| command.shared_flags).copied().collect();
    let variables = env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    for (name, value) in variables.filter(|(name, _)| name.starts_with("ETCDCTL_")) {
        let value = value.to_string_lossy();
        let flag = shared.iter().copied().find(|flag| variable(flag) == name);
        match flag {
            Some(flag) if invocation.flags.has(flag) => {
                let text = "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))";
                log::line("fatal", text, &[("environment-variable", &name)]);
                return Err(Failure::Printed(Exit::Error as u8));
            }
            Some(flag) if !value.is_empty() => flags
                .set(flag, &*value)
                .map_err(|reason| Failure::error(format!("invalid value {} for {name}: {reason}", Quoted(&value))))?,
            _ => {
                let known =
                    |(other, only): &(&str, Option<&str>)| *other == name && only.is_none_or(|only| only == value);
                if !OTHER_VARIABLES.iter().any(known) {
                    let variable = quorate_types::secrets::shown_unknown(&name, &value);
                    log::line("warn", "unrecognized environment variable", &[("environment-variable", &variable)]);
                }
            }
        }
    }
    Ok(flags)
}
