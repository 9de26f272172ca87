//! Gives the database of an etcd the faults that older releases leave in it. Their members are those of the v2 store, so
//! they never notice that the bucket `members` is wrong.

use std::path::Path;

use quorate_bolt::Reader;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use serde_json::{Value, json};

use super::{Outcome, Vintage};
use crate::cluster::bolt_file::{self, Bucket};

/// The id of a member of the cluster from which a 3.4 was restored.
const FORMER_MEMBER: u64 = 0x8e9e_05c5_2164_694d;

pub(super) fn age(rt: &Rt, database: &Path, vintage: Vintage) -> Outcome {
    if vintage == Vintage::Present {
        return Ok(());
    }
    let reader = Reader::open(rt.open(database, OpenMode::ReadOnly)?, database)?;
    let mut buckets = Vec::new();
    for (name, bucket) in reader.buckets() {
        let pairs = bucket.entries().map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec())));
        let mut bucket = Bucket { name: name.to_vec(), pairs: pairs.collect::<Result<_, _>>()? };
        match (name, vintage) {
            (b"members", Vintage::Etcd35) => {
                for value in bucket.pairs.values_mut().skip(1) {
                    let mut member: Value = serde_json::from_slice(value)?;
                    member["isLearner"] = true.into();
                    *value = member.to_string().into_bytes();
                }
            }
            (b"members", _) => {
                let member = json!({ "id": FORMER_MEMBER, "peerURLs": ["http://localhost:2380"], "name": "default" });
                bucket.pairs.insert(format!("{FORMER_MEMBER:x}").into_bytes(), member.to_string().into_bytes());
            }
            (b"meta", _) => drop(bucket.pairs.remove(&b"confState"[..])),
            _ => {}
        }
        buckets.push(bucket);
    }
    super::write(rt, database, &bolt_file::content(&buckets))
}
