//! All commands and flags, with their help texts. `cli::parse` parses the command line with them, and `about` generates
//! the completion scripts from them.

use clap::builder::ValueParser;
use clap::{Arg, ArgAction, Command, ValueHint};

/// The default of `--initial-cluster`. As in etcdutl, it does not change with `--name`.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// Describes all commands and flags to clap.
pub fn all(program: &str) -> Command {
    let log_formats = "Every format except json prints one readable line for each item.";
    Command::new(program.to_owned())
        .bin_name(program.to_owned())
        .about("Offline administration tool for snapshots, backups and data directories, like etcdutl")
        .infer_subcommands(true)
        .disable_version_flag(true)
        .arg(value("write-out", "FORMAT", "Output format: fields, json, protobuf, simple or table").short('w').default_value("simple").global(true))
        .arg(value("timeout", "DURATION", "How long to wait for a file lock that another process holds (0s: no timeout)").default_value("1s").global(true))
        .subcommand(
            Command::new("snapshot")
                .about("Inspects and restores snapshots")
                .infer_subcommands(true)
                .disable_help_subcommand(true)
                .subcommand(
                    command("status", "Prints the hash, revision, key count, size and version of a snapshot file")
                        .arg(words("FILENAME"))
                        .arg(identity()),
                )
                .subcommand(restore()),
        )
        .subcommand(
            Command::new("archive")
                .about("Inspects and verifies the continuous backup that members write with --archive")
                .infer_subcommands(true)
                .disable_help_subcommand(true)
                .subcommand(
                    command("list", "Lists the times and revisions that point-in-time recovery can restore").arg(words("ARCHIVE").hide(true)).arg(archive()),
                )
                .subcommand(
                    command("verify", "Verifies the backup by replaying all its snapshots and changes. Exits with status 1 on a problem")
                        .arg(words("ARCHIVE").hide(true))
                        .arg(archive())
                        .arg(value("series", "SERIES", "Verify only this series, or only the series of the cluster with this ID"))
                        .arg(value("max-age", "DURATION", "Also fail if the latest state is older than this duration, such as 5m. Older gaps are then reported, but do not fail the command"))
                        .arg(identity()),
                ),
        )
        .subcommand(
            command("hashkv", "Prints the KV history hash, which corruption checks compare between members")
                .long_about(
                    "Prints the KV history hash, which corruption checks compare between members. PATH is a data directory, \
                     its database file, or a snapshot file. The command changes nothing.",
                )
                .arg(words("PATH"))
                .arg(identity())
                .arg(value("rev", "REVISION", "Maximum revision to hash (0: the latest revision)").default_value("0"))
                .arg(wal_dir()),
        )
        .subcommand(
            command("defrag", "Defragments the database of a stopped member").arg(data_dir()),
        )
        .subcommand(
            command("migrate", "Prepares a data directory for another etcd version. To migrate from etcd, use convert")
                .arg(data_dir())
                .arg(wal_dir())
                .arg(value("target-version", "X.Y", "Target etcd version, 3.5 or later"))
                .arg(switch("force", "Accepted for compatibility with etcdutl. A Quorate data directory never needs it")),
        )
        .subcommand(
            command("convert", "Migrates a data directory from etcd to Quorate, or back")
                .long_about(
                    "Migrates the data directory of a stopped etcd member (2.x, or 3.1 to 3.7) to Quorate in place, or back to etcd. \
                     The member keeps its ID, its WAL, and all data with its history, including the keys of the v2 API. The \
                     original files stay beside the new files until you remove them.",
                )
                .arg(data_dir())
                .arg(wal_dir())
                .arg(value("to", "KIND", "Target format: quorate or etcd").default_value("quorate"))
                .arg(switch("to-v3", "Convert the keys of the v2 API to v3 keys"))
                .arg(switch("drop-v2", "With --to etcd: discard the keys of the v2 API"))
                .arg(value("target-version", "X.Y", "With --to etcd: downgrade the cluster version to this etcd version, 3.4 or later. All members must be stopped"))
                .arg(switch("skip-peer-check", "Do not check whether the other members run a compatible version"))
                .arg(switch("dry-run", "Print what would be done, and change nothing")),
        )
        .subcommand(
            command("check", "Checks the WAL and the database of a stopped member for corruption")
                .long_about(
                    "Checks the WAL and the database of a stopped member for corruption, and checks that they agree. The command \
                     changes nothing. If it finds a problem, it prints the location and the remedy, and exits with status 1.",
                )
                .arg(data_dir())
                .arg(wal_dir()),
        )
        .subcommand(
            Command::new("dump")
                .about("Prints the WAL or the database of a stopped member")
                .infer_subcommands(true)
                .disable_help_subcommand(true)
                .subcommand(
                    command("wal", "Prints the entries of the WAL")
                        .long_about(format!("Prints the entries of the WAL. {log_formats}"))
                        .arg(data_dir())
                        .arg(wal_dir())
                        .arg(value("from-index", "INDEX", "Raft index of the first entry to print"))
                        .arg(value("to-index", "INDEX", "Raft index of the last entry to print"))
                        .arg(value("type", "TYPE", "Print only entries of this type, such as put, txn or conf-change"))
                        .arg(value("prefix", "KEY", "Print only entries for keys with this prefix")),
                )
                .subcommand(
                    command("db", "Prints the content of the database")
                        .long_about(format!("Prints the content of the database. {log_formats}"))
                        .arg(data_dir())
                        .arg(wal_dir())
                        .arg(value("from-rev", "REVISION", "First revision to print"))
                        .arg(value("to-rev", "REVISION", "Last revision to print"))
                        .arg(value("type", "TYPE", "Print only records of this type: state, member, removed, alarm, lease, user, role, put or delete"))
                        .arg(value("prefix", "KEY", "Print only changes of keys with this prefix")),
                ),
        )
        .subcommand(
            command("backup", "Backs up a member's data directory. The backup of a running member starts as a new cluster")
                .arg(data_dir().help("Path to the data directory of the member, which may be running"))
                .arg(wal_dir())
                .arg(value("to", "DIR", "Path to the directory to create for the backup").value_hint(ValueHint::DirPath)),
        )
        .subcommand(explain())
        .subcommand(command("version", "Prints the version"))
        .subcommand(
            command("completion", "Prints the completion script of a shell")
                .long_about(format!(
                    "Prints the completion script of a shell: bash, zsh, fish, elvish or powershell. For example:\n\n    \
                     source <({program} completion bash)"
                ))
                .arg(words("SHELL")),
        )
}

