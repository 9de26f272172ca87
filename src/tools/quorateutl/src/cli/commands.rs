//! All commands and flags, with their help texts.

use quorate_command_line::command::{Body, Section};
use quorate_command_line::flag::{Definition, Kind};

/// Whether a command takes words that are not flags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    OnlyFlags,
    Arguments,
}

pub type Command = quorate_command_line::command::Command<Takes>;

const AVAILABLE: &str = "Available Commands:";

const fn command(name: &'static str, short: &'static str) -> Command {
    Command { name, short, usage: "[flags]", body: Body::Run(Takes::OnlyFlags), ..Command::EMPTY }
}

const fn with_arguments(name: &'static str, usage: &'static str, short: &'static str) -> Command {
    Command { name, short, usage, body: Body::Run(Takes::Arguments), ..Command::EMPTY }
}

const fn text(name: &'static str, help: &'static str) -> Definition {
    Definition { name, letter: None, kind: Kind::Text, default: "", help, choices: &[] }
}

const fn text_or(name: &'static str, default: &'static str, help: &'static str) -> Definition {
    Definition { default, ..text(name, help) }
}

const fn number(name: &'static str, help: &'static str) -> Definition {
    Definition { kind: Kind::Uint, ..text_or(name, "0", help) }
}

const fn duration(name: &'static str, default: &'static str, help: &'static str) -> Definition {
    Definition { kind: Kind::Duration, ..text_or(name, default, help) }
}

const fn switch(name: &'static str, help: &'static str) -> Definition {
    Definition { kind: Kind::Switch, ..text_or(name, "false", help) }
}

static ARCHIVE: Definition =
    text("archive", "Location of the archive: a directory, or s3://BUCKET/PREFIX?endpoint=URL&region=NAME&keys=FILE");
static IDENTITY: Definition =
    text("identity", "Comma-separated files with age private keys, to decrypt an encrypted backup");
static DATA_DIR: Definition = text("data-dir", "Path to the data directory of the stopped member");
static WAL_DIR: Definition = text("wal-dir", "Path to the WAL directory, if the member runs with --wal-dir");

pub static ROOT: Command = Command {
    short: "Offline administration tool for snapshots, backups and data directories, like etcdutl",
    shared_flags: &[
        &Definition {
            letter: Some('w'),
            choices: &["fields", "json", "protobuf", "simple", "table"],
            ..text_or("write-out", "simple", "Output format: fields, json, protobuf, simple or table")
        },
        &duration("timeout", "1s", "How long to wait for a file lock that another process holds (0s: no timeout)"),
    ],
    body: Body::Group(&[Section {
        title: AVAILABLE,
        commands: &[
            &Command {
                body: Body::Group(&[Section { title: AVAILABLE, commands: &[&LIST, &TAKE_OVER, &VERIFY] }]),
                ..command("archive", "Inspects, verifies and takes over the continuous backup of --archive")
            },
            &BACKUP,
            &CHECK,
            &COMPLETION,
            &CONVERT,
            &Command { flags: &[&DATA_DIR], ..command("defrag", "Defragments the database of a stopped member") },
            &Command {
                body: Body::Group(&[Section { title: AVAILABLE, commands: &[&DUMP_DB, &DUMP_WAL] }]),
                ..command("dump", "Prints the WAL or the database of a stopped member")
            },
            &EXPLAIN,
            &HASHKV,
            &with_arguments("help", "[command] [flags]", "Help about any command"),
            &MIGRATE,
            &Command {
                body: Body::Group(&[Section { title: AVAILABLE, commands: &[&RESTORE, &STATUS] }]),
                ..command("snapshot", "Inspects and restores snapshots")
            },
            &command("version", "Prints the version"),
        ],
    }]),
    ..Command::EMPTY
};

static LIST: Command = Command {
    flags: &[&ARCHIVE],
    ..with_arguments("list", "[flags]", "Lists the times and revisions that point-in-time recovery can restore")
};

