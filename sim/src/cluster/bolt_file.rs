//! Makes small files in the format of etcd's database, for `restored` and `tools`.

use std::collections::BTreeMap;

use quorate_bolt::{PAGE_BYTES, Planner, Writer};

/// A bucket with its content.
pub struct Bucket {
    pub name: Vec<u8>,
    pub pairs: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The bytes of a file with these buckets, which are sorted by name.
pub fn content(buckets: &[Bucket]) -> Vec<u8> {
    let mut planner = Planner::new(PAGE_BYTES);
    for Bucket { name, pairs } in buckets {
        planner.bucket(name.len());
        pairs.iter().for_each(|(key, value)| planner.pair(key.len(), value.len()));
    }
    let mut writer = Writer::new(planner.finish());
    for Bucket { name, pairs } in buckets {
        writer.bucket(name).expect("in order");
        pairs.iter().for_each(|(key, value)| writer.pair(key, value).expect("in order"));
    }
    writer.finish().expect("as planned");
    std::iter::from_fn(|| writer.pop_chunk()).flatten().collect()
}