fn explain() -> Command {
    command("explain", "Finds the root cause of an incident in the members' logs")
        .long_about(
            "Finds the root cause of an incident in the members' logs. Give it the logs of all members, from some minutes \
             before the incident. The verdict is \"Likely cause\", \"Cause unknown\" if the logs show only a symptom, or \
             \"Not judged\" if they show no fault.\n\n\
             It reads the logs of etcd 2 to 3.7, k3s and Quorate, also as journald, syslog, Docker, kubectl and log \
             collectors export them. A LOG is a file, a directory, a .tar.gz, or - for standard input. \
             --write-out json prints JSON, and all other formats print text.",
        )
        .arg(words("LOG"))
        .arg(value("report", "FILE", "Also write an HTML report with a timeline").value_hint(ValueHint::FilePath))
        .arg(value("since", "TIME", "Begin at this time: \"2024-05-06 03:10\", 03:10, or 2h before the end of the logs"))
        .arg(value("until", "TIME", "End at this time"))
        .arg(switch("all", "Print all incidents, warnings and log lines, not only one screen"))
        .arg(switch("unplaced", "Only list the lines that are not recognised as a member's log output"))
        .arg(value("cluster", "ID", "The cluster, if the logs are of several (default: the one with the most logs)"))
}

fn restore() -> Command {
    command("restore", "Restores a snapshot or an archive into the data directory of a new cluster's member")
        .arg(words("FILENAME"))
        .arg(archive().help("Point-in-time recovery: restore from this archive, by default its latest state"))
        .arg(value(
            "to-time",
            "TIME",
            "With --archive: restore the state at this time, such as \"10m ago\", 03:30 or RFC 3339",
        ))
        .arg(value("to-revision", "REVISION", "With --archive: restore the last state that had this revision"))
        .arg(value("to-index", "INDEX", "With --archive: restore the state after this Raft index"))
        .arg(value(
            "series",
            "SERIES",
            "With --archive: the series or cluster ID to restore, if several clusters have written to the archive",
        ))
        .arg(identity())
        .arg(
            value("data-dir", "DIR", "Path to the data directory to create (default: NAME.etcd)")
                .value_hint(ValueHint::DirPath),
        )
        .arg(wal_dir().help("Path to a dedicated WAL directory to create"))
        .arg(value("name", "NAME", "Human-readable name of this member").default_value("default"))
        .arg(
            value("initial-cluster", "LIST", "Initial members of the restored cluster, as name=peer-url,…")
                .default_value(DEFAULT_CLUSTER),
        )
        .arg(
            value(
                "initial-cluster-token",
                "TOKEN",
                "Token that distinguishes the restored cluster from other clusters",
            )
            .default_value("etcd-cluster"),
        )
        .arg(
            value("initial-advertise-peer-urls", "URLS", "Peer URLs of this member to advertise to the other members")
                .default_value("http://localhost:2380"),
        )
        .arg(switch(
            "skip-hash-check",
            "Skip the integrity check, as is needed for a file that was copied from a data directory",
        ))
        .arg(value(
            "bump-revision",
            "NUMBER",
            "0 keeps the revision and the old revisions. Otherwise the first start raises the revision above all that \
                 clients have seen, and by at least this amount",
        ))
        .arg(switch(
            "mark-compacted",
            "Mark all revisions before the new revision as compacted. Required with --bump-revision",
        ))
        .arg(value("initial-memory-map-size", "BYTES", "Accepted as in etcdutl, without effect").hide(true))
}

