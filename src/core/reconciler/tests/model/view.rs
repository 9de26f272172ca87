//! What a member can see, as the product's own data, and what `look` and `decide` make of it. Nothing here reads the world.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use quorate_member::inner::Finding;
use quorate_member::{ClusterState, DesiredSource, DesiredState, MemberConfig, Restore};
use quorate_reconciler::decide::{Action, Archive, Facts, Files, Peer, Phase, Reason, Resident, WayOut, way_out};
use quorate_reconciler::look::disk::{Reading, Volume};
use quorate_reconciler::look::peers::{self, Around};
use quorate_reconciler::look::{self, Own};
use quorate_reconciler::wire::{Intent, Refusal, Response, Running, Standing};
use quorate_runtime::{BoxFuture, Rt};
use quorate_store::Member;
use quorate_types::MemberId;

use crate::tables::{Memo, key};
use crate::world::{HOSTS, Host, Mode, OWN_FLAGS, Process, each, first_id};

pub type Decider = fn(&Facts<'_>) -> Action;

/// A host, and its URLs.
type Address = (usize, Vec<String>);

const URLS: [&str; HOSTS] = ["http://0:1", "http://1:1", "http://2:1", "http://3:1"];

/// A process, with all that it knows of itself.
#[derive(Clone, Copy, Hash)]
pub struct Local {
    pub address: usize,
    pub host: Host,
    pub mode: Mode,
    /// The host that `continueFrom` names, and its token.
    pub wish: Option<(usize, u8)>,
    /// The ID of the leader in which it believes.
    pub leader: Option<u8>,
    pub is_current: bool,
}

/// All that one decision can depend on.
#[derive(Hash)]
pub struct View {
    pub local: Local,
    /// The processes that would respond. Only their responses are read.
    pub reached: [Option<Local>; HOSTS],
    /// A bit for each caller that the process has noted.
    pub callers: u8,
    pub is_called_by_id: bool,
    pub archive: Archive,
}

pub struct Decision {
    /// The numbers in [`Action::Join`] are hosts.
    pub action: Action,
    pub way_out: WayOut,
    pub yields_to: Option<(String, String)>,
    pub first_volumes: Vec<u64>,
}

/// A [`Local`] in the product's terms.
pub struct Loaded {
    key: u64,
    settings: Rc<(MemberConfig, Option<DesiredState>)>,
    pub volume: Volume,
}

/// The product's pure functions, with their recent results.
pub struct Product {
    decider: Decider,
    settings: Memo<Rc<(MemberConfig, Option<DesiredState>)>, 10_000>,
    loaded: Memo<Rc<Loaded>, 50_000>,
    responses: Memo<Rc<Response>, 50_000>,
    addresses: Memo<Rc<[Address]>, 50_000>,
    peers: Memo<Peer, 400_000>,
    decisions: Memo<Rc<Decision>, 50_000>,
}

impl Product {
    pub fn new(decider: Decider) -> Self {
        let (settings, loaded, responses, addresses, peers, decisions) = Default::default();
        Self { decider, settings, loaded, responses, addresses, peers, decisions }
    }

    pub fn load(&self, local: &Local) -> Rc<Loaded> {
        let stopped =
            Local { host: Host { process: Process::Down, ..local.host }, leader: None, is_current: false, ..*local };
        let key = key(&stopped);
        self.loaded.get(&key, || {
            let flags = Local { host: Host { volume: Default::default(), ..stopped.host }, ..stopped };
            let settings = self.settings.get(&flags, || Rc::new(settings(&flags)));
            Rc::new(Loaded { key, volume: read(&stopped, &settings.0, settings.1.as_ref()), settings })
        })
    }

    fn response(&self, local: Option<&Local>) -> Rc<Response> {
        let silence = || Err(Refusal::NotNow(String::new()));
        self.responses.get(&local, || Rc::new(local.map_or_else(silence, |local| self.load(local).response(local))))
    }

    pub fn decide(&self, view: &View) -> Rc<Decision> {
        self.decisions.get(view, || Rc::new(self.look_and_decide(view)))
    }

    fn look_and_decide(&self, view: &View) -> Decision {
        let (local, this) = (&view.local, self.load(&view.local));
        let (own, files, process) = (this.own(), this.volume.files, local.host.process);
        let has_waited = matches!(process, Process::Waiting(_));
        let (phase, resident) = match (process, own.listing().filter(|_| own.may_be_a_clone())) {
            (Process::Running { is_ready, .. }, _) => {
                (Phase::Running { is_ready, has_leader: local.leader.is_some() }, Resident::This)
            }
            (_, listing) => {
                let resident = listing.map(|it| host_at(&it.peer_urls)).map(|at| {
                    let response =
                        self.response(if at == local.address { Some(local) } else { view.reached[at].as_ref() });
                    peers::resident(own, &response, local.address as u64, view.is_called_by_id)
                });
                (
                    Phase::Starting { has_waited, may_be_called: !has_waited || view.callers != 0 },
                    resident.unwrap_or_default(),
                )
            }
        };
        let disk = |resident| own.disk(files, this.volume.members.is_some(), resident);
        let mut facts =
            Facts { asked: own.asked(), disk: disk(Resident::Unknown), peers: None, archive: Archive::Unknown, phase };
        let mut decision =
            Decision { action: Action::Serve, way_out: way_out(&facts), yields_to: None, first_volumes: Vec::new() };
        let settle = |facts: &mut Facts<'_>| loop {
            match (self.decider)(facts) {
                Action::AskArchive => facts.archive = view.archive,
                action => break action,
            }
        };
        decision.action = match process {
            // A member with a desired state asks from time to time in any case.
            Process::Running { has_forced, .. } => {
                let is_content = local.leader.is_some() && view.callers == 0 && !facts.asked.has_desired;
                if is_content && !own.keeps_asking(has_forced) { Action::Serve } else { Action::AskPeers }
            }
            _ => settle(&mut facts),
        };
        if decision.action != Action::AskPeers {
            return decision;
        }

        let callers = || Vec::from_iter(each(view.callers).flat_map(urls));
        let addresses = self.addresses.get(&(this.key, view.callers), || {
            peers::addresses(own, &callers()).into_iter().map(|urls| (host_at(&urls), urls)).collect()
        });
        let response = |at: usize| {
            let is_foreign =
                |its: &Local| its.host.is_etcd && peers::foreign_etcd(own, self.load(its).own().members).is_some();
            self.response(view.reached[at].as_ref().filter(|its| !is_foreign(its)))
        };
        // One by one, because far fewer pairs differ than views.
        let peers = Vec::from_iter(addresses.iter().map(|(at, urls)| {
            self.peers.get(&(this.key, at, &view.reached[*at], view.callers), || {
                let bootstraps = if let Ok(Standing::Joining { bootstraps, .. }) = *self.response(Some(local)) {
                    bootstraps
                } else {
                    None
                };
                peers::facts(own, &callers(), bootstraps, [(urls, &*response(*at))].into_iter())[0]
            })
        }));
        decision.action = settle(&mut Facts { disk: disk(resident), peers: Some(&peers), ..facts });
        let responses = addresses.iter().map(|(at, urls)| (urls[0].clone(), Response::clone(&response(*at))));
        let around = || Around { peers, responses: responses.collect() };
        match &mut decision.action {
            Action::Join(via) => via.iter_mut().for_each(|index| *index = addresses[*index].0),
            Action::Bootstrap => {
                decision.first_volumes = around().first_volumes(own.record.volume.expect("it was drawn"))
            }
            Action::Wait(reason @ Reason::InTheWay(_)) | Action::Stop(reason @ Reason::InTheWay(_)) => {
                decision.yields_to = around().in_the_way(*reason);
            }
            _ => {}
        }
        decision
    }
}

