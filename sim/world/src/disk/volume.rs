//! What happens to a volume behind the back of its processes: bits flip, files vanish, an old image comes back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use super::{Inode, InodeId, SimDisk};

/// The number of places at which a byte that is not zero is searched.
const TRIES: usize = 10_000;

/// The files of a disk at one moment.
#[derive(Clone)]
pub struct VolumeImage {
    nodes: BTreeMap<InodeId, Inode>,
    of_log: BTreeSet<InodeId>,
    next_node: InodeId,
}

impl SimDisk {
    /// Takes an image. No process may use the disk.
    pub fn image(&self) -> VolumeImage {
        let state = self.state();
        assert_eq!(state.process, 0, "a process still uses the disk");
        VolumeImage { nodes: state.nodes.clone(), of_log: state.of_log.clone(), next_node: state.next_node }
    }

    /// Replaces all files by those of `image`. No process may use the disk.
    pub fn put_back(&self, image: VolumeImage) {
        let mut state = self.state();
        assert_eq!(state.process, 0, "a process still uses the disk");
        (state.nodes, state.of_log) = (image.nodes, image.of_log);
        // The image may be of another disk.
        state.next_node = state.next_node.max(image.next_node);
    }

    /// The names in a directory. Unlike a call of a process, this never fails by chance.
    pub fn names_in(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut state = self.state();
        let node = state.resolve(dir)?;
        Ok(state.directory(node)?.names().keys().cloned().collect())
    }

    /// True if a bit was flipped in the file that has this name now.
    pub fn has_rotted(&self, path: &Path) -> bool {
        let mut state = self.state();
        state.resolve(path).and_then(|node| state.file(node)).is_ok_and(|file| file.has_rotted)
    }

    /// The content of a file, as a process would read it; empty if there is none.
    pub fn content_of(&self, path: &Path) -> Vec<u8> {
        let mut state = self.state();
        let Ok(file) = state.resolve(path).and_then(|node| state.file(node)) else { return Vec::new() };
        let mut content = vec![0; file.cache().len_bytes() as usize];
        file.cache().read(&mut content, 0);
        content
    }

    /// Flips a bit of a byte that is not zero. Returns its offset.
    pub fn rot_anywhere(&self, path: &Path) -> Option<u64> {
        let mut state = self.state();
        let (node, mut rng) = (state.resolve(path).ok()?, state.rng.fork("rot"));
        let file = state.file(node).ok()?;
        let len_bytes = Some(file.cache().len_bytes()).filter(|len_bytes| *len_bytes > 0)?;
        let offset = (0..TRIES).map(|_| rng.below(len_bytes)).find(|offset| {
            let mut byte = [0];
            file.cache().read(&mut byte, *offset);
            byte != [0]
        })?;
        file.rot(offset, rng.below(8) as u8);
        Some(offset)
    }
}