fn command(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).disable_help_subcommand(true)
}

/// A flag with a value. The last one counts if it is repeated.
fn value(name: &'static str, shown: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .value_name(shown)
        .help(help)
        .value_parser(ValueParser::os_string())
        .allow_hyphen_values(true)
        .overrides_with(name)
}

/// A flag that is on or off. An explicit value must be attached with `=`.
fn switch(name: &'static str, help: &'static str) -> Arg {
    value(name, "BOOL", help)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .default_value("false")
        .hide_default_value(true)
}

/// The positional arguments.
fn words(shown: &'static str) -> Arg {
    Arg::new("words")
        .value_name(shown)
        .action(ArgAction::Append)
        .num_args(0..)
        .value_parser(ValueParser::os_string())
        .value_hint(ValueHint::FilePath)
}

fn archive() -> Arg {
    value(
        "archive",
        "PLACE",
        "Location of the archive: a directory, or s3://BUCKET/PREFIX?endpoint=URL&region=NAME&keys=FILE",
    )
    .value_hint(ValueHint::DirPath)
}

fn identity() -> Arg {
    value("identity", "FILES", "Comma-separated files with age private keys, to decrypt an encrypted backup")
        .value_hint(ValueHint::FilePath)
}

fn data_dir() -> Arg {
    value("data-dir", "DIR", "Path to the data directory of the stopped member").value_hint(ValueHint::DirPath)
}

fn wal_dir() -> Arg {
    value("wal-dir", "DIR", "Path to the WAL directory, if the member runs with --wal-dir")
        .value_hint(ValueHint::DirPath)
}