impl Loaded {
    pub fn own(&self) -> Own<'_> {
        self.volume.own(&self.settings.0, self.settings.1.as_ref())
    }

    fn response(&self, local: &Local) -> Response {
        let (own, volume, process) = (self.own(), &self.volume, local.address as u64);
        match local.host.process {
            _ if local.host.is_etcd => Err(Refusal::of_status(http::StatusCode::NOT_FOUND)),
            Process::Running { is_ready, .. } => {
                let leader = local.leader.map(|id| MemberId(id.into()));
                Ok(Standing::Running(Box::new(Running {
                    first_volumes: own.record.first_volumes.clone(),
                    intent: Intent { continued: own.record.continued.clone(), ..Intent::default() },
                    ..Running::of(own.config, own.id, own.lineage, own.members).with_leader(
                        leader,
                        is_ready,
                        local.is_current,
                    )
                })))
            }
            Process::Waiting(Reason::NoCluster) if local.host.volume.data.is_some_and(|data| data.is_damaged) => {
                Ok(Standing::Repairing { id: own.id })
            }
            Process::Waiting(reason) => Ok(own.response(volume.files, Some(reason), process)),
            Process::Starting | Process::Down => Ok(own.response(volume.files, None, process)),
        }
    }
}

fn urls(host: usize) -> Vec<String> {
    vec![URLS[host].to_owned()]
}

