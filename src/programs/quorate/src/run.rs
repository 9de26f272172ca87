//! Runs a member in this program: gives `quorate-lifecycle` the signals, the service manager and the exit status.
//!
//! After a signal and a clean stop, the process dies of the signal. If the member fails, the exit status is 1. If it was
//! removed from its cluster, the status is 0, so that a supervisor does not restart it. If its next start can repair it,
//! the program runs again in this process.

use std::time::Duration;

use quorate_lifecycle::{StartFailure, discovery};
use quorate_member::{StartError, StopReason};
use quorate_runtime::{Rt, select};
use quorate_settings::launch::{self, DataDirContent};

use crate::config::Config;
use crate::lifecycle::{ExitReason, notify_ready};
use crate::log::fatal;
use crate::{abort, memory, signals};

/// If a signal comes during startup, the process ends at most this much later, whatever the member is doing. That is
/// safe: the member has acknowledged nothing yet, and it recovers from a crash at any point.
const START_CUT_OFF_AFTER: Duration = Duration::from_secs(1);

/// Runs a member until it ends.
pub async fn run(rt: Rt, config: Config, found: DataDirContent) -> ExitReason {
    let mut signal = match signals::first() {
        Ok(signal) => signal,
        Err(error) => {
            fatal!(%error, "cannot wait for signals");
            return ExitReason::Status(1);
        }
    };
    if let Some(Err(error)) = config.locks_memory.then(memory::lock) {
        fatal!(error, "cannot start the member");
        return ExitReason::Status(1);
    }
    abort::repair_instead(rt.clone(), config.server.member.clone());
    let started = select! {
        biased;
        Ok(signal) = &mut signal => {
            tracing::info!(signal = signal.name(), "received signal while starting; shutting down");
            signal.die_after(START_CUT_OFF_AFTER);
            return ExitReason::Signal(signal);
        }
        started = async { launch::start(launch::listen(&rt, &config, found).await?).await } => started,
    };
    let server = match started {
        Ok(server) => server,
        Err(StartFailure::Member(StartError::Removed { .. })) => return removed(),
        #[cfg(feature = "tools")]
        Err(StartFailure::NotInitialMember(error @ quorate_discovery::JoinError::Full)) if config.proxy.is_fallback => {
            tracing::warn!(fallback_type = "proxy", %error, "discovery cluster is full, falling back to proxy");
            return crate::proxies::v2::run_until(signal, rt, config).await;
        }
        Err(StartFailure::NotInitialMember(error)) => {
            discovery::log_failure(&error, config.server.discovery.as_ref(), &config.server.member);
            return ExitReason::Status(1);
        }
        Err(failure) => {
            fatal!(error = failure.to_string(), advice = failure.advice(), "{}", failure.heading());
            return ExitReason::Status(1);
        }
    };
    let mut received = None;
    let asked = async {
        received = signal.await.ok();
        received.inspect(|signal| tracing::info!(signal = signal.name(), "received signal; shutting down"));
    };
    let member = server.member().clone();
    match server.serve(Box::pin(asked), Box::new(notify_ready)).await {
        _ if member.starts_again() && received.is_none() => {
            tracing::info!("starting again, to repair or replace this member");
            ExitReason::Again
        }
        StopReason::Failed(error) => {
            fatal!(error, "the member cannot go on");
            ExitReason::Status(1)
        }
        StopReason::Removed => removed(),
        StopReason::Asked => received.map_or(ExitReason::Status(0), ExitReason::Signal),
    }
}

/// Logs what etcd logs when a member was removed.
fn removed() -> ExitReason {
    tracing::warn!(error = "the member has been permanently removed from the cluster", "server error");
    tracing::warn!("data-dir used by this member must be removed");
    ExitReason::Status(0)
}
