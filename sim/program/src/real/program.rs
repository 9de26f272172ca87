//! The programs that run as members: which release each is, and which flags it takes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use quorate_sim::cluster::settings::Setting;
use quorate_sim_world::net::{MachineId, machine_name, machine_number};
use quorate_sim_world::units::Span;

/// The variable that switches a seeded bug on.
pub const SEEDED_BUG: &str = "QUORATE_SEEDED_BUG";

/// How long a program may take to print its version or its help.
const EXITS_WITHIN: Duration = Duration::from_secs(30);

/// No more bytes of a program's version or help are read.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// A `quorate` or an `etcd`.
pub struct Program {
    /// The path, as the user has given it.
    pub path: String,
    /// False for an etcd.
    pub is_quorate: bool,
    /// The release of etcd, such as 4 for 3.4.
    pub minor: u64,
    has_seeded_bugs: bool,
    /// The flags in its help text, without dashes.
    flags: BTreeSet<String>,
}

/// The program of each machine.
pub struct Programs {
    usual: Program,
    others: BTreeMap<MachineId, Program>,
}

impl Programs {
    /// Examines programs that are named as `PATH` or `m3=PATH`. `None` if none is named.
    pub fn examine<'a>(named: impl Iterator<Item = &'a str>) -> Result<Option<Self>, String> {
        let (mut usual, mut others) = (None, BTreeMap::new());
        for text in named {
            let before = match text.split_once('=').and_then(|(name, path)| Some((machine_number(name)?, path))) {
                Some((machine, path)) => others.insert(machine, Program::examine(path)?),
                None => usual.replace(Program::examine(text)?),
            };
            if let Some(before) = before {
                let before = before.path;
                return Err(format!("both {before} and {text} are to run on a machine: write m3=PATH for one of them"));
            }
        }
        match usual {
            None if others.is_empty() => Ok(None),
            None => Err("the other machines have no program: add --real PATH, without a machine".to_owned()),
            Some(usual) => Ok(Some(Self { usual, others })),
        }
    }

    pub fn of(&self, machine: MachineId) -> &Program {
        self.others.get(&machine).unwrap_or(&self.usual)
    }

    /// The machines that have a program of their own.
    pub fn named_machines(&self) -> impl Iterator<Item = MachineId> {
        self.others.keys().copied()
    }

    pub fn have_seeded_bugs(&self) -> bool {
        self.usual.has_seeded_bugs || self.others.values().any(|program| program.has_seeded_bugs)
    }

    /// The options that choose these programs, for a shell.
    pub fn options(&self) -> String {
        let others = self.others.iter().map(|(&machine, other)| format!("{}={}", machine_name(machine), other.path));
        let all = [self.usual.path.clone()].into_iter().chain(others);
        all.map(|text| format!(" --real '{}'", text.replace('\'', r"'\''"))).collect()
    }
}

impl Program {
    fn examine(path: &str) -> Result<Self, String> {
        let version = output_of(path, "--version")?;
        let minor = version.lines().find_map(|line| line.strip_prefix("etcd Version: 3.")?.split('.').next());
        let minor = minor.and_then(|minor| minor.parse().ok()).filter(|&minor| minor >= 4).ok_or_else(|| {
            format!("{path} is neither a quorate nor an etcd of 3.4 or later: see what its --version prints")
        })?;
        let help = output_of(path, "--help")?;
        let flag = |line: &str| Some(line.trim_start().strip_prefix("--")?.split([' ', '=']).next()?.to_owned());
        Ok(Self {
            path: path.to_owned(),
            is_quorate: version.contains("Quorate Version: "),
            minor,
            has_seeded_bugs: version.contains("has the seeded bug"),
            flags: help.lines().filter_map(flag).collect(),
        })
    }

    /// A command that runs this program.
    pub fn command(&self) -> Command {
        command(&self.path)
    }

    /// The flag `name` with `value`, by the name that this program has for it. `None` if it has no such flag.
    pub fn flag(&self, name: &str, value: &str) -> Option<String> {
        let names = [name.to_owned(), format!("experimental-{name}")];
        names.into_iter().find(|name| self.flags.contains(name)).map(|name| format!("--{name}={value}"))
    }

    /// The flag for a setting of a scenario. `None` if this program has none.
    pub fn flag_for(&self, setting: &Setting) -> Option<String> {
        match setting.name {
            _ if setting.is_verbatim() => Some(setting.value.clone()),
            // In a scenario this setting also stands for a feature gate, which each release names in another way.
            "compact-hash-check-time" => None,
            // A real member would need a key file.
            "auth-token" if setting.value == "jwt" => None,
            "flush-interval" => self.flag("backend-batch-interval", &setting.value),
            "auth-token-ttl" => {
                self.flag(setting.name, &Span::read(&setting.value)?.0.div_ceil(1_000_000_000).to_string())
            }
            name => self.flag(name, &setting.value),
        }
    }
}

/// A command without the variables by which the user's own member is configured, such as its data directory.
fn command(path: &str) -> Command {
    let mut command = Command::new(path);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("ETCD_") || [SEEDED_BUG, "NOTIFY_SOCKET", "JOURNAL_STREAM"].contains(&&*text) {
            command.env_remove(&name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// What the program prints for `option`, on stdout and stderr.
fn output_of(path: &str, option: &str) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("cannot run {path}: {error}");
    let (reader, writer) = std::io::pipe().map_err(failed)?;
    let mut command = command(path);
    // A build with seeded bugs says so, whatever the name of the bug is.
    command.arg(option).env(SEEDED_BUG, "any").stdout(writer.try_clone().map_err(failed)?).stderr(writer);
    let mut child = command.spawn().map_err(failed)?;
    // The command holds the other end of the pipe.
    drop(command);
    let (sender, printed) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        sender.send(reader.take(RESPONSE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes))
    });
    let printed = printed.recv_timeout(EXITS_WITHIN);
    child.kill().and_then(|()| child.wait()).map_err(failed)?;
    let bytes = printed.map_err(|_| format!("{path} {option} has not ended after {EXITS_WITHIN:?}"))?;
    Ok(String::from_utf8_lossy(&bytes.map_err(failed)?).into_owned())
}
