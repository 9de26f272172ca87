//! `defrag`: copies the database of a stopped member into a smaller file, with the code that a running member uses.
//! `execute` in `lib.rs` runs the command.

use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::clock::MonoTime;
use quorate_store::{Store, StoreOptions};
use quorate_types::HumanBytes;

use crate::directory::stopped::{ClaimedMember, Patience};
use crate::failure::{Failure, Outcome};

/// All jobs of the database are due at this time.
const ALL_DUE: MonoTime = MonoTime::from_nanos(u64::MAX);

/// Defragments the database of `data_dir`.
pub async fn run(rt: &Rt, data_dir: &Path, patience: Patience) -> Outcome {
    defragment(rt, data_dir, patience).await.map_err(|failure| Failure {
        what: format!("Failed to defragment etcd data[{}] ({})", data_dir.display(), failure.what),
        ..failure
    })
}

async fn defragment(rt: &Rt, data_dir: &Path, patience: Patience) -> Outcome {
    let claimed = ClaimedMember::take(rt, data_dir, None, patience).await?;
    let path = claimed.config.database_path();
    let len_bytes = || rt.metadata(&path).map(|found| found.len_bytes).map_err(Failure::io("stat", &path));
    let before_bytes = len_bytes()?;
    let free_bytes = rt.free_space_bytes(&claimed.config.snap_dir()).map_err(Failure::io("statfs", &path))?;
    if free_bytes < before_bytes {
        return Err(Failure::new(format!(
            "the copy may need {}, and {} are free",
            HumanBytes(before_bytes),
            HumanBytes(free_bytes)
        ))
        .advise("Make room on the volume first. The database is as it was"));
    }
    let mut store = Store::open(rt, &path, StoreOptions { salvages: true, ..StoreOptions::default() })?;
    store.defragment();
    run_jobs(rt, &mut store)?;
    store.defragmented().unwrap_or_else(|| unreachable!("all jobs have ended"))?;
    drop(store);
    tracing::info!(before = %HumanBytes(before_bytes), after = %HumanBytes(len_bytes()?), "defragmented the database");
    Ok(())
}

fn run_jobs(rt: &Rt, store: &mut Store) -> Outcome {
    while let Some(job) = store.take_job(ALL_DUE) {
        let outcome = job.run(&**rt);
        store.finish_job(outcome, ALL_DUE)?;
    }
    Ok(())
}
