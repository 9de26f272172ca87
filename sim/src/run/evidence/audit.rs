//! The audit at the end of a run. While the healed members run, their databases must obey the manual's rule for volumes, their
//! counts must add up (`idle`), and a token must end at its time. Then `quorateutl check` reads every byte of each stopped
//! member's files, and one member gets an `inspection`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_jwt::TokenKind;
use quorate_member::Credentials;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::Rt;
use quorate_sim_oracle::checkers::{AUDIT, Violation};
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_world::clock::by;
use quorate_sim_world::disk::Death;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_sim_world::{World, clock};
use quorate_types::{Error, LogIndex};

use crate::cluster::{Cluster, MemberMachine};
use crate::run::evidence::{idle, inspection, tellings};
use crate::run::{Plan, RECOVERY_LIMIT};

/// What the manual allows a database beside 1.7 times its `dbSize`. Where members give back space in small steps, the audit
/// allows a sixty-fourth of it, and some of the largest values.
const BESIDE_BYTES: u64 = 128_000_000;
/// The audit does not wait for the end of tokens that live longer.
const TOKEN_TTL_MAX: Duration = Duration::from_secs(20);
/// A token may end this much before or after its time.
const TOKEN_SLACK: Duration = Duration::from_millis(500);

/// What the settings of a run promise.
pub(in crate::run) struct Promises {
    beside_bytes: u64,
    token_ttl: Option<Duration>,
}

impl Promises {
    pub fn of(plan: &Plan) -> Self {
        let mut lowered = plan.thresholds.iter().filter(|threshold| threshold.values.iter().all(Option::is_some));
        let is_small = lowered.any(|threshold| threshold.name == "trim-bytes");
        let token_ttl = match plan.limits.settings.tokens {
            TokenKind::Simple { ttl } if plan.has_users && ttl <= TOKEN_TTL_MAX => Some(ttl),
            _ => None,
        };
        // Values are not scaled down. redb rounds the page of a large one up to a power of two, and keeps its last copy.
        let small_bytes = BESIDE_BYTES / 64 + 4 * plan.client_options.padding_bytes_max;
        Self { beside_bytes: if is_small { small_bytes } else { BESIDE_BYTES }, token_ttl }
    }

    /// Checks the promises at a healed cluster.
    pub async fn check(&self, cluster: &Cluster) -> Option<Violation> {
        let mut fault = self.space(cluster).await.or(Box::pin(idle::miscounted(cluster)).await);
        if let Some(ttl) = self.token_ttl {
            // Other checkers report a cluster that does not respond.
            fault = fault.or(by(clock::now().plus(RECOVERY_LIMIT), tokens(cluster, ttl)).await.flatten());
        }
        fault.map(|what| Violation { checker: AUDIT, what })
    }

    /// Space comes back some time after a compaction has ended. With low thresholds one can outlast the run.
    async fn space(&self, cluster: &Cluster) -> Option<String> {
        let too_large = |machine: Arc<MemberMachine>| {
            let view = Some(machine.member()?.view());
            let db_size_bytes =
                view.filter(|view| view.finished_compact_revision() == view.compact_revision())?.db_size_bytes();
            let occupied_bytes = machine.disk.occupied_bytes(&machine.database_path()).ok()?;
            (occupied_bytes > db_size_bytes * 17 / 10 + self.beside_bytes)
                .then(|| format!("{} occupies {occupied_bytes} bytes for a dbSize of {db_size_bytes}", machine.name))
        };
        let deadline = clock::now().plus(RECOVERY_LIMIT);
        loop {
            match cluster.members().into_iter().find_map(too_large) {
                Some(_) if clock::now() < deadline => clock::sleep(Duration::from_secs(1)).await,
                fault => return fault,
            }
        }
    }
}

/// Each member must accept one token shortly before its end, and refuse another one shortly after it. A use would renew it.
async fn tokens(cluster: &Cluster, ttl: Duration) -> Option<String> {
    let api = cluster.members().first()?.server()?.api;
    let starts = Vec::from_iter(cluster.members().into_iter().map(|machine| (machine.starts(), machine)));
    let login = || Arc::clone(&api).authenticate(pb::AuthenticateRequest { name: ROOT.into(), password: ROOT.into() });
    let (asked_at, used, unused) = (clock::now(), login().await.ok()?.token, login().await.ok()?.token);
    tellings::of_all(cluster, LogIndex(0)).await;
    let known_at = clock::now();
    let checks = [(used, asked_at.plus(ttl - TOKEN_SLACK), true), (unused, known_at.plus(ttl + TOKEN_SLACK), false)];
    for (token, at, must_live) in checks.into_iter().filter(|(_, at, _)| known_at <= *at) {
        clock::sleep_until(at).await;
        // As in etcd, a restart loses simple tokens. A member may still restart to repair itself.
        for (_, machine) in starts.iter().filter(|(starts, machine)| !must_live || machine.starts() == *starts) {
            let api =
                machine.server()?.api.with_credentials(Credentials { token: Some(token.clone()), common_name: None });
            let read =
                api.range(pb::RangeRequest { key: "token".into(), serializable: true, ..Default::default() }).await;
            if read.is_err_and(|status| status.message() == Error::InvalidAuthToken.message()) == must_live {
                let (name, does) = (&machine.name, if must_live { "refuses" } else { "accepts" });
                return Some(format!("at {at} {name} {does} a token from {asked_at}, which lives for {ttl:?}"));
            }
        }
    }
    None
}

/// Checks the files of all members. None may run.
pub fn files(world: &World, cluster: &Cluster) -> Option<Violation> {
    let mut stopped = cluster.members();
    stopped.retain(|machine| !machine.is_running());
    let inspected = world.rng("inspected member").below(stopped.len().max(1) as u64);
    let faults = stopped.into_iter().zip(0..).flat_map(|(machine, number)| {
        let mut faults = faults_of(world, &machine, number == inspected).unwrap_or_else(|error| vec![error]);
        // A running member verifies records, and not the bytes of redb's pages that no read uses.
        let has_rotted = machine.disk.has_rotted(&machine.database_path());
        faults.retain(|fault| !(has_rotted && fault.contains("the checksums of its pages are wrong")));
        faults.into_iter().map(move |fault| format!("the files of {}: {fault}", machine.name))
    });
    faults.reduce(|all, next| all + "\n" + &next).map(|what| Violation { checker: AUDIT, what })
}

fn faults_of(world: &World, machine: &MemberMachine, is_inspected: bool) -> Result<Vec<String>, String> {
    let rt: Rt = Arc::new(SimRuntime {
        clock: Arc::clone(&machine.clock),
        is_timeless: true,
        ..SimRuntime::new(world, machine.machine, "audit", &machine.disk)
    });
    let mut faults =
        quorate_utl::check_on(&rt, machine.data_dir()).now_or_never().expect("only a lock could make it wait");
    if let Some(faults) = faults.as_mut().ok().filter(|faults| is_inspected && faults.is_empty()) {
        faults.extend(inspection::inspect(&rt, machine.data_dir(), &mut world.rng("inspection")).err());
    }
    machine.disk.end_process(Death::Exit, clock::now());
    faults
}
