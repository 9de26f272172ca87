//! Prints a response about a key in the form that `--output` names.

use super::client::keys::{Event, Node};
use super::options::V2OutputForm;
use crate::output::json::quoted;
use crate::screen::print;

/// Prints an event in the form that the user has chosen.
pub fn show(event: &Event, form: &V2OutputForm) {
    match form {
        V2OutputForm::Simple => print(simple(event).as_bytes()),
        V2OutputForm::Extended => print(extended(event).as_bytes()),
        V2OutputForm::Json => print((json(event) + "\n").as_bytes()),
        V2OutputForm::Unknown(name) => eprintln!("Unsupported output format: {name}"),
    }
}

fn is_deletion(event: &Event) -> bool {
    event.action == "delete"
}

fn simple(event: &Event) -> String {
    if is_deletion(event) {
        let before = event.prev_node.as_ref().map_or("", |node| &node.value);
        return format!("PrevNode.Value: {before}\n");
    }
    format!("{}\n", event.node.value)
}

fn extended(event: &Event) -> String {
    let Node { key, created_index, modified_index, ttl, value, .. } = &event.node;
    let mut text = format!("Key: {key}\nCreated-Index: {created_index}\nModified-Index: {modified_index}\n");
    if let Some(before) = &event.prev_node {
        text += &format!("PrevNode.Value: {}\n", before.value);
    }
    text += &format!("TTL: {ttl}\nIndex: {}\n", event.index);
    if !is_deletion(event) {
        text += &format!("\n{value}\n");
    }
    text
}

fn json(event: &Event) -> String {
    let before = event.prev_node.as_ref().map_or("null".into(), node_json);
    format!("{{\"action\":{},\"node\":{},\"prevNode\":{before}}}", quoted(&event.action), node_json(&event.node))
}

fn node_json(node: &Node) -> String {
    let nodes = match &node.nodes {
        Some(nodes) => format!("[{}]", nodes.iter().map(node_json).collect::<Vec<_>>().join(",")),
        None => "null".into(),
    };
    let dir = if node.dir { "\"dir\":true," } else { "" };
    let mut text = format!(
        "{{\"key\":{},{dir}\"value\":{},\"nodes\":{nodes},\"createdIndex\":{},\"modifiedIndex\":{}",
        quoted(&node.key),
        quoted(&node.value),
        node.created_index,
        node.modified_index
    );
    if let Some(expiration) = &node.expiration {
        text += &format!(",\"expiration\":{}", quoted(expiration));
    }
    if node.ttl != 0 {
        text += &format!(",\"ttl\":{}", node.ttl);
    }
    text + "}"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(value: &str) -> Node {
        Node { key: "/a".into(), value: value.into(), created_index: 4, modified_index: 5, ..Node::default() }
    }

    #[test]
    fn deletions_show_the_value_before() {
        let event = Event { action: "delete".into(), node: node(""), prev_node: Some(node("old")), index: 6 };
        assert_eq!(simple(&event), "PrevNode.Value: old\n");
        let lines = "Key: /a\nCreated-Index: 4\nModified-Index: 5\nPrevNode.Value: old\nTTL: 0\nIndex: 6\n";
        assert_eq!(extended(&event), lines);
    }

    #[test]
    fn json_has_the_fields_of_gos_client() {
        let expiring = Node { expiration: Some("2026-01-01T00:00:00Z".into()), ttl: 9, ..node("<x>") };
        let dir = Node { dir: true, nodes: Some(vec![expiring]), ..Node::default() };
        let event = Event { action: "get".into(), node: dir, prev_node: None, index: 6 };
        let inside = r#"{"key":"/a","value":"\u003cx\u003e","nodes":null,"createdIndex":4,"modifiedIndex":5,"expiration":"2026-01-01T00:00:00Z","ttl":9}"#;
        let node =
            format!(r#"{{"key":"","dir":true,"value":"","nodes":[{inside}],"createdIndex":0,"modifiedIndex":0}}"#);
        assert_eq!(json(&event), format!(r#"{{"action":"get","node":{node},"prevNode":null}}"#));
    }
}
