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
        .about("Works on snapshots, and on the data directories of members that do not run")
        .infer_subcommands(true)
        .disable_version_flag(true)
        .arg(value("write-out", "FORMAT", "Output format: fields, json, protobuf, simple or table").short('w').default_value("simple").global(true))
        .arg(value("timeout", "DURATION", "How long to wait for a lock that another process holds; 0s for ever").default_value("1s").global(true))
        .subcommand(
            Command::new("snapshot")
                .about("Shows and restores snapshots")
                .infer_subcommands(true)
                .disable_help_subcommand(true)
                .subcommand(
                    command("status", "Shows hash, revision, number of keys, size and version of a snapshot")
                        .arg(words("FILENAME"))
                        .arg(identity()),
                )
                .subcommand(restore()),
        )
        .subcommand(
            Command::new("archive")
                .about("Shows and verifies the continuous backup that members write with --archive")
                .infer_subcommands(true)
                .disable_help_subcommand(true)
                .subcommand(
                    command("list", "Shows which times and revisions can be restored").arg(words("ARCHIVE").hide(true)).arg(archive()),
                )
                .subcommand(
                    command("verify", "Reads every snapshot and applies every change. Exit code 1 if something is wrong")
                        .arg(words("ARCHIVE").hide(true))
                        .arg(archive())
                        .arg(value("series", "SERIES", "Only this series, or those of the cluster with this id"))
                        .arg(value("max-age", "DURATION", "Also fail if the last state is older, such as 5m. Older gaps are then only named"))
                        .arg(identity()),
                ),
        )
        .subcommand(
            command("hashkv", "Prints the hash over all keys and their history, as members compare it")
                .long_about(
                    "Prints the hash over all keys and their history, as members compare it. PATH is a data directory, its \
                     database, or a snapshot. Nothing is changed.",
                )
                .arg(words("PATH"))
                .arg(identity())
                .arg(value("rev", "REVISION", "Highest revision to hash; 0 for the current one").default_value("0"))
                .arg(wal_dir()),
        )
        .subcommand(
            command("defrag", "Copies the database of a stopped member into a smaller file").arg(data_dir()),
        )
        .subcommand(
            command("migrate", "Prepares a data directory for another version")
                .arg(data_dir())
                .arg(wal_dir())
                .arg(value("target-version", "X.Y", "The version, 3.5 or later"))
                .arg(switch("force", "Accepted as in etcdutl; a directory of Quorate never needs it")),
        )
        .subcommand(
            command("convert", "Turns an etcd data directory into one of Quorate, or back")
                .long_about(
                    "Turns the data directory of a stopped etcd (2.x, or 3.1 to 3.7) into one of Quorate, in place, or back. The \
                     member keeps its identity, its WAL, and all data with their history, also the keys of the v2 API. The \
                     original stays beside the new files until you remove it.",
                )
                .arg(data_dir())
                .arg(wal_dir())
                .arg(value("to", "KIND", "Whose directory it becomes: quorate or etcd").default_value("quorate"))
                .arg(switch("to-v3", "Turn keys of the v2 API into keys of the v3 API"))
                .arg(switch("drop-v2", "With --to etcd: leave the keys of the v2 API out"))
                .arg(value("target-version", "X.Y", "With --to etcd: lower the cluster's version, for an etcd from 3.4 on. All members must be stopped"))
                .arg(switch("skip-peer-check", "Do not ask the other members whether they run a program that this one cannot work with"))
                .arg(switch("dry-run", "Only print what would be done")),
        )
        .subcommand(
            command("check", "Examines the WAL and the database of a stopped member, and changes nothing")
                .long_about(
                    "Examines the WAL and the database of a stopped member, and whether they agree. Changes nothing. Says what is \
                     wrong, where, and what to do. Exit code 1 if something is wrong.",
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
                        .arg(value("from-index", "INDEX", "The first entry"))
                        .arg(value("to-index", "INDEX", "The last entry"))
                        .arg(value("type", "TYPE", "Only entries of this type, such as put, txn or conf-change"))
                        .arg(value("prefix", "KEY", "Only entries about keys that begin like this")),
                )
                .subcommand(
                    command("db", "Prints the content of the database")
                        .long_about(format!("Prints the content of the database. {log_formats}"))
                        .arg(data_dir())
                        .arg(wal_dir())
                        .arg(value("from-rev", "REVISION", "The first revision"))
                        .arg(value("to-rev", "REVISION", "The last revision"))
                        .arg(value("type", "TYPE", "Only this type: state, member, removed, alarm, lease, user, role, put or delete"))
                        .arg(value("prefix", "KEY", "Only changes of keys that begin like this")),
                ),
        )
        .subcommand(
            command("backup", "Copies the data directory of a member. If it runs, the copy is a new cluster")
                .arg(data_dir())
                .arg(wal_dir())
                .arg(value("to", "DIR", "The new directory").value_hint(ValueHint::DirPath)),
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
    command("restore", "Makes the data directory of a new cluster's member from a snapshot or an archive")
        .arg(words("FILENAME"))
        .arg(
            archive()
                .help("Restore from this archive to a point in time, by default the latest, and raise the revision"),
        )
        .arg(value("to-time", "TIME", "With --archive: the state at this time, such as \"10m ago\", 03:30 or RFC 3339"))
        .arg(value("to-revision", "REVISION", "With --archive: the last state with this revision"))
        .arg(value("to-index", "INDEX", "With --archive: the state after this entry of the Raft log"))
        .arg(value(
            "series",
            "SERIES",
            "With --archive: a series or a cluster's id, if several clusters have written to it",
        ))
        .arg(identity())
        .arg(
            value("data-dir", "DIR", "The new data directory (default: the name and .etcd)")
                .value_hint(ValueHint::DirPath),
        )
        .arg(wal_dir().help("A separate new directory for the WAL"))
        .arg(value("name", "NAME", "The name of this member").default_value("default"))
        .arg(
            value("initial-cluster", "LIST", "All members of the new cluster, as name=peer-url,…")
                .default_value(DEFAULT_CLUSTER),
        )
        .arg(
            value("initial-cluster-token", "TOKEN", "A name that tells this cluster from others")
                .default_value("etcd-cluster"),
        )
        .arg(
            value("initial-advertise-peer-urls", "URLS", "The peer URLs of this member")
                .default_value("http://localhost:2380"),
        )
        .arg(switch("skip-hash-check", "Accept a file without a checksum, which was copied from a data directory"))
        .arg(
            value("bump-revision", "NUMBER", "How much the revision rises, so that clients never see it fall")
                .default_value("0"),
        )
        .arg(switch("mark-compacted", "Compact everything before the new revision. Needed with --bump-revision"))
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
    value("archive", "PLACE", "A directory, or s3://BUCKET/PREFIX?endpoint=URL&region=NAME&keys=FILE")
        .value_hint(ValueHint::DirPath)
}

fn identity() -> Arg {
    value("identity", "FILES", "Files with private keys of age, separated by commas").value_hint(ValueHint::FilePath)
}

fn data_dir() -> Arg {
    value("data-dir", "DIR", "The data directory of the stopped member").value_hint(ValueHint::DirPath)
}

fn wal_dir() -> Arg {
    value("wal-dir", "DIR", "The directory of the WAL, if the member runs with --wal-dir")
        .value_hint(ValueHint::DirPath)
}
