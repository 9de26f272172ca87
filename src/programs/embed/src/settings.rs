//! The settings of an embedded server: the program's flags, with defaults that let several run side by side.

use std::fmt::{self, Display};
use std::path::PathBuf;

use quorate_lifecycle::ServerConfig;
use quorate_member::MemberConfig;
use quorate_settings::config::{self, Config};
use quorate_settings::flags::{self, CommandLineError, ServerAction};

use crate::Urls;

/// To listen on, a free port. To advertise, whatever the listeners have got.
const ANY_PORT: &str = "http://127.0.0.1:0";

const URL_FLAGS: [&str; 4] =
    ["listen-client-urls", "advertise-client-urls", "listen-peer-urls", "initial-advertise-peer-urls"];

/// Flags that concern a whole process, or run no member. So do those that begin with `log-` or `audit-`.
const OF_THE_PROGRAM: [&str; 8] = [
    "config-file",
    "discovery-fallback",
    "enable-log-rotation",
    "enable-pprof",
    "logger",
    "memory-mlock",
    "proxy",
    "version",
];

/// The settings of a [`Server`](crate::Server): the flags of the program `quorate`, which are etcd's.
#[derive(Clone)]
pub struct Settings {
    data_dir: PathBuf,
    flags: Vec<(String, String)>,
}

impl Settings {
    /// A cluster of one member with its files in `data_dir`, which is created if it is missing.
    ///
    /// Unlike the program, the member is called `embedded`, listens on free ports of 127.0.0.1, and advertises the
    /// addresses on which it listens. In a cluster that may restart as a whole, give each member `listen-peer-urls`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let settings = Self { data_dir: data_dir.into(), flags: Vec::new() }.flag("name", "embedded");
        URL_FLAGS.into_iter().fold(settings, |settings, name| settings.flag(name, ANY_PORT))
    }

    /// Sets a flag, such as `.flag("quota-backend-bytes", 1 << 30)`. `quorate --help` and docs/flags.md list them.
    ///
    /// [`Server::start`](crate::Server::start) checks names and values. It refuses the flags that concern a whole
    /// process: those of the logs, `config-file`, `enable-pprof`, `memory-mlock`, `proxy` and `discovery-fallback`.
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl Display) -> Self {
        self.flags.push((name.trim_start_matches('-').to_owned(), value.to_string()));
        self
    }

    pub(crate) fn check(&self) -> Result<Config, String> {
        let is_foreign =
            |name: &str| name.starts_with("log-") || name.starts_with("audit-") || OF_THE_PROGRAM.contains(&name);
        if let Some((name, _)) = self.flags.iter().find(|(name, _)| is_foreign(name)) {
            return Err(format!(
                "--{name} concerns a whole process, and only the program quorate has it; leave it out"
            ));
        }
        let data_dir = self.data_dir.to_str().filter(|dir| !dir.is_empty());
        let mut words = vec![format!("--data-dir={}", data_dir.ok_or("the data directory needs a path in UTF-8")?)];
        words.extend(self.flags.iter().map(|(name, value)| format!("--{name}={value}")));
        match flags::read(&words) {
            Ok(ServerAction::Run(mut settings)) => {
                settings.adopt_old_names();
                config::build(&settings, config::route_address)
            }
            Ok(ServerAction::Help | ServerAction::Version) => Err("--help starts no member; leave it out".into()),
            Err(CommandLineError::Usage(error) | CommandLineError::Leftover(error)) => Err(error),
        }
    }
}

/// Shows no values, because some are passwords.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

/// Puts the URLs of the listeners in the place of those that no flag has named.
pub(crate) fn advertise(member: &mut MemberConfig, bound: &Urls) {
    member.has_free_peer_port = member.advertise_peer_urls == [ANY_PORT];
    let initial_members = member.initial_cluster.iter_mut().map(|(_, urls)| (urls, &bound.peers));
    let own = [(&mut member.advertise_client_urls, &bound.clients), (&mut member.advertise_peer_urls, &bound.peers)];
    for (urls, bound) in initial_members.chain(own).filter(|(urls, _)| **urls == [ANY_PORT]) {
        urls.clone_from(bound);
    }
}

/// True if no flag has named a URL for other members.
pub(crate) fn has_free_peer_port(config: &Config) -> bool {
    let is_free = |url: &quorate_types::Url| url.to_string() == ANY_PORT;
    config.server.member.advertise_peer_urls == [ANY_PORT] && config.server.listen_peer.iter().all(is_free)
}

/// Has the next start listen at the ports that this one has got.
pub(crate) fn keep_ports(server: &mut ServerConfig, bound: &Urls) {
    let clients = server.listen_clients.iter_mut().take(1).map(|(_, urls)| (urls, &bound.clients));
    for (urls, bound) in clients.chain([(&mut server.listen_peer, &bound.peers)]) {
        *urls = bound.iter().filter_map(|url| quorate_types::Url::parse(url).ok()).collect();
    }
}
