//! What `repair` and `join` share: the files, the members to ask, and the pauses between two rounds of asking.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_member::MemberConfig;
use quorate_member::StartError;
use quorate_member::{DesiredState, Lobby};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{Rt, tunable};

use super::record::Record;
use super::wire::{self, Refusal, Standing};

/// A member with old files waits this long for a majority. Then it ends as it would without self-healing.
pub const PATIENCE: Duration = Duration::from_secs(30);

const ROUND_PAUSE: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A starting member.
pub struct Starter<'a> {
    pub rt: &'a Rt,
    pub config: Arc<MemberConfig>,
    pub lobby: &'a Lobby,
    pub worker: Arc<dyn Worker>,
}

impl Starter<'_> {
    /// Runs `call`, which may block on the disk.
    pub async fn on_disk<T: Send + 'static>(&self, call: impl FnOnce(&Rt, &MemberConfig) -> T + Send + 'static) -> T {
        let (rt, config) = (self.rt.clone(), Arc::clone(&self.config));
        let done = spawn::run_on(&*self.worker, move || call(&rt, &config)).await;
        done.unwrap_or_else(|_gone| unreachable!("the caller holds the worker"))
    }

    /// The desired state, if the member has one.
    pub async fn desired(&self) -> Result<Option<DesiredState>, String> {
        let Some(source) = self.config.desired.clone() else { return Ok(None) };
        self.on_disk(move |_, _| source.read()).await.map(Some)
    }

    /// The error of a start that ends for the reason `what`.
    pub fn mismatch(&self, what: String) -> StartError {
        StartError::Mismatch { path: self.config.data_dir.clone(), what }
    }

    /// Changes the record.
    pub async fn change(&self, change: impl FnOnce(&mut Record) + Send + 'static) -> Result<Record, String> {
        let changed = self.on_disk(|rt, config| Record::change(rt, config, change)).await;
        changed.map_err(|error| format!("{}: {error}", self.config.member_dir().display()))
    }

    /// Asks all other processes that this one knows of what they are: those of the flags, `known` ones, and callers.
    pub(crate) async fn ask_around(&self, known: &[String]) -> Vec<(String, Result<Standing, Refusal>)> {
        let config = &self.config;
        let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
        let urls = others.flat_map(|(_, urls)| urls).chain(known).cloned().chain(self.lobby.callers().into_keys());
        let urls: BTreeSet<_> = urls.filter(|url| !config.advertise_peer_urls.contains(url)).collect();
        let responses = join_all(urls.iter().map(|url| wire::standing(self.rt, url, config.peer_dial_timeout()))).await;
        urls.into_iter().zip(responses).collect()
    }
}

/// Paces the rounds, and tells the operator what they wait for.
pub struct Rounds {
    gives_up_at: Option<MonoTime>,
    logs_at: MonoTime,
    /// What the operator can do.
    pub advice: String,
}

impl Rounds {
    /// Without `patience` the rounds never end.
    pub fn new(rt: &Rt, patience: Option<Duration>) -> Self {
        let now = rt.mono_now();
        Self {
            gives_up_at: patience.map(|patience| now + patience),
            logs_at: now + LOG_INTERVAL / 2,
            advice: String::new(),
        }
    }

    /// Waits for the next round, after one with these refusals by URL. The error says why there is none.
    pub async fn next(&mut self, rt: &Rt, refusals: &[(String, Refusal)]) -> Result<(), String> {
        let told = refusals.iter().map(|(url, why)| format!("{url}: {why}"));
        let responses =
            told.reduce(|all, next| all + "; " + &next).unwrap_or_else(|| "no other member is known".into());
        let is_any_final = refusals.iter().any(|(_, why)| matches!(why, Refusal::Never(_)));
        let can_none = !refusals.is_empty() && refusals.iter().all(|(_, why)| matches!(why, Refusal::NotHere(_)));
        if is_any_final || can_none {
            return Err(responses);
        }
        if self.gives_up_at.is_some_and(|at| rt.mono_now() >= at) {
            return Err(format!("no majority has helped within {PATIENCE:?} ({responses})"));
        }
        if rt.mono_now() >= self.logs_at {
            self.logs_at = rt.mono_now() + LOG_INTERVAL;
            tracing::warn!(
                answers = responses,
                advice = self.advice,
                "waiting for a majority of the cluster, or for all initial members"
            );
        }
        rt.sleep(tunable!("waiting-round-pause", ROUND_PAUSE, ms = 50..=500)).await;
        Ok(())
    }
}
