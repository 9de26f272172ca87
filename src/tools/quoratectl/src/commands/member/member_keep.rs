//! The command `member keep`: removes all members but the named ones. It may be repeated, so a platform can run it
//! before each change of a cluster's size.

use std::time::Duration;

use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, MemberRemoveRequest};
use quorate_runtime::Rt;
use quorate_types::GoDuration;

use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcClient, with_runtime};
use crate::commands::endpoint::status_of;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::text::quoted;

/// The pause after an attempt that has failed.
const PAUSE: Duration = Duration::from_secs(1);

static WAIT: Flag<GoDuration> = Flag::duration("wait", "1m0s", "how long to retry after a failure");

/// `member keep`
pub static KEEP: Command = Command {
    long: "Removes all members except the named ones, one at a time. Separate the names with spaces or commas. At least one named
member must be a voter. Nothing is removed until every name belongs to a healthy member.
",
    flags: &[&WAIT.definition],
    ..command("keep", "<memberName>... [flags]", "Removes all members except the named ones", keep)
};

/// Why an attempt has failed.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    /// Another attempt would fail too.
    Lasting(Failure),
    /// Another attempt may succeed.
    Passing(Failure),
}

impl<T: Into<Failure>> From<T> for Obstacle {
    fn from(error: T) -> Self {
        Obstacle::Passing(error.into())
    }
}

fn keep(invocation: &Invocation) -> Result<(), Failure> {
    let lists: Vec<String> = (0..invocation.arguments.len()).map(|at| invocation.text(at)).collect();
    let names: Vec<String> = lists.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
    if names.is_empty() || names.iter().any(String::is_empty) {
        return Err(Failure::arguments("member keep command requires the names of the members that stay"));
    }
    let mut options = GlobalOptions::read(invocation)?;
    let wait = invocation.flag(&WAIT).positive().unwrap_or_default();
    with_runtime(async |rt| {
        let began = rt.mono_now();
        loop {
            match remove_others(&rt, &mut options, &names).await {
                Ok(()) => return Ok(()),
                Err(Obstacle::Passing(failure)) if rt.mono_now().since(began) < wait => {
                    eprintln!("{}; trying again", failure.text());
                    rt.sleep(PAUSE).await;
                }
                Err(Obstacle::Passing(failure) | Obstacle::Lasting(failure)) => return Err(failure),
            }
        }
    })
}

/// Removes members until a linearizable list shows no others. Each removal is decided from a new list.
async fn remove_others(rt: &Rt, options: &mut GlobalOptions, names: &[String]) -> Result<(), Obstacle> {
    loop {
        let client = GrpcClient::start(rt, options, &options.endpoints).await?;
        let members = members_of(&client).await?;
        let (kept, others) = divide(&members, names)?;
        let Some(mut leaving) = others.first().copied() else {
            say!(
                "The cluster has only these members: {}",
                kept.iter().map(|it| shown(it)).collect::<Vec<_>>().join(", ")
            );
            return Ok(());
        };
        for member in &kept {
            let unhealthy = |text| format!("the member {} is to stay, but is not healthy: {text}", shown(member));
            check_health(rt, options, member).await.map_err(|failure| failure.map_text(unhealthy))?;
        }
        // Dead members go first: beside them, the removal of a healthy one could cost the quorum.
        for member in &others {
            if check_health(rt, options, member).await.is_err() {
                leaving = member;
                break;
            }
        }
        // The user's endpoints may be members that leave.
        options.endpoints = kept.iter().flat_map(|member| member.client_ur_ls.clone()).collect();
        let client = GrpcClient::start(rt, options, &options.endpoints).await?;
        let request = MemberRemoveRequest { id: leaving.id };
        let removed = client.write(async |link| link.cluster().member_remove(request).await).await;
        removed.map_err(|error| Failure::error(format!("cannot remove {}: {}", shown(leaving), error.text())))?;
        say!("Member {} removed", shown(leaving));
    }
}

