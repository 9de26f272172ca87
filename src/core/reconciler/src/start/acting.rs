//! The actions of a starting member that need its peers: a bootstrap, a repair, and a new ID.

use quorate_member::inner::Plan;

use super::{Failure, Ready, Starting, Step};
use crate::decide::{Fault, Reason};
use crate::record::Continued;
use crate::wire::Refusal;
use crate::{join, repair};

impl Starting<'_> {
    pub(super) async fn begin_cluster(&mut self, first_volumes: Vec<u64>) -> Result<(), Refusal> {
        // A new cluster has no earlier loss of a quorum to continue from.
        let tokens = self.desired.iter().flat_map(|state| &state.continue_from).map(|wish| wish.token.clone());
        let continued = Continued { tokens: tokens.collect(), forced: Vec::new() };
        self.note(|record| (record.first_volumes, record.continued) = (first_volumes, continued)).await
    }

    /// Checks that the files may be replaced at all.
    async fn begin_healing(&mut self) -> Result<(), Failure> {
        self.hold_directory().await?;
        let now_secs = self.starter.rt.wall_now().unix_secs();
        self.volume.record.check_count(&self.starter.config, now_secs).map_err(Refusal::Never)?;
        self.volume.unreadable.clone().map_or(Ok(()), |why| Err(why.into()))
    }

    pub(super) async fn repair(&mut self) -> Result<Step, Failure> {
        self.begin_healing().await?;
        assert!(self.volume.opened.is_none(), "the database that is replaced must be closed");
        let (reason, log) = (self.trouble(), self.volume.whole_log.expect("the log is whole"));
        tracing::warn!(reason, "the database is damaged or missing; this member repairs it from a majority");
        match repair::repair(self.starter, log, &self.volume.record.peers).await {
            Err(Refusal::Removed) => {
                self.volume.files.get_or_insert_default().fault = Some(Fault::Removed);
                self.around = None;
                Ok(Step::Decide)
            }
            Err(why) => Err(why.into()),
            Ok(()) => {
                let now_secs = self.starter.rt.wall_now().unix_secs();
                self.note(move |record| record.finish(now_secs)).await?;
                Ok(Step::Run(Ready::With(Plan::Restart)))
            }
        }
    }

    pub(super) async fn join(&mut self, via: &[usize]) -> Result<Step, Failure> {
        let (config, record) = (&self.starter.config, &self.volume.record);
        let is_wanted = match &self.desired {
            Some(state) => state.members.contains(&config.name),
            None => ![&record.instance, ""].contains(&&*config.auto_join_instance),
        };
        let is_unwanted = !is_wanted && self.volume.files.is_some_and(|files| files.fault == Some(Fault::Removed));
        if self.volume.files.is_some() {
            if !is_unwanted {
                self.begin_healing().await?;
            }
            if self.waits_for != Some(Reason::NoCluster) && !is_unwanted {
                tracing::warn!(
                    reason = self.trouble(),
                    "the log is lost or has gone back; this member asks to be replaced"
                );
            }
            self.draw_number(false).await?;
            self.waits_for = Some(Reason::NoCluster);
            self.show();
        }
        let mut refusals = Vec::new();
        for index in via {
            let url = self.around.as_ref().expect("they were asked").responses[*index].0.clone();
            match Box::pin(join::ask(self.starter, self.own(), &url, self.volume.files.is_some(), is_unwanted)).await {
                Ok(Some(_)) if self.has_changed().await => return Ok(Step::LookAgain),
                Ok(Some((grant, successor))) => {
                    assert!(
                        self.lock.is_some() && self.volume.opened.is_none(),
                        "files move only while locked and closed"
                    );
                    let plan = join::enter(self.starter, grant, self.volume.files.map(|_| successor)).await?;
                    return Ok(Step::Run(Ready::With(Plan::Join(plan))));
                }
                Ok(None) => return Err(Refusal::Removed.into()),
                Err(Refusal::Removed) => {
                    self.draw_number(true).await?;
                    break;
                }
                Err(why) => refusals.push((url, why)),
            }
        }
        self.wait(Reason::NoCluster, refusals).await
    }
}