pub fn host_at(urls: &[String]) -> usize {
    URLS.iter().position(|url| *url == urls[0]).expect("it is a host")
}

/// The second cluster has other names.
fn name(flags: u8, host: usize) -> String {
    (if flags == OWN_FLAGS { "abcd" } else { "wxyz" })[host..=host].to_owned()
}

fn settings(&Local { address, host, mode, wish, .. }: &Local) -> (MemberConfig, Option<DesiredState>) {
    let config = MemberConfig {
        initial_cluster: each(host.flags).map(|listed| (name(host.flags, listed), urls(listed))).collect(),
        initial_cluster_state: if host.is_added { ClusterState::Existing } else { ClusterState::New },
        force_new_cluster: host.has_force_flag,
        auto_join: mode != Mode::Plain,
        desired: (mode == Mode::Desired).then(|| Arc::new(Unread) as Arc<dyn DesiredSource>),
        ..MemberConfig::single(&name(host.flags, address), Path::new(""), URLS[address], "")
    };
    let wish = wish.map(|(named, token)| format!(r#"{{"member":"{}","token":"{token}"}}"#, name(OWN_FLAGS, named)));
    let file =
        format!(r#"{{"members":["a","b","c"],"restore":{{}},"continueFrom":{}}}"#, wish.as_deref().unwrap_or("null"));
    (config, (mode == Mode::Desired).then(|| DesiredState::parse(file).unwrap()))
}

/// Stands for the files that `look::disk::read` reads.
fn read(Local { address, host, .. }: &Local, config: &MemberConfig, desired: Option<&DesiredState>) -> Volume {
    let (record, id) = ((*host.volume.record).clone(), first_id(host.flags, *address).into());
    let Some(data) = host.volume.data else { return Volume { record, id, ..Volume::default() } };
    let asked = look::asked(config, desired, &record);
    let mut reading = Reading {
        has_log: true,
        has_database: true,
        noted: record.finding.as_ref().map(|(finding, _)| *finding),
        failed: data.is_damaged.then_some(Finding::Damage),
        lacks_company: !quorate_reconciler::decide::has_company(each(data.voters()).count(), !data.is_learner()),
        ..Reading::default()
    };
    let is_half_forced = data.is_half_forced || (asked.is_told_to_force() && record.forces.is_some());
    reading.opened = (reading.opens(asked) && !data.is_damaged).then_some(Files { is_half_forced, ..Files::default() });
    let member = |at: usize| {
        let has_started = data.unstarted & 1 << at == 0;
        Member {
            id: MemberId(data.members[at].into()),
            peer_urls: urls(at),
            is_learner: data.learners & 1 << at != 0,
            name: if has_started { name(data.flags, at) } else { String::new() },
            client_urls: if has_started { vec![String::new()] } else { Vec::new() },
        }
    };
    let is_listed = |at: &usize| data.members[*at] != 0 && data.has_membership();
    let members = reading.opened.map(|_| (0..HOSTS).filter(is_listed).map(member).collect());
    let removed = data.removed().filter(|_| members.is_some()).map(|id| MemberId(id.into())).collect();
    let (id, lineage, files) = (data.id.into(), data.log.lineage(), reading.files(asked));
    Volume { record, id, lineage, members, removed, files, ..Volume::default() }
}

/// `look` gets the desired state as an argument.
#[derive(Debug)]
struct Unread;

impl DesiredSource for Unread {
    fn read(&self) -> Result<DesiredState, String> {
        unreachable!()
    }

    fn archive(&self) -> String {
        unreachable!()
    }

    fn restore(&self, _: &Rt, _: MemberConfig, _: Restore) -> BoxFuture<'static, Result<String, String>> {
        unreachable!()
    }
}
