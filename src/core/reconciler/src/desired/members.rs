//! Chooses the member that leaves next. Missing members come by themselves, with `--auto-join`.

use std::cmp::Reverse;

use quorate_store::Member;

/// The member to remove so that `members` get nearer to `names`. `running` has the ids of those that respond.
pub fn surplus<'a>(members: &'a [Member], names: &[String], running: &[u64]) -> Result<Option<&'a Member>, String> {
    let (kept, others): (Vec<_>, Vec<_>) = members.iter().partition(|member| names.contains(&member.name));
    let runs = |member: &Member| running.contains(&member.id.0);
    // The name may be a misspelling, or that of a member which has not published it yet.
    if let Some(name) = names.iter().find(|name| kept.iter().all(|member| member.name != **name)) {
        return Err(format!("{name:?} is not a member, so no member is removed"));
    }
    if kept.iter().filter(|member| !member.is_learner && runs(member)).count() <= kept.len() / 2 {
        return Err("too few of the members that stay are running voters".to_owned());
    }
    // The quorum may still need those that run. Of those the highest id stops first, counting on the lower ones to vote.
    Ok(others.into_iter().min_by_key(|member| (runs(member), Reverse(member.id.0))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_members_leave_first_and_only_if_the_rest_has_a_quorum() {
        let members = [1, 2, 3, 4].map(|id| Member {
            id: quorate_types::MemberId(id),
            name: id.to_string(),
            is_learner: id == 4,
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
        });
        let next = |names: &str, running: &[u64]| {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            surplus(&members, &names, running).ok().flatten().map(|member| member.id.0)
        };
        assert_eq!(next("1", &[1, 2, 4]), Some(3));
        assert_eq!(next("1", &[1, 2, 3, 4]), Some(4), "the order in which members stop");
        assert_eq!(next("1 2 3", &[1, 2, 4]), Some(4));
        assert_eq!(next("1 2", &[1, 3, 4]), None);
        assert_eq!(next("4", &[1, 2, 3, 4]), None);
        assert_eq!(next("1 typo", &[1, 2, 3, 4]), None);
    }
}
