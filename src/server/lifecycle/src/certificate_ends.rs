//! Shows in metrics when the member's certificates end, and warns before they do.
//!
//! The files are read again regularly, because they are replaced without a restart. So the log and the metrics show a
//! changed CA file even if no connection is made.

use std::sync::Arc;
use std::time::Duration;

use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};
use quorate_runtime::Rt;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{Worker, run_on};
use quorate_tls::{TlsSettings, Validity};

const READ_INTERVAL: Duration = Duration::from_secs(10);
const WARN_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// A file with certificates.
struct WatchedFile {
    /// The flag that names it.
    flag: String,
    path: String,
    is_authority: bool,
    /// The settings of its side.
    settings: Arc<TlsSettings>,
    /// What was read last. The listeners also keep that if the file cannot be read.
    validity: Validity,
    warned_at: Option<MonoTime>,
}

/// Starts the task that watches the files of both sides. Returns the registry with its metrics.
pub fn watch(rt: &Rt, worker: &Arc<dyn Worker>, clients: &Arc<TlsSettings>, peers: &Arc<TlsSettings>) -> Registry {
    let mut files = Vec::new();
    for (side, settings) in [("", clients), ("peer-", peers)] {
        let TlsSettings { cert_file, client_cert_file, trusted_ca_file, .. } = &**settings;
        let named =
            [("cert-file", cert_file), ("client-cert-file", client_cert_file), ("trusted-ca-file", trusted_ca_file)];
        for (name, path) in named.into_iter().filter(|(_, path)| !path.is_empty()) {
            let is_authority = name == "trusted-ca-file";
            // A file that cannot be read is not in use: otherwise the start has failed.
            if let Ok(validity) = read(rt, path, is_authority, settings) {
                let (flag, path) = (format!("{side}{name}"), path.clone());
                files.push(WatchedFile {
                    flag,
                    path,
                    is_authority,
                    settings: settings.clone(),
                    validity,
                    warned_at: None,
                });
            }
        }
    }
    let registry = Registry::new();
    let [not_before, not_after] = [("before", "first"), ("after", "last")].map(|(name, which)| {
        let help = format!("The {which} second in which the certificate of a flag is valid, since the epoch.");
        let opts = Opts::new(format!("quorate_tls_certificate_not_{name}_seconds"), help);
        let gauges = IntGaugeVec::new(opts, &["flag"]).expect("a valid name");
        registry.register(Box::new(gauges.clone())).expect("a name used once");
        gauges
    });
    let opts =
        Opts::new("quorate_tls_trusted_authorities", "The number of trusted certificates from the CA file of a flag.");
    let trusted = IntGaugeVec::new(opts, &["flag"]).expect("a valid name");
    let opts =
        Opts::new("quorate_tls_ca_reloads_total", "How often the CA file of a flag has changed and was accepted.");
    let reloads = IntCounterVec::new(opts, &["flag"]).expect("a valid name");
    registry.register(Box::new(trusted.clone())).expect("a name used once");
    registry.register(Box::new(reloads.clone())).expect("a name used once");
    let (clock, worker) = (rt.clone(), Arc::clone(worker));
    rt.spawn(Box::pin(async move {
        while !files.is_empty() {
            for file in &mut files {
                not_before.with_label_values(&[&file.flag]).set(file.validity.not_before);
                not_after.with_label_values(&[&file.flag]).set(file.validity.not_after);
                file.warn_if_due(&clock);
                if let Some(authorities) = file.settings.authorities.get().filter(|_| file.is_authority) {
                    let count = authorities.count(&clock, &*worker).await;
                    trusted.with_label_values(&[&file.flag]).set(i64::try_from(count).unwrap_or(i64::MAX));
                    let counter = reloads.with_label_values(&[&file.flag]);
                    counter.inc_by(authorities.reloads() - counter.get());
                }
            }
            clock.sleep(READ_INTERVAL).await;
            for file in &mut files {
                let (rt, path) = (clock.clone(), file.path.clone());
                let (is_authority, settings) = (file.is_authority, file.settings.clone());
                if let Ok(Ok(validity)) = run_on(&*worker, move || read(&rt, &path, is_authority, &settings)).await
                    && validity != file.validity
                {
                    (file.validity, file.warned_at) = (validity, None);
                }
            }
        }
    }));
    registry
}

/// The validity that counts for a file. Blocks on the disk.
fn read(rt: &Rt, path: &str, is_authority: bool, settings: &TlsSettings) -> Result<Validity, String> {
    if is_authority { Validity::of_authority(rt, path, &settings.cert_file) } else { Validity::of_chain(rt, path) }
}

impl WatchedFile {
    fn warn_if_due(&mut self, rt: &Rt) {
        let (now, Self { flag, path, validity, .. }) = (rt.wall_now(), &*self);
        if !validity.ends_soon(now) || self.warned_at.is_some_and(|at| rt.mono_now() - at < WARN_INTERVAL) {
            return;
        }
        let not_after = jiff::Timestamp::from_second(validity.not_after).unwrap_or_default();
        let what = if validity.secs_left(now) < 0 { "has ended" } else { "ends soon" };
        let advice = match self.is_authority {
            true => "add a new authority to the file, then issue new certificates; no restart is needed",
            false => "replace the file and its key; no restart is needed",
        };
        let (flag, file, common_name) = (flag.as_str(), path.as_str(), validity.common_name.as_str());
        tracing::warn!(flag, file, common_name, %not_after, advice, "a certificate {what}");
        self.warned_at = Some(rt.mono_now());
    }
}