static TAKE_OVER: Command = Command {
    long: "Makes the cluster of one member the owner of the archive. Only the owner writes
and deletes there, so any other cluster that uses this archive loses its
continuous backup. The member may be running, or may start later.",
    flags: &[&ARCHIVE, &text("peer-url", "An advertised peer URL of any member of the new owner")],
    ..with_arguments("take-over", "[flags]", "Makes another cluster the owner of the archive")
};

static VERIFY: Command = Command {
    flags: &[
        &ARCHIVE,
        &IDENTITY,
        &text("series", "Verify only this series, or only the series of the cluster with this ID"),
        &duration(
            "max-age",
            "0s",
            "Also fail if the latest state is older than this duration, such as 5m. Older gaps are then reported, but do \
             not fail the command",
        ),
    ],
    ..with_arguments(
        "verify",
        "[flags]",
        "Verifies the backup by replaying all its snapshots and changes. Exits with status 1 on a problem",
    )
};

static BACKUP: Command = Command {
    flags: &[
        &text("data-dir", "Path to the data directory of the member, which may be running"),
        &WAL_DIR,
        &text("to", "Path to the directory to create for the backup"),
    ],
    ..command("backup", "Backs up a member's data directory. The backup of a running member starts as a new cluster")
};

static CHECK: Command = Command {
    long: "Checks the WAL and the database of a stopped member for corruption, and checks
that they agree. The command changes nothing. If it finds a problem, it prints
the location and the remedy, and exits with status 1.",
    flags: &[&DATA_DIR, &WAL_DIR],
    ..command("check", "Checks the WAL and the database of a stopped member for corruption")
};

static COMPLETION: Command = Command {
    examples: "  source <({program} completion bash)",
    ..with_arguments("completion", "[bash|zsh|fish|elvish|powershell]", "Prints the completion script of a shell")
};

static CONVERT: Command = Command {
    long: "Migrates the data directory of a stopped etcd member (2.x, or 3.1 to 3.7) to
Quorate in place, or back to etcd. The member keeps its ID, its WAL, and all
data with its history, including the keys of the v2 API. The original files stay
beside the new files until you remove them.",
    flags: &[
        &DATA_DIR,
        &WAL_DIR,
        &Definition { choices: &["etcd", "quorate"], ..text_or("to", "quorate", "Target format: quorate or etcd") },
        &switch("to-v3", "Convert the keys of the v2 API to v3 keys"),
        &switch("drop-v2", "With --to etcd: discard the keys of the v2 API"),
        &text(
            "target-version",
            "With --to etcd: downgrade the cluster version to this etcd version, 3.4 or later. All members must be stopped",
        ),
        &switch("skip-peer-check", "Do not check whether the other members run a compatible version"),
        &switch("dry-run", "Print what would be done, and change nothing"),
    ],
    ..command("convert", "Migrates a data directory from etcd to Quorate, or back")
};

static DUMP_DB: Command = Command {
    long: "Prints the content of the database. Every format except json prints one readable
line for each item.",
    flags: &[
        &DATA_DIR,
        &WAL_DIR,
        &number("from-rev", "First revision to print"),
        &number("to-rev", "Last revision to print"),
        &text(
            "type",
            "Print only records of this type: state, member, removed, alarm, lease, user, role, put or delete",
        ),
        &text("prefix", "Print only changes of keys with this prefix"),
    ],
    ..command("db", "Prints the content of the database")
};

static DUMP_WAL: Command = Command {
    long: "Prints the entries of the WAL. Every format except json prints one readable line
for each item.",
    flags: &[
        &DATA_DIR,
        &WAL_DIR,
        &number("from-index", "Raft index of the first entry to print"),
        &number("to-index", "Raft index of the last entry to print"),
        &text("type", "Print only entries of this type, such as put, txn or conf-change"),
        &text("prefix", "Print only entries for keys with this prefix"),
    ],
    ..command("wal", "Prints the entries of the WAL")
};

