//! Counts the standbys, which take no place among `--max-learners`.
//!
//! Only a standby itself knows that it is one. So the member that adds a learner asks, and writes the number into the entry.
//! etcd would ignore that number and refuse the entry, so it is used only if all members know it.

use futures_util::future::join_all;
use quorate_runtime::Rt;
use quorate_store::Member as StoredMember;

use crate::config::MemberConfig;
use crate::peers::report::{self, Office, Question};

async fn offices(rt: &Rt, config: &MemberConfig, members: &[StoredMember]) -> Vec<Option<Office>> {
    let ask = async |member: &StoredMember| {
        let report = report::ask(rt, &member.peer_urls, &Question::STATE, config.peer_dial_timeout()).await?;
        report.office.filter(|office| office.id == member.id.0)
    };
    join_all(members.iter().map(ask)).await
}

fn count(members: &[StoredMember], offices: &[Option<Office>]) -> usize {
    let learners = members.iter().zip(offices).filter(|(member, _)| member.is_learner);
    learners.filter(|(_, office)| office.as_ref().is_some_and(|office| office.is_standby)).count()
}

/// The learners among `members` that say that they are standbys.
pub async fn among(rt: &Rt, config: &MemberConfig, members: &[StoredMember]) -> usize {
    count(members, &offices(rt, config, members).await)
}

/// The number that an entry needs to add a learner to `members`. `None` if it needs none, or if none would help.
pub async fn for_a_new_learner(rt: &Rt, config: &MemberConfig, members: &[StoredMember]) -> Option<usize> {
    let beyond = members.iter().filter(|member| member.is_learner).count().checked_sub(config.max_learners)?;
    let offices = offices(rt, config, members).await;
    let standbys = Some(count(members, &offices)).filter(|standbys| *standbys > beyond)?;
    let Some((member, _)) = members.iter().zip(&offices).find(|(_, office)| office.is_none()) else {
        return Some(standbys);
    };
    tracing::warn!(
        member_id = %member.id,
        "the standby counts towards --max-learners, because a member does not answer, or runs etcd"
    );
    None
}
