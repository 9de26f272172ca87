//! The command `check`: puts load on a cluster, and reports whether the cluster copes. A check deletes its keys
//! afterwards, so it refuses a prefix that has keys already.

mod datascale;
mod load;
mod perf;

use quorate_proto::etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, RangeRequest};
use quorate_types::Quoted;

use crate::cli::{Command, group};
use crate::client::GrpcClient;
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::text::prefix_end;

/// `check`
pub static CHECK: Command =
    group!("check", "commands for checking properties of the etcd cluster", &[&datascale::DATASCALE, &perf::PERF]);

/// The position of the workload `name` in the `WORKLOADS` tables of `perf` and `datascale`.
fn workload(name: &str) -> Result<usize, Failure> {
    match name {
        "s" | "small" => Ok(0),
        "m" | "medium" => Ok(1),
        "l" | "large" => Ok(2),
        "xl" | "xLarge" => Ok(3),
        _ => Err(Failure::Text(Exit::BadFeature, format!("unknown load option {name}"))),
    }
}

/// Refuses to start if there are keys with the prefix, because they will be deleted.
async fn require_empty(client: &GrpcClient, prefix: &str, program: &str) -> Result<(), Failure> {
    let range_end = prefix_end(prefix.as_bytes()).into();
    let request = RangeRequest { key: prefix.to_owned().into(), range_end, limit: 1, ..RangeRequest::default() };
    let found = client.read(async |link| link.kv().range(request.clone()).await).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    let text = format!("prefix {} has keys. Delete with '{program} del --prefix {prefix}' first", Quoted(prefix));
    Err(Failure::Text(Exit::InvalidInput, text))
}

/// Deletes the keys of a check, and returns the revision after that.
async fn delete_keys(client: &GrpcClient, prefix: &str) -> Result<i64, Failure> {
    let range_end = prefix_end(prefix.as_bytes()).into();
    let request = DeleteRangeRequest { key: prefix.to_owned().into(), range_end, prev_kv: false };
    let deleted = client.write(async |link| link.kv().delete_range(request.clone()).await).await?;
    Ok(deleted.header.unwrap_or_default().revision)
}

async fn compact(client: &GrpcClient, revision: i64) -> Result<(), Failure> {
    say!("Compacting with revision {revision}");
    let request = CompactionRequest { revision, physical: true };
    client.write(async |link| link.kv().compact(request).await).await?;
    say!("Compacted with revision {revision}");
    Ok(())
}

/// Defragments all given endpoints.
async fn defragment(client: &GrpcClient, options: &GlobalOptions) -> Result<(), Failure> {
    for endpoint in &options.endpoints {
        let shown = Quoted(endpoint);
        say!("Defragmenting {shown}");
        let one =
            GrpcClient::start(client.rt(), options, std::slice::from_ref(endpoint)).await?.within(Some(load::CLEAN_UP));
        one.write(async |link| link.maintenance().defragment(DefragmentRequest {}).await).await?;
        say!("Defragmented {shown}");
    }
    Ok(())
}
