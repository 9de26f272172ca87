//! Makes the data directory of a real member from a backup. `quorateutl` does that for an etcd too, whose own tools may be
//! missing.

use quorate_member::MemberConfig;
use quorate_runtime_tokio::TokioRuntime;
use quorate_sim::cluster::settings::Setting;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::{clock, lock};
use tokio::task::spawn_blocking;

use super::Members;

impl Members {
    /// Restores the backup that the timeline has given the machine, if there is one. `flags` are those of its start.
    /// False if there is none.
    pub(super) async fn restore_if_asked(&self, number: MachineId, flags: &[Setting]) -> Result<bool, String> {
        let machine = self.machine(number);
        let Some(backup) = lock(&machine.state).backup.take() else { return Ok(false) };
        let config = self.cluster().settings(self.cluster().machine(number), flags);
        let config = MemberConfig { data_dir: machine.data_dir.clone(), ..config };
        let is_quorate = self.programs.of(number).is_quorate;
        let restore = move || {
            let (file, data_dir) = (config.data_dir.with_extension("db"), config.data_dir.to_string_lossy());
            let (content, words) = backup.restore_command(&file, &config);
            let written =
                std::fs::create_dir_all(file.with_file_name("")).and_then(|()| std::fs::write(&file, content));
            written.map_err(|error| format!("cannot write {}: {error}", file.display()))?;
            TokioRuntime::run(1, async |rt| {
                let tool = async |words: &[&str]| Box::pin(quorate_utl::output_on(&rt, words)).await;
                tool(&Vec::from_iter(words.iter().map(String::as_str))).await?;
                let database = config.database_path();
                let status = ["snapshot", "status", &database.to_string_lossy(), "--write-out=json"];
                let status = Box::pin(quorate_utl::stdout_on(&rt, &status)).await?;
                if !is_quorate {
                    tool(&["convert", "--to=etcd", "--data-dir", &data_dir]).await?;
                }
                let revision =
                    serde_json::from_str(&status).ok().and_then(|it: serde_json::Value| it["revision"].as_i64());
                revision.ok_or_else(|| format!("the restored database has the status {status}"))
            })
        };
        let revision = spawn_blocking(restore).await.expect("it does not panic")?;
        lock(&machine.state).kept_when_forced = Some(DeclaredLoss::unraised(clock::now(), revision));
        self.tell(number, "is restored from the backup");
        Ok(true)
    }
}
