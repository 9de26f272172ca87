//! The command `backup`: copies the data directory of a member, so that a new cluster can start from it.

use std::path::PathBuf;

use jiff::Zoned;
use quorate_command_line::files::BackupRequest;

use crate::client::with_runtime;
use crate::failure::Failure;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command};
use crate::v2::failure::V2Exit;

static DATA_DIR: Flag = Flag::text(&["data-dir"], "Path to the etcd data dir");
static WAL_DIR: Flag = Flag::text(&["wal-dir"], "Path to the etcd wal dir");
static BACKUP_DIR: Flag = Flag::text(&["backup-dir"], "Path to the backup dir");
static BACKUP_WAL_DIR: Flag = Flag::text(&["backup-wal-dir"], "Path to the backup wal dir");
static WITH_V3: Flag = Flag::switch(&["with-v3"], "Backup v3 backend data");

/// `backup`
pub static BACKUP: Command = Command {
    flags: &[&DATA_DIR, &WAL_DIR, &BACKUP_DIR, &BACKUP_WAL_DIR, &WITH_V3],
    ..command("backup", " ", "backup an etcd directory", backup)
};

fn backup(call: &Call) -> Result<(), Failure> {
    let path = |flag: &Flag| {
        let path = call.flags.text(flag);
        // A widely copied guide says `--data-dir --data-dir=/var/lib/etcd`, so a repeated flag name is removed from the
        // value.
        let path = path.strip_prefix(&format!("--{}=", flag.names[0])).unwrap_or(path);
        Some(PathBuf::from(path)).filter(|path| !path.as_os_str().is_empty())
    };
    let request = BackupRequest {
        data_dir: path(&DATA_DIR).unwrap_or_else(|| ".".into()),
        wal_dir: path(&WAL_DIR),
        new_dir: path(&BACKUP_DIR).unwrap_or_else(|| ".".into()),
        new_wal_dir: path(&BACKUP_WAL_DIR),
        with_v3: call.flags.switch(&WITH_V3),
    };
    with_runtime(async |rt| {
        call.files.back_up(&rt, request, &log).await.map_err(|text| {
            log(&text);
            Failure::Printed(V2Exit::Arguments as u8)
        })
    })
}

/// Writes a line in the form of etcd's old logs.
fn log(text: &str) {
    eprintln!("{} I | {text}", Zoned::now().strftime("%Y-%m-%d %H:%M:%S%.6f"));
}
