//! The commands `get` and `ls`: print a value, and the keys of a directory.

use super::{checked, key, with_client};
use crate::failure::Failure;
use crate::screen::print;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command};
use crate::v2::client::keys::{Event, Node, request};
use crate::v2::client::request::Request;
use crate::v2::failure::plain;
use crate::v2::options::V2OutputForm;
use crate::v2::output::show;

static SORT: Flag = Flag::switch(&["sort"], "returns result in sorted order");
static QUORUM: Flag = Flag::switch(&["quorum", "q"], "require quorum for get request");
static RECURSIVE: Flag = Flag::switch(&["recursive", "r"], "returns all key names recursively for the given path");
static SLASHES: Flag = Flag::switch(&["p"], "append slash (/) to directories");

/// `get`
pub static GET: Command =
    Command { flags: &[&SORT, &QUORUM], ..command("get", "<key>", "retrieve the value of a key", get) };

/// `ls`
pub static LS: Command =
    Command { flags: &[&SORT, &RECURSIVE, &SLASHES, &QUORUM], ..command("ls", "[key]", "retrieve a directory", ls) };

fn with_flags(request: Request, call: &Call) -> Request {
    let recursive = call.flags.switch(&RECURSIVE);
    let request = request.with("quorum", call.flags.switch(&QUORUM)).with("recursive", recursive);
    request.with("sorted", call.flags.switch(&SORT))
}

fn get(call: &Call) -> Result<(), Failure> {
    with_client(call, async |mut client| {
        let request = with_flags(request("GET", &key(call)?), call);
        let event = checked(client.event(&request).await)?;
        if event.node.dir {
            return Err(plain(&format!("{}: is a directory", event.node.key)));
        }
        show(&event, &V2OutputForm::of(call));
        Ok(())
    })
}

fn ls(call: &Call) -> Result<(), Failure> {
    with_client(call, async |mut client| {
        let key = call.arguments.first().cloned().unwrap_or_else(|| "/".into());
        let event = checked(client.event(&with_flags(request("GET", &key), call)).await)?;
        match V2OutputForm::of(call) {
            V2OutputForm::Simple => print(names(&event, call.flags.switch(&SLASHES)).as_bytes()),
            form => show(&event, &form),
        }
        Ok(())
    })
}

/// The names in a directory, or the name of a key.
fn names(event: &Event, with_slashes: bool) -> String {
    fn add(node: &Node, with_slashes: bool, text: &mut String) {
        let slash = if node.dir && with_slashes { "/" } else { "" };
        *text += &format!("{}{slash}\n", node.key);
        node.nodes.iter().flatten().for_each(|node| add(node, with_slashes, text));
    }
    let mut text = String::new();
    if !event.node.dir {
        text += &format!("{}\n", event.node.key);
    }
    event.node.nodes.iter().flatten().for_each(|node| add(node, with_slashes, &mut text));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_listed_with_all_that_is_in_them() {
        let node = |key: &str, nodes: Option<Vec<Node>>| Node {
            key: key.into(),
            dir: nodes.is_some(),
            nodes,
            ..Node::default()
        };
        let inside = node("/d", Some(vec![node("/d/a", None), node("/d/e", Some(Vec::new()))]));
        let event = Event { node: node("", Some(vec![inside, node("/x", None)])), ..Event::default() };
        assert_eq!(names(&event, true), "/d/\n/d/a\n/d/e/\n/x\n");
        assert_eq!(names(&event, false), "/d\n/d/a\n/d/e\n/x\n");
        assert_eq!(names(&Event { node: node("/x", None), ..Event::default() }, true), "/x\n");
    }
}
