//! Plays the lines of a timeline that are about the user's program.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_sim::actions::Action;
use quorate_sim::scenario::processes::Processes as _;
use quorate_sim::timeline::ProgramDeed;
use quorate_sim_world::lock;
use rustix::process::Signal;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{MOMENT, Members};
use crate::real::guest::journal::{Call, End};
use crate::real::guest::{Guest, LOOK_EVERY};

/// How long a line waits for a write of the program.
const WAIT: Duration = Duration::from_secs(15);

/// The extension of the copy of a data directory.
const SAVED: &str = "saved";

impl Members {
    pub(super) async fn play_on(&self, guest: &Guest, deed: ProgramDeed) -> Result<(), String> {
        let note = |what: &str| lock(&guest.notes).push(what.to_owned());
        match deed {
            ProgramDeed::Disconnect | ProgramDeed::Reconnect => guest.set_connected(deed == ProgramDeed::Reconnect),
            ProgramDeed::RevokeLeases => {
                let granted = |call: &Call| call.method == "LeaseGrant" && call.ttl > 0;
                let leases: Vec<_> = guest.journal().calls.iter().filter(|it| granted(it)).map(|it| it.lease).collect();
                if leases.is_empty() {
                    note("The program had no lease, so none was revoked.");
                }
                let now = guest.now();
                for lease in leases {
                    guest.journal().revoked.insert(lease, now);
                    let revoked = join_all(self.machines.iter().map(|machine| machine.observer.revoke(lease))).await;
                    revoked.into_iter().reduce(Result::or).expect("there is a machine")?;
                }
            }
            ProgramDeed::ChangeWatched => {
                let open = |call: &Call| call.watched.clone().filter(|_| call.end == End::Open);
                let watched = BTreeSet::from_iter(guest.journal().calls.iter().filter_map(open));
                let running = self.machines.iter().find(|machine| machine.process().is_some());
                let mut has_changed = false;
                for keys in watched {
                    has_changed |= running.ok_or("no member runs")?.observer.rewrite_one(&keys.key, &keys.end).await?;
                }
                if !has_changed {
                    note("The program watched no key that exists, so none was changed.");
                }
            }
            ProgramDeed::LoseResponse => {
                guest.journal().loses_response = true;
                let losing = async {
                    while guest.journal().loses_response {
                        sleep(MOMENT).await;
                    }
                };
                if timeout(WAIT, losing).await.is_err() {
                    guest.journal().loses_response = false;
                    note(&format!("The program made no write of the v3 API in {WAIT:?}, so no response was lost."));
                }
            }
            ProgramDeed::IsolateMember => {
                let member = {
                    let calls = &guest.journal().calls;
                    let watch = calls.iter().rfind(|call| call.watched.is_some() && call.end == End::Open);
                    watch.or(calls.last()).ok_or("the program has made no call")?.member
                };
                for other in (1..=self.machines.len() as u64).filter(|other| *other != member) {
                    self.act(&Action::Cut { from: member, to: other }).await?;
                    self.act(&Action::Cut { from: other, to: member }).await?;
                }
            }
            ProgramDeed::RaiseAlarm => {
                let running = self.machines.iter().find(|machine| machine.process().is_some());
                running.ok_or("no member runs")?.observer.raise_no_space().await?;
            }
            ProgramDeed::SaveCluster => {
                // Frozen processes leave files as a crash does, and all at the same moment.
                let running = self.machines.iter().filter(|machine| lock(&machine.state).paused.is_none());
                let processes: Vec<_> = running.filter_map(|machine| machine.process()).collect();
                processes.iter().for_each(|process| process.signal(Signal::STOP));
                sleep(10 * MOMENT).await;
                let copied = self.on_data(|data| replace(data, &data.with_extension(SAVED))).await;
                processes.iter().for_each(|process| process.signal(Signal::CONT));
                copied?;
                guest.journal().saved_at = Some(guest.now());
            }
            ProgramDeed::RestoreCluster => {
                if !self.machines.iter().any(|machine| machine.data_dir.with_extension(SAVED).exists()) {
                    return Err("no line `save the cluster` has come before".to_owned());
                }
                for number in 1..=self.machines.len() as u64 {
                    self.kill(number);
                }
                join_all(self.machines.iter().map(|machine| machine.is_free())).await;
                self.on_data(|data| replace(&data.with_extension(SAVED), data)).await?;
                guest.journal().restored_at = Some(guest.now());
                self.bootstrap().await?;
            }
        }
        Ok(())
    }

    async fn on_data(&self, work: fn(&Path) -> io::Result<()>) -> Result<(), String> {
        let all: Vec<_> = self.machines.iter().map(|machine| machine.data_dir.clone()).collect();
        let done = spawn_blocking(move || all.iter().try_for_each(|data| work(data))).await;
        done.expect("it does not panic").map_err(|error| format!("cannot copy the data: {error}"))
    }

    /// Notes in the journal when a member has no leader while another one leads. It never ends.
    pub async fn note_who_is_cut_off(&self, guest: &Guest) {
        let mut current = std::collections::BTreeMap::new();
        loop {
            let views = join_all((1..=self.machines.len() as u64).map(|number| self.raft(number))).await;
            let some_leads = views.iter().flatten().any(|view| view.leads());
            for (number, view) in (1..).zip(views) {
                let (times, now) = (&mut guest.journal().cut_off, guest.now());
                if some_leads && view.is_some_and(|view| view.leader.is_none()) {
                    let index = *current.entry(number).or_insert(times.len());
                    times.extend((index == times.len()).then_some((number, now, now)));
                    times[index].2 = now;
                } else {
                    current.remove(&number);
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

/// Makes `to` a copy of the directory `from`, or removes it if that does not exist.
fn replace(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    if !from.exists() {
        return Ok(());
    }
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            replace(&from, &to)?;
        } else if from.extension().is_none_or(|extension| extension != "tmp") {
            std::fs::copy(from, to)?;
        }
    }
    Ok(())
}
