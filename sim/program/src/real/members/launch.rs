//! Starts the process of a real member, and attends to it until its end.

use std::future::pending;
use std::process::Command;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_sim::cluster::FORCE_NEW_CLUSTER;
use quorate_sim::cluster::settings::Setting;
use quorate_sim::scenario::processes::{Processes as _, RaftView};
use quorate_sim_oracle::history::revision_of;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::{clock, lock};
use tokio::time::sleep;

use super::{MOMENT, Members};
use crate::real::disk::Fuse;
use crate::real::machine::Machine;
use crate::real::process::Process;
use crate::real::program::SEEDED_BUG;
use crate::real::{abilities, wall_clock};

/// The clock of a new process is moved this many times, a moment apart: a script may still execute the real program.
const CLOCK_SETTINGS: usize = 100;

/// The words with which etcd and quorate end after their removal. The timeline may learn of it only later.
const REMOVED: &str = "permanently removed";

/// The words with which quorate logs that it has skipped revisions.
const RAISED: &str = "raised the revision";

impl Members {
    /// Starts the member, unless it runs. Does not wait for it.
    pub(super) async fn launch(&self, number: MachineId, flags: &[Setting], may_refuse: bool) -> Result<(), String> {
        let machine = self.machine(number);
        if machine.process().is_some() {
            return Ok(());
        }
        machine.is_free().await;
        let was_restored = self.restore_if_asked(number, flags).await?;
        let mut command = self.command(number, flags).await;
        let disk = abilities::needs_disk_calls(&self.scenario).then(|| Arc::clone(&machine.disk));
        machine.disk.set_fuse(Fuse::Out);
        let process = machine.open_log().and_then(|log| {
            command.stdout(log.try_clone()?).stderr(log);
            Process::start(command, disk)
        });
        let path = &self.programs.of(number).path;
        let process = Arc::new(process.map_err(|error| format!("cannot start {path} as {}: {error}", machine.name))?);
        let forces = flags.iter().any(|flag| flag.name == FORCE_NEW_CLUSTER && flag.value == "true");
        let loses = forces || (was_restored && self.programs.of(number).is_quorate);
        {
            let mut state = lock(&machine.state);
            (state.process, state.has_ended, state.paused) = (Some(Arc::clone(&process)), false, None);
            state.kept_when_forced = state.kept_when_forced.filter(|_| !loses);
        }
        self.links.runs(number, process.id());
        let with = flags.iter().filter_map(|flag| self.programs.of(number).flag_for(flag));
        let with: String = with.map(|flag| format!(" {flag}")).collect();
        self.tell(number, &format!("starts{with} (process {} of {path})", process.id()));
        let members = self.shared();
        tokio::spawn(async move { members.attend(number, process, may_refuse, loses).await });
        Ok(())
    }

    /// The command that starts a member. If a flag is given twice, the last one counts.
    async fn command(&self, number: MachineId, flags: &[Setting]) -> Command {
        let (machine, program, known) =
            (self.machine(number), self.programs.of(number), self.cluster().machine(number));
        let config = self.cluster().settings(known, &[]);
        let mut listed = config.initial_cluster;
        if config.initial_cluster_state == quorate_member::ClusterState::Existing && !machine.data_dir.exists() {
            listed = self
                .members_now()
                .await
                .filter(|now| now.iter().any(|(name, _)| *name == known.name))
                .unwrap_or(listed);
        }
        let listed: Vec<_> =
            listed.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
        // A program may ask the cluster for its endpoints.
        let for_clients = if self.guest.is_some() { machine.ports.tap } else { machine.ports.clients };
        let mut command = program.command();
        command.arg("--data-dir").arg(&machine.data_dir).args([
            format!("--name={}", machine.name),
            format!("--listen-client-urls=http://{}", machine.ports.clients.listening),
            format!("--advertise-client-urls=http://{}", for_clients.advertised),
            format!("--listen-peer-urls=http://{}", machine.ports.peers.listening),
            format!("--initial-advertise-peer-urls={}", known.peer_url),
            format!("--initial-cluster={}", listed.join(",")),
            format!("--initial-cluster-state={}", config.initial_cluster_state.name()),
        ]);
        command.args(program.flag("bcrypt-cost", &config.bcrypt_cost.to_string()));
        let with_urls = |flag: String| {
            let machines = self.cluster().machines.iter();
            machines.fold(flag, |flag, other| flag.replace(&format!("{{{}}}", other.name), &other.peer_url))
        };
        let settings = self.scenario.settings.iter().chain(flags);
        command.args(settings.filter_map(|setting| program.flag_for(setting)).map(with_urls));
        command.envs(self.bug.map(|bug| (SEEDED_BUG, bug)));
        command
    }