async fn members_of(client: &GrpcClient) -> Result<Vec<Member>, Failure> {
    let request = MemberListRequest { linearizable: true };
    Ok(client.read(async |link| link.cluster().member_list(request).await).await?.members)
}

/// Returns the members that stay, and the others.
fn divide<'a>(members: &'a [Member], names: &[String]) -> Result<(Vec<&'a Member>, Vec<&'a Member>), Obstacle> {
    let (kept, others): (Vec<&Member>, Vec<&Member>) = members.iter().partition(|member| names.contains(&member.name));
    let all = members.iter().map(shown).collect::<Vec<_>>().join(", ");
    if kept.iter().all(|member| member.is_learner) {
        return Err(Obstacle::Lasting(Failure::error(format!("none of the names is a voter; the members are {all}"))));
    }
    // A member has no name until it has started.
    let absent = names.iter().find(|name| kept.iter().all(|member| member.name != **name));
    if let (Some(name), Some(unstarted)) = (absent, others.iter().find(|member| member.name.is_empty())) {
        return Err(Obstacle::Passing(Failure::error(format!(
            "the member {:x} has not started, and may be {}: start it, or use `member remove`",
            unstarted.id,
            quoted(name.as_bytes())
        ))));
    }
    // The name may be a misspelling of a member that would leave. Or its member is joining, so waiting can help.
    if let Some(name) = absent.filter(|_| !others.is_empty()) {
        return Err(Obstacle::Passing(Failure::error(format!(
            "{} is to stay, but is not a member, so no member is removed; the members are {all}",
            quoted(name.as_bytes())
        ))));
    }
    Ok((kept, others))
}

/// A member is healthy if it responds at its client URLs, has a leader and no alarm, and, as a voter, reaches a quorum.
async fn check_health(rt: &Rt, options: &GlobalOptions, member: &Member) -> Result<(), Failure> {
    if member.client_ur_ls.is_empty() {
        return Err(Failure::error("it has no client URL"));
    }
    let client = GrpcClient::start(rt, options, &member.client_ur_ls).await?;
    let status = status_of(&client).await?;
    if status.header.is_none_or(|header| header.member_id != member.id) {
        return Err(Failure::error("another member responds at its client URL"));
    }
    if !status.errors.is_empty() {
        return Err(Failure::error(status.errors.join(", ")));
    }
    if !member.is_learner {
        members_of(&client).await?;
    }
    Ok(())
}

fn shown(member: &Member) -> String {
    format!("{} ({:x})", quoted(member.name.as_bytes()), member.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids of the members that leave. Members are numbered from 1; the one named `learner` is a learner.
    fn leaving(members: &[&str], names: &[&str]) -> Result<Vec<u64>, Obstacle> {
        let member = |(id, name): (u64, &&str)| Member {
            id,
            name: (*name).into(),
            is_learner: *name == "learner",
            ..Member::default()
        };
        let members: Vec<Member> = (1..).zip(members).map(member).collect();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        Ok(divide(&members, &names)?.1.iter().map(|member| member.id).collect())
    }

    #[test]
    fn members_without_a_listed_name_leave() {
        assert_eq!(leaving(&["a", "b", "c", "learner"], &["a", "c"]), Ok(vec![2, 4]));
        assert_eq!(leaving(&["a"], &["a", "future"]), Ok(vec![]));
    }

    #[test]
    fn a_voter_must_stay() {
        for names in [["typo"], ["learner"]] {
            assert!(matches!(leaving(&["a", "learner"], &names), Err(Obstacle::Lasting(_))));
        }
    }

    #[test]
    fn an_unstarted_member_leaves_only_if_it_cannot_be_a_named_one() {
        assert_eq!(leaving(&["a", "b", ""], &["a", "b"]), Ok(vec![3]));
        assert!(matches!(leaving(&["a", "b", ""], &["a", "b", "c"]), Err(Obstacle::Passing(_))));
    }

    #[test]
    fn no_member_leaves_while_a_name_is_unknown() {
        assert!(matches!(leaving(&["a", "b", "c"], &["a", "b c"]), Err(Obstacle::Passing(_))));
    }
}
