//! Walks through a directory in slices, so that a large one is never whole in memory. The API writes each slice as JSON.

use std::sync::Arc;

use super::clock::ClusterTime;
use super::event::Node;
use super::nodes::Nodes;
use super::path;
use crate::error::StoreError;

/// What a node adds to a slice besides its key and its value.
const NODE_BYTES: usize = 64;

/// One step of a walk, in the order of keys. No node has its `nodes`.
#[derive(Debug)]
pub enum ListingStep {
    /// A file, or a directory whose content is not listed.
    Node(Node),
    /// A directory whose content follows.
    Enter(Node),
    /// The end of the directory that was entered last.
    Leave(Node),
}

/// The rest of a walk. As long as it exists, it holds memory and pages like a view.
pub struct V2Listing {
    nodes: Nodes,
    time: ClusterTime,
    is_recursive: bool,
    now: i64,
    /// The directories that were entered, each with the row of its last child so far.
    open: Vec<(Node, Option<Arc<[u8]>>)>,
}

impl V2Listing {
    /// A walk that has entered `dir`.
    pub(super) fn new(nodes: Nodes, time: ClusterTime, dir: Node, is_recursive: bool, now: i64) -> Self {
        Self { nodes, time, is_recursive, now, open: vec![(dir, None)] }
    }

    /// True once the walk has left its first directory.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes steps until their nodes have about `bytes`. Blocks on the disk.
    pub fn advance(&mut self, mut bytes: usize, mut visit: impl FnMut(ListingStep)) -> Result<(), StoreError> {
        'directories: while let Some((dir, after)) = self.open.last_mut() {
            let mut children = self.nodes.children_after(&dir.key, after.as_deref())?;
            while let Some((key, record)) = children.next()? {
                if bytes == 0 {
                    return Ok(());
                }
                bytes = bytes.saturating_sub(NODE_BYTES + key.len() + record.value.as_ref().map_or(0, String::len));
                let Some(path) = path::path_of(after.insert(key)).filter(|path| !path::is_hidden(path)) else {
                    continue;
                };
                let node = record.to_node(path, self.time, self.now);
                if self.is_recursive && record.is_dir() {
                    visit(ListingStep::Enter(node.clone()));
                    self.open.push((node, None));
                    continue 'directories;
                }
                visit(ListingStep::Node(node));
            }
            visit(ListingStep::Leave(self.open.pop().expect("it is the last one").0));
        }
        Ok(())
    }
}