    /// The name and the peer URL of each member that the leader knows, as an operator would look them up.
    async fn members_now(&self) -> Option<Vec<(String, Vec<String>)>> {
        let machines = self.cluster().members();
        let views = join_all(machines.iter().map(|machine| self.raft(machine.machine))).await;
        let leading =
            machines.iter().zip(views).filter_map(|(machine, view)| Some((machine, view.filter(RaftView::leads)?)));
        let (leader, _) = leading.max_by_key(|(_, view)| view.term)?;
        let members = self.machine(leader.machine).observer.members().await.ok()?;
        let named = |member: &serde_json::Value| {
            let machine = self.cluster().machines.iter().find(|it| member["peerURLs"][0] == it.peer_url.as_str())?;
            Some((machine.name.clone(), vec![machine.peer_url.clone()]))
        };
        members.iter().map(named).collect()
    }

    /// Serves the addresses of a process for as long as it lives, and judges its end.
    async fn attend(&self, number: MachineId, process: Arc<Process>, may_refuse: bool, loses: bool) {
        let machine = self.machine(number);
        let clients = async {
            if loses {
                self.note_what_was_kept(machine).await;
            }
            self.links.serve(number, machine.ports.clients, false).await
        };
        let tap = async {
            match &self.guest {
                Some(guest) => guest.serve(number, machine.ports.tap).await,
                None => pending().await,
            }
        };
        let clock = async {
            for _ in 0..CLOCK_SETTINGS {
                let offset_ns = lock(&machine.state).clock_offset_ns;
                // It fails while the kernel still loads the program.
                drop((offset_ns != 0).then(|| wall_clock::set_offset(process.id(), offset_ns)));
                sleep(MOMENT).await;
            }
            pending().await
        };
        let failed = |error| self.cluster().complain(format!("the proxy of {} cannot listen: {error}", machine.name));
        let end = quorate_runtime::select! {
            biased;
            end = process.ended() => end,
            () = clock => unreachable!("it waits for ever"),
            error = clients => return failed(error),
            error = tap => return failed(error),
            error = self.links.serve(number, machine.ports.peers, true) => return failed(error),
        };
        // If the machine has no process or another one, the timeline has ended this one.
        if !lock(&machine.state).process.as_ref().is_some_and(|last| Arc::ptr_eq(last, &process)) {
            return;
        }
        if machine.disk.fuse() == Fuse::Blown {
            self.kill(number);
            return;
        }
        lock(&machine.state).has_ended = true;
        let status = end.map_or_else(|| "by a signal".to_owned(), |code| format!("with status {code}"));
        let how = format!("has ended {status}: {}", machine.last_words(None));
        if may_refuse
            || self.cluster().machine(number).is_spare()
            || machine.last_words(Some(REMOVED)).contains(REMOVED)
        {
            self.tell(number, &how);
        } else {
            self.cluster().complain(format!("{} {how}", machine.name));
        }
    }

    /// Waits until a member that was forced or restored serves and has applied its whole log, and notes its revision. No
    /// client can have reached it yet.
    async fn note_what_was_kept(&self, machine: &Machine) {
        loop {
            if let Ok(status) = machine.observer.status().await
                && status.leader != 0
                && status.raft_applied_index >= status.raft_index
            {
                let line =
                    serde_json::from_str::<serde_json::Value>(&machine.last_words(Some(RAISED))).unwrap_or_default();
                let revision = line["from-revision"].as_i64().unwrap_or(revision_of(status.header.as_ref()));
                let kept = DeclaredLoss { at: clock::now(), revision, raised_to: line["to-revision"].as_i64() };
                lock(&machine.state).kept_when_forced = Some(kept);
                return;
            }
            sleep(MOMENT).await;
        }
    }
}
