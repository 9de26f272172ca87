//! The command `member`: lists, adds, removes, updates and promotes members.

pub(super) mod member_keep;
pub(super) mod move_leader;

use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest,
};
use quorate_types::Url;

use super::execute;
use super::keys::get;
use super::member::member_keep::KEEP;
use crate::cli::{Command, Invocation, command, group};
use crate::client::with_client;
use crate::failure::Failure;
use crate::options::{GlobalOptions, is_v3_chosen};
use crate::output::{MemberChangeOutput, OutputForm};
use crate::screen::print;
use crate::text::{parse_id, shell_quoted};

static CONSISTENCY: Flag<String> =
    Flag::text("consistency", "l", "Linearizable(l) or Serializable(s)").choices(&["l", "s"]);
static LEARNER: Flag<bool> = Flag::switch("learner", "indicates if the new member is raft learner");
static NEW_URLS: Flag<String> = Flag::text("peer-urls", "", "comma separated peer URLs for the new member.");
static CHANGED_URLS: Flag<String> = Flag::text("peer-urls", "", "comma separated peer URLs for the updated member.");

/// `member`
pub static MEMBER: Command =
    group!("member", "Membership related commands", &[&ADD, &KEEP, &LIST, &PROMOTE, &REMOVE, &UPDATE]);

static ADD: Command = Command {
    flags: &[&LEARNER.definition, &NEW_URLS.definition],
    ..command("add", "<memberName> [options] [flags]", "Adds a member into the cluster", add)
};

static LIST: Command = Command {
    long: "When --write-out is set to simple, this command prints out comma-separated member lists for each endpoint.
The items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is Learner.
",
    flags: &[&CONSISTENCY.definition],
    ..command("list", "[flags]", "Lists all members in the cluster", list)
};

static PROMOTE: Command = Command {
    long: "Promotes a non-voting learner member to a voting one in the cluster.\n",
    ..command("promote", "<memberID> [flags]", "Promotes a non-voting member in the cluster", promote)
};

static REMOVE: Command = command("remove", "<memberID> [flags]", "Removes a member from the cluster", remove);

static UPDATE: Command = Command {
    flags: &[&CHANGED_URLS.definition],
    ..command("update", "<memberID> [options] [flags]", "Updates a member in the cluster", update)
};

fn add(invocation: &Invocation) -> Result<(), Failure> {
    let (arguments, urls) = with_urls(invocation, &NEW_URLS);
    let [name] = &arguments[..] else {
        if arguments.is_empty() {
            return Err(Failure::arguments("member name not provided"));
        }
        let urls = arguments.iter().filter(|text| text.to_lowercase().starts_with("http"));
        let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
        return Err(Failure::arguments(format!("too many arguments{hints}")));
    };
    let request = MemberAddRequest { peer_ur_ls: split_urls(&urls)?, is_learner: invocation.flag(&LEARNER) };
    let options = GlobalOptions::read(invocation)?;
    let response = with_client(&options, async |client| {
        Ok(client.write(async |link| link.cluster().member_add(request.clone()).await).await?)
    })?;
    options.printer.print(&response)?;
    if options.printer.form == OutputForm::Simple {
        let new = response.member.unwrap_or_default().id;
        let peers = response.members.iter().flat_map(|member| {
            let name = if member.id == new { name } else { &member.name };
            member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
        });
        let cluster = peers.collect::<Vec<_>>().join(",");
        let settings = format!(
            "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
             ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
            shell_quoted(name),
            shell_quoted(&cluster),
            shell_quoted(&urls)
        );
        print(settings.as_bytes());
    }
    Ok(())
}

/// The arguments, and the peer URLs. Guides for the v2 API write the URLs as the second argument, not as `flag`.
fn with_urls(invocation: &Invocation, flag: &Flag<String>) -> (Vec<String>, String) {
    let arguments: Vec<String> = (0..invocation.arguments.len()).map(|at| invocation.text(at)).collect();
    match &arguments[..] {
        [first, urls] if urls.contains("://") && !invocation.flags.has(&flag.definition) && !is_v3_chosen() => {
            (vec![first.clone()], urls.clone())
        }
        _ => (arguments, invocation.flag(flag)),
    }
}

fn split_urls(urls: &str) -> Result<Vec<String>, Failure> {
    if urls.is_empty() {
        return Err(Failure::arguments("member peer urls not provided"));
    }
    let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
    Url::parse_all(&urls).map_err(Failure::error)?;
    Ok(urls)
}

/// The only argument, a member's id in hex.
fn only_id(invocation: &Invocation) -> Result<u64, Failure> {
    id_in(&(0..invocation.arguments.len()).map(|at| invocation.text(at)).collect::<Vec<_>>())
}

fn id_in(arguments: &[String]) -> Result<u64, Failure> {
    let [id] = arguments else { return Err(Failure::arguments("member ID is not provided")) };
    parse_id(id).map_err(|reason| Failure::arguments(format!("bad member ID arg ({reason}), expecting ID in Hex")))
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    let linearizable = !get::is_serializable(&invocation.flag(&CONSISTENCY))?;
    execute(invocation, async |client| {
        let request = MemberListRequest { linearizable };
        Ok(client.read(async |link| link.cluster().member_list(request).await).await?)
    })
}

fn promote(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation)?;
    execute(invocation, async |client| {
        let request = MemberPromoteRequest { id };
        let response = client.write(async |link| link.cluster().member_promote(request).await).await?;
        let response = MemberListResponse { header: response.header, members: response.members };
        Ok(MemberChangeOutput { id, change: "promoted in", response })
    })
}

fn remove(invocation: &Invocation) -> Result<(), Failure> {
    let id = only_id(invocation)?;
    execute(invocation, async |client| {
        let request = MemberRemoveRequest { id };
        let response = client.write(async |link| link.cluster().member_remove(request).await).await?;
        let response = MemberListResponse { header: response.header, members: response.members };
        Ok(MemberChangeOutput { id, change: "removed from", response })
    })
}

fn update(invocation: &Invocation) -> Result<(), Failure> {
    let (arguments, urls) = with_urls(invocation, &CHANGED_URLS);
    let id = id_in(&arguments)?;
    let request = MemberUpdateRequest { id, peer_ur_ls: split_urls(&urls)? };
    execute(invocation, async |client| {
        let response = client.write(async |link| link.cluster().member_update(request.clone()).await).await?;
        let response = MemberListResponse { header: response.header, members: response.members };
        Ok(MemberChangeOutput { id, change: "updated in", response })
    })
}