static EXPLAIN: Command = Command {
    long: r#"Finds the root cause of an incident in the members' logs. Give it the logs of
all members, from some minutes before the incident. The verdict is "Likely
cause", "Cause unknown" if the logs show only a symptom, or "Not judged" if they
show no fault.

It reads the logs of etcd 2 to 3.7, k3s and Quorate, also as journald, syslog,
Docker, kubectl and log collectors export them. A log is a file, a directory, a
.tar.gz, or - for standard input. --write-out json prints JSON, and all other
formats print text."#,
    flags: &[
        &text("report", "Also write an HTML report with a timeline to this file"),
        &text("since", "Begin at this time: \"2024-05-06 03:10\", 03:10, or 2h before the end of the logs"),
        &text("until", "End at this time"),
        &switch("all", "Print all incidents, warnings and log lines, not only one screen"),
        &switch("unplaced", "Only list the lines that are not recognised as a member's log output"),
        &text("cluster", "The ID of the cluster, if the logs are of several (default: the one with the most logs)"),
    ],
    ..with_arguments("explain", "<log>... [flags]", "Finds the root cause of an incident in the members' logs")
};

static HASHKV: Command = Command {
    long: "Prints the KV history hash, which corruption checks compare between members. The
path is a data directory, its database file, or a snapshot file. The command
changes nothing.",
    flags: &[&IDENTITY, &WAL_DIR, &number("rev", "Maximum revision to hash (0: the latest revision)")],
    ..with_arguments(
        "hashkv",
        "<path> [flags]",
        "Prints the KV history hash, which corruption checks compare between members",
    )
};

static MIGRATE: Command = Command {
    flags: &[
        &DATA_DIR,
        &WAL_DIR,
        &text("target-version", "Target etcd version as X.Y, 3.5 or later"),
        &switch("force", "Accepted for compatibility with etcdutl. A Quorate data directory never needs it"),
    ],
    ..command("migrate", "Prepares a data directory for another etcd version. To migrate from etcd, use convert")
};

static RESTORE: Command = Command {
    flags: &[
        &text("archive", "Point-in-time recovery: restore from this archive, by default its latest state"),
        &text("to-time", "With --archive: restore the state at this time, such as \"10m ago\", 03:30 or RFC 3339"),
        &number("to-revision", "With --archive: restore the last state that had this revision"),
        &number("to-index", "With --archive: restore the state after this Raft index"),
        &text(
            "series",
            "With --archive: the series or cluster ID to restore, if several clusters have written to the archive",
        ),
        &IDENTITY,
        &text("data-dir", "Path to the data directory to create (default: NAME.etcd)"),
        &text("wal-dir", "Path to a dedicated WAL directory to create"),
        &text_or("name", "default", "Human-readable name of this member"),
        // As in etcdutl, the default does not change with `--name`.
        &text_or(
            "initial-cluster",
            "default=http://localhost:2380",
            "Initial members of the restored cluster, as name=peer-url,…",
        ),
        &text_or(
            "initial-cluster-token",
            "etcd-cluster",
            "Token that distinguishes the restored cluster from other clusters",
        ),
        &text_or(
            "initial-advertise-peer-urls",
            "http://localhost:2380",
            "Peer URLs of this member to advertise to the other members",
        ),
        &switch(
            "skip-hash-check",
            "Skip the integrity check, as is needed for a file that was copied from a data directory",
        ),
        &number(
            "bump-revision",
            "How much to add to the revision; more if later revisions are known. Without this flag, the first start adds a \
             margin for all that can be lost. 0 keeps the revision and the old revisions",
        ),
        &switch(
            "mark-compacted",
            "Mark all revisions before the new revision as compacted. Required with --bump-revision",
        ),
        &number("initial-memory-map-size", "Accepted as in etcdutl, without effect"),
    ],
    ..with_arguments(
        "restore",
        "<filename> [flags]",
        "Restores a snapshot or an archive into the data directory of a new cluster's member",
    )
};

static STATUS: Command = Command {
    flags: &[&IDENTITY],
    ..with_arguments(
        "status",
        "<filename> [flags]",
        "Prints the hash, revision, key count, size and version of a snapshot file",
    )
};
