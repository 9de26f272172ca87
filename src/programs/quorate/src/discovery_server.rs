//! The command `quorate discovery`: runs a discovery server. `quorate-discovery` has the server itself.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};
use quorate_discovery::server::{DiscoveryServer, Limits};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::{Rt, select};
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::{GoDuration, io_error_text};

use crate::config::route_address;
use crate::lifecycle::{ExitReason, notify_ready};
use crate::log::fatal;
use crate::signals;

const ABOUT: &str = "Runs a discovery service, through which members find each other to bootstrap a cluster";
const EXAMPLE: &str = "\
Example for a cluster of three members:

  quorate discovery --listen-addr 10.0.0.9:8087 --data-dir /var/lib/quorate-discovery
  URL=$(curl http://10.0.0.9:8087/new?size=3)
  quorate --discovery \"$URL\" --name … --initial-advertise-peer-urls …     # on each machine

Each token bootstraps one cluster. The service has no authentication: anyone who reaches it can create tokens, and \
anyone who knows a token can register members. For TLS, run a reverse proxy in front of the service, and set \
--advertise-url to the proxy's URL.";

/// The flags of `quorate discovery`.
struct DiscoveryServerOptions {
    listen: SocketAddr,
    advertise_url: Option<String>,
    data_dir: PathBuf,
    limits: Limits,
}

fn cli() -> Command {
    let flag = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    let duration = |text: &str| GoDuration::parse(text)?.positive().ok_or_else(|| "it must be positive".to_owned());
    Command::new("quorate discovery")
        .about(ABOUT)
        .after_help(EXAMPLE)
        .arg(
            flag("listen-addr", "ADDRESS", "IP address and port to listen on")
                .default_value("127.0.0.1:8087")
                .value_parser(value_parser!(SocketAddr)),
        )
        .arg(
            flag("advertise-url", "URL", "URL at which members reach this server [default: http://LISTEN-ADDR]")
                .value_parser(advertised),
        )
        .arg(
            flag("data-dir", "DIR", "Directory in which the tokens are stored")
                .default_value("discovery.quorate")
                .value_parser(value_parser!(PathBuf)),
        )
        .arg(
            flag("token-ttl", "DURATION", "Lifetime of a token. Only the time in which this server runs is counted")
                .default_value("168h")
                .value_parser(duration),
        )
        .arg(
            flag("max-tokens", "NUMBER", "Maximum number of tokens that exist at the same time")
                .default_value("10000")
                .value_parser(value_parser!(u32)),
        )
}

/// Checks the value of `--advertise-url`. The URL may lack a port or have a path.
fn advertised(text: &str) -> Result<String, String> {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    match rest {
        Some(rest) if !rest.is_empty() && !rest.contains(char::is_whitespace) => Ok(text.to_owned()),
        _ => Err("it must begin with http:// or https://".into()),
    }
}

impl DiscoveryServerOptions {
    fn of(matches: &ArgMatches) -> Self {
        let value = "it has a default";
        Self {
            listen: *matches.get_one("listen-addr").expect(value),
            advertise_url: matches.get_one("advertise-url").cloned(),
            data_dir: matches.get_one::<PathBuf>("data-dir").expect(value).clone(),
            limits: Limits {
                tokens_max: *matches.get_one::<u32>("max-tokens").expect(value) as usize,
                age_max: *matches.get_one("token-ttl").expect(value),
            },
        }
    }
}

/// Runs the command with its arguments. The log is running already.
pub fn run(arguments: &[String]) -> ExitReason {
    let name = std::iter::once("quorate discovery".to_owned());
    let matches = match cli().try_get_matches_from(name.chain(arguments.iter().cloned())) {
        Ok(matches) => matches,
        Err(error) => {
            // Printing fails if the output is closed. That is ignored, because nothing would read the text.
            let _ = error.print();
            return ExitReason::Status(error.exit_code());
        }
    };
    let options = DiscoveryServerOptions::of(&matches);
    TokioRuntime::run(1, |rt| async move { until_signal(rt, options).await })
}

async fn until_signal(rt: Rt, options: DiscoveryServerOptions) -> ExitReason {
    let mut signal = match signals::first() {
        Ok(signal) => signal,
        Err(error) => {
            fatal!(%error, "cannot wait for signals");
            return ExitReason::Status(1);
        }
    };
    select! {
        biased;
        Ok(signal) = &mut signal => {
            tracing::info!(signal = signal.name(), "received signal; shutting down");
            ExitReason::Signal(signal)
        }
        Err(error) = serve(&rt, &options) => {
            fatal!(error, "the discovery server cannot go on");
            ExitReason::Status(1)
        }
    }
}

/// The address at which other machines reach a listener. If the listener is bound to all addresses of this machine,
/// this is the address of the default route.
fn reachable(listener: &Address) -> Result<String, String> {
    match listener {
        Address::Tcp(address) if address.ip().is_unspecified() => match route_address() {
            Ok(ip) => Ok(SocketAddr::new(ip, address.port()).to_string()),
            Err(why) => Err(format!("cannot tell this machine's address ({why}): set --advertise-url")),
        },
        address => Ok(address.to_string()),
    }
}

/// Serves until something fails.
async fn serve(rt: &Rt, options: &DiscoveryServerOptions) -> Result<Infallible, String> {
    let listener = rt.listen(Address::Tcp(options.listen), ListenOptions::default()).await;
    let listener =
        listener.map_err(|error| format!("listen tcp {}: bind: {}", options.listen, io_error_text(&error)))?;
    let advertise_url = match &options.advertise_url {
        Some(url) => url.clone(),
        None => format!("http://{}", reachable(&listener.local_address())?),
    };
    let server = DiscoveryServer::open(rt, &options.data_dir, &advertise_url, &options.limits).await?;
    notify_ready();
    Err(server.serve(listener).await)
}
