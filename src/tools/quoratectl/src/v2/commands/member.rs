//! The command `member` for the v2 API: lists, adds, removes and updates members.

use quorate_types::Url;

use super::{no_arguments, with_admin, with_client};
use crate::failure::Failure;
use crate::output::json::quoted;
use crate::screen::{print, say};
use crate::text::shell_quoted;
use crate::v2::cli::{Call, Command, command, group};
use crate::v2::client::error::V2CallError;
use crate::v2::client::json::read;
use crate::v2::client::members::{MEMBERS, Member, expect};
use crate::v2::client::request::Request;
use crate::v2::failure::plain;

/// `member`
pub static MEMBER: Command =
    group("member", "member add, remove and list subcommands", &[&LIST, &ADD, &REMOVE, &UPDATE]);

static LIST: Command = command("list", " ", "enumerate existing cluster members", list);

static ADD: Command = command("add", "<name> <peerURL>", "add a new member to the etcd cluster", add);

static REMOVE: Command = command("remove", "<memberID>", "remove an existing member from the etcd cluster", remove);

static UPDATE: Command =
    command("update", "<memberID> <peerURLs>", "update an existing member in the etcd cluster", update);

fn list(call: &Call) -> Result<(), Failure> {
    no_arguments(call)?;
    with_client(call, async |mut client| {
        let members = client.members().await.map_err(|error| plain(&error))?;
        let leader = client.leader().await.map_err(|error| plain(&format!("Failed to get leader:  {error}")))?;
        print(members.iter().map(|member| line(member, &leader)).collect::<String>().as_bytes());
        Ok(())
    })
}

fn line(member: &Member, leader: &Member) -> String {
    let Member { id, name, peer_urls, client_urls } = member;
    let peers = peer_urls.join(",");
    if name.is_empty() {
        return format!("{id}[unstarted]: peerURLs={peers}\n");
    }
    let clients = client_urls.join(",");
    format!("{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={}\n", *id == leader.id)
}

/// Sets the request's body to a member with these peer URLs.
fn with_urls(request: Request, urls: &[String]) -> Result<Request, V2CallError> {
    let urls = Url::parse_all(urls).map_err(V2CallError::Response)?;
    let urls: Vec<String> = urls.iter().map(|url| quoted(url.as_str())).collect();
    Ok(request.with_json(vec![("peerURLs", format!("[{}]", urls.join(",")))]))
}

fn add(call: &Call) -> Result<(), Failure> {
    if call.arguments.len() != 2 {
        return Err(plain("Provide a name and a single member peerURL"));
    }
    let (name, url) = (call.text(0), call.text(1));
    with_admin(call, async |mut client| {
        let response = client.send(&with_urls(Request::new("POST", MEMBERS), &[url])?).await?;
        let response = expect(response, &[201, 409])?;
        if response.status == 409 {
            return Err(refusal(&response.body));
        }
        let new: Member = read(&response.body)?;
        // Scripts source the whole output, this line too.
        let is_plain = name.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter));
        let shown = if is_plain { name.clone() } else { shell_quoted(&name) };
        say!("Added member named {shown} with ID {} to cluster", new.id);
        let members = client.members().await?;
        print(settings(&name, &new.id, &members).as_bytes());
        Ok(())
    })
}

/// The variables with which the new member must be started.
fn settings(name: &str, id: &str, members: &[Member]) -> String {
    let peers = members.iter().flat_map(|member| {
        let name = if member.id == id { name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let cluster = peers.collect::<Vec<_>>().join(",");
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        shell_quoted(name),
        shell_quoted(&cluster)
    )
}

fn refusal(body: &[u8]) -> V2CallError {
    #[derive(serde::Deserialize)]
    struct MemberErrorBody {
        message: String,
    }
    read::<MemberErrorBody>(body).map_or_else(|error| error, |refusal| V2CallError::Response(refusal.message))
}

fn remove(call: &Call) -> Result<(), Failure> {
    if call.arguments.len() != 1 {
        return Err(plain("Provide a single member ID"));
    }
    let id = call.text(0);
    with_client(call, async |mut client| {
        let members = client
            .members()
            .await
            .map_err(|error| plain(&format!("Error while verifying ID against known members: {error}")))?;
        for member in members.iter().filter(|member| member.name == id) {
            eprintln!(
                "Found a member named {}; if this is correct, please use its ID, eg:\n\t{} member remove {}",
                member.name, call.program, member.id
            );
            eprintln!(
                "For more details, read the documentation at https://github.com/etcd-io/etcd/blob/master/Documentation/runtime-configuration.md#remove-a-member\n"
            );
        }
        if members.iter().all(|member| member.id != id) {
            return Err(plain(&format!("Couldn't find a member in the cluster with an ID of {id}.")));
        }
        let removed = client.send(&Request::new("DELETE", format!("{MEMBERS}/{id}"))).await;
        removed
            .and_then(|response| expect(response, &[204, 410]))
            .map_err(|error| plain(&format!("Received an error trying to remove member {id}: {error}")))?;
        say!("Removed member {id} from cluster");
        Ok(())
    })
}

fn update(call: &Call) -> Result<(), Failure> {
    if call.arguments.len() != 2 {
        let example = "0xabcd http://example.com,http://example1.com";
        return Err(plain(&format!("Provide an ID and a list of comma separated peerURL ({example})")));
    }
    let (id, urls) = (call.text(0), call.text(1).split(',').map(str::to_owned).collect::<Vec<_>>());
    with_admin(call, async |mut client| {
        let response = client.send(&with_urls(Request::new("PUT", format!("{MEMBERS}/{id}")), &urls)?).await?;
        let response = expect(response, &[204, 404, 409])?;
        if response.status != 204 {
            return Err(refusal(&response.body));
        }
        say!("Updated member with ID {id} in cluster");
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, name: &str) -> Member {
        let urls = |port| vec![format!("http://a:{port}"), format!("http://b:{port}")];
        let client_urls = if name.is_empty() { Vec::new() } else { urls(2379) };
        Member { id: id.into(), name: name.into(), peer_urls: urls(2380), client_urls }
    }

    #[test]
    fn members_that_never_ran_have_no_name() {
        let (one, two) = (member("1a", "m1"), member("2b", ""));
        let urls = "http://a:2380,http://b:2380";
        let clients = "http://a:2379,http://b:2379";
        assert_eq!(line(&one, &one), format!("1a: name=m1 peerURLs={urls} clientURLs={clients} isLeader=true\n"));
        assert_eq!(line(&two, &one), format!("2b[unstarted]: peerURLs={urls}\n"));
    }

    #[test]
    fn the_settings_of_a_new_member_name_all_members() {
        let text = settings("m2", "2b", &[member("1a", "m1"), member("2b", "")]);
        let cluster = "m1=http://a:2380,m1=http://b:2380,m2=http://a:2380,m2=http://b:2380";
        let expected = format!(
            "\nETCD_NAME=\"m2\"\nETCD_INITIAL_CLUSTER=\"{cluster}\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        );
        assert_eq!(text, expected);
    }
}
