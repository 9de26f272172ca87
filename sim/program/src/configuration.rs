//! Takes the settings of a scenario from a member's real configuration: its YAML file, an environment file, a systemd unit or
//! a pod's manifest.
//!
//! This file only finds the command line and the variables in a unit or a manifest. The server's own readers interpret them
//! and the YAML file, so a scenario gets the values that a member would get, and the same errors.

use std::collections::BTreeMap;

use quorate_settings::flags::environment::{self, VariableError};
use quorate_settings::flags::value::FlagType;
use quorate_settings::flags::yaml::{self, YamlNode};
use quorate_settings::flags::{self, CommandLineError, ServerAction, Settings, file, table};
use quorate_sim::world::settings::Setting;
use quorate_sim::world::units::Span;

/// The flags that the simulator plays.
const FLAGS: [&str; 21] = [
    "heartbeat-interval",
    "election-timeout",
    "snapshot-count",
    "snapshot-catchup-entries",
    "max-learners",
    "max-request-bytes",
    "quota-backend-bytes",
    "compaction-batch-limit",
    "auto-repair",
    "pre-vote",
    "fast-failover",
    "strict-reconfig-check",
    "unsafe-no-fsync",
    "auto-join",
    "auto-promote",
    "feature-gates",
    "scrub-interval",
    "corrupt-check-time",
    "compaction-sleep-interval",
    "backend-batch-interval",
    "auth-token-ttl",
];

/// With 0, these flags have their defaults.
const ZERO_IS_DEFAULT: [&str; 5] = [
    "quota-backend-bytes",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "backend-batch-interval",
    "auth-token-ttl",
];

/// The name of a flag's setting in a scenario. Only one feature gate is played.
fn setting_name(flag: &str) -> &str {
    match flag {
        "feature-gates" => "experimental-initial-corrupt-check",
        "backend-batch-interval" => "flush-interval",
        flag => flag,
    }
}

/// True if a configuration decides this setting, also by leaving it out.
pub fn decides(setting: &str) -> bool {
    FLAGS.iter().any(|flag| setting_name(flag) == setting)
}

/// The settings in `file`.
pub fn settings(file: impl AsRef<[u8]>) -> Result<Vec<Setting>, String> {
    let mut given = read(&encoding_rs::UTF_8.decode(file.as_ref()).0)?;
    given.adopt_old_names();
    let file = given.text("config-file");
    if !file.is_empty() {
        return Err(format!("the member takes all its settings from {file:?}: name that file"));
    }
    if !table::all().any(|flag| given.is_given(flag.name)) {
        return Err("it has no flag, variable or key of a member".to_owned());
    }
    let values = FLAGS.into_iter().filter(|flag| given.is_given(flag)).map(|flag| (flag, value(&given, flag)));
    let values = values.filter(|(flag, value)| !(ZERO_IS_DEFAULT.contains(flag) && ["0", "0s"].contains(&&**value)));
    let setting = |(flag, value): (_, String)| {
        Setting::new(setting_name(flag), &value).ok_or_else(|| format!("--{flag}={value} cannot be simulated"))
    };
    values.map(setting).collect()
}

/// The value of a flag, as a scenario writes it.
fn value(given: &Settings, flag: &str) -> String {
    match table::find(flag).expect("it is a flag").kind {
        FlagType::Uint if flag == "auth-token-ttl" => format!("{}s", given.uint(flag)),
        FlagType::Uint | FlagType::Uint32 => given.uint(flag).to_string(),
        FlagType::Int => given.int(flag).to_string(),
        FlagType::Bool => given.bool(flag).to_string(),
        FlagType::Duration => Span(given.duration(flag).nanos.max(0).cast_unsigned()).to_string(),
        FlagType::FeatureGates => given.gate("InitialCorruptCheck").to_string(),
        _ => given.text(flag).to_owned(),
    }
}

fn read(text: &str) -> Result<Settings, String> {
    let documents = Vec::from_iter(text.split("\n---").filter_map(|document| yaml::read(document.as_bytes()).ok()));
    // The member's container is the one with the most flags and variables of a member.
    let launches = documents.iter().flat_map(|(root, _)| containers(root)).map(Launch::of_container);
    let mut launches = Vec::from_iter(launches);
    launches.sort_by_key(Launch::known);
    if let Some(launch) = launches.pop() {
        let (own, played) = (launch.settings()?, |of: &Settings| FLAGS.map(|flag| value(of, flag)));
        let mut others = launches.into_iter().filter_map(|other| other.settings().ok());
        if others.any(|other| other.is_given("name") && played(&other) != played(&own)) {
            return Err("it has members with different settings: name a file that has only one".to_owned());
        }
        return Ok(own);
    }
    let is_key = |line: &str| line.split_once(':').is_some_and(|(key, _)| table::find(key).is_some());
    if text.lines().any(is_key) || text.trim_start().starts_with('{') {
        return file::read(text.as_bytes()).map(|file| file.settings);
    }
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let text = Vec::from_iter(lines).join("\n").replace("\\\n", " ");
    let mut launch = Launch::default();
    for line in text.lines() {
        match line.split_once('=') {
            Some(("EnvironmentFile", file)) => launch.elsewhere = Some(file.to_owned()),
            Some(("Environment" | "ExecStart", rest)) => launch.add_words(rest),
            // The other commands of a unit are not the member.
            Some((key, _)) if key.starts_with("Exec") => {}
            _ => launch.add_words(line),
        }
    }
    launch.settings()
}

fn containers(node: &YamlNode) -> Vec<&YamlNode> {
    match node {
        YamlNode::Mapping(keys) if keys.contains_key("containers") => list(node, "containers").iter().collect(),
        YamlNode::Mapping(keys) => keys.values().flat_map(containers).collect(),
        YamlNode::List(items) => items.iter().flat_map(containers).collect(),
        YamlNode::Scalar(_) => Vec::new(),
    }
}

fn child<'a>(node: &'a YamlNode, key: &str) -> Option<&'a YamlNode> {
    if let YamlNode::Mapping(keys) = node { keys.get(key) } else { None }
}

fn list<'a>(node: &'a YamlNode, key: &str) -> &'a [YamlNode] {
    if let Some(YamlNode::List(items)) = child(node, key) { items } else { &[] }
}

fn scalar(node: &YamlNode) -> Option<&str> {
    if let YamlNode::Scalar(scalar) = node { Some(&scalar.text) } else { None }
}

/// True if the simulator must know the value of this flag.
fn is_needed(flag: &str) -> bool {
    flag == "config-file" || FLAGS.contains(&flag.trim_start_matches("experimental-"))
}

fn flag_of(variable: &str) -> String {
    variable.trim_start_matches("ETCD_").to_lowercase().replace('_', "-")
}

/// How a member's process is started.
#[derive(Default)]
struct Launch {
    words: Vec<String>,
    variables: BTreeMap<String, String>,
    /// Another place that has variables.
    elsewhere: Option<String>,
}

impl Launch {
    fn of_container(container: &YamlNode) -> Self {
        let elsewhere = child(container, "envFrom").map(|_| "envFrom".to_owned());
        let mut launch = Self { elsewhere, ..Self::default() };
        for variable in list(container, "env") {
            let [name, value] = ["name", "value"].map(|key| child(variable, key).and_then(scalar));
            let unknown = if child(variable, "valueFrom").is_some() { "$(valueFrom)" } else { "" };
            launch.variables.extend(name.map(|name| (name.to_owned(), value.unwrap_or(unknown).to_owned())));
        }
        let words = ["command", "args"].into_iter().flat_map(|key| list(container, key));
        words.filter_map(scalar).flat_map(str::lines).for_each(|line| launch.add_words(line));
        launch
    }

    /// Adds a line of a shell. No value that the simulator plays has a space, so quotes do not matter.
    fn add_words(&mut self, line: &str) {
        let line = line.replace(['"', '\'', '\\'], "");
        for word in line.split_whitespace().take_while(|word| !word.starts_with('#')) {
            match word.split_once('=').filter(|_| !word.starts_with('-')) {
                // As in `DAEMON_ARGS=--name=m1`.
                Some((name, flag)) if flag.starts_with("--") || (flag.is_empty() && !name.starts_with("ETCD_")) => {
                    self.variables.insert(name.into(), String::new());
                    self.words.push(flag.to_owned());
                }
                Some((name, value)) if name.starts_with("ETCD_") => {
                    drop(self.variables.insert(name.into(), value.into()))
                }
                _ => self.words.push(word.to_owned()),
            }
        }
    }

    /// The flags, each with its value if it has one.
    fn flags(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.words.iter().enumerate().filter_map(|(at, word)| {
            let flag = word.strip_prefix('-')?.trim_start_matches('-');
            let (name, value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let next = self.words.get(at + 1).map(String::as_str).filter(|next| !next.starts_with("--"));
            match table::find(name) {
                Some(known) if known.kind != FlagType::Bool => Some((name, value.or(next))),
                // A shell has options too, as in `sh -c`.
                None if !word.starts_with("--") || name.is_empty() => None,
                _ => Some((name, value)),
            }
        })
    }

    /// A word that may hide settings, such as `$EXTRA` among the flags, or that a member would not take.
    fn unread_word(&self) -> Option<&String> {
        let takes_value = |word: &str| {
            word.starts_with('-')
                && table::find(word.trim_start_matches('-')).is_some_and(|it| it.kind != FlagType::Bool)
        };
        let is_unread = |(at, word): &(usize, &String)| {
            let (before, earlier) = (&self.words[at - 1], &self.words[at.saturating_sub(2)]);
            let is_program = before.ends_with("etcd") || before.ends_with("quorate");
            let is_among_flags =
                (is_program || before.starts_with("--") || takes_value(earlier)) && !takes_value(before);
            let variable = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}', '(', ')']));
            let hides =
                variable.is_some_and(|name| name != "@" && self.variables.get(name).is_none_or(|it| !it.is_empty()));
            (is_among_flags && (hides || ["true", "false"].contains(&word.as_str())))
                || word.strip_suffix(':').is_some_and(|name| name.starts_with("ETCD_") && is_needed(&flag_of(name)))
        };
        self.words.iter().enumerate().skip(1).find(is_unread).map(|(_, word)| word)
    }

    fn known(&self) -> usize {
        self.flags().filter(|(name, _)| table::find(name).is_some()).count()
            + table::all().filter(|flag| self.variables.contains_key(&environment::variable(flag))).count()
    }

    fn settings(mut self) -> Result<Settings, String> {
        if let Some(place) = &self.elsewhere {
            return Err(format!("the member also takes variables from {place}: name a file that has its settings"));
        }
        if let Some(word) = self.unread_word() {
            return Err(format!("{word:?} cannot be read: write each setting as --flag=value or ETCD_NAME=value"));
        }
        // Only the platform knows a value such as `$(POD_IP)`. That is an error only if the simulator needs the value.
        let counts = |name: &str, value: &str| is_needed(name) || !value.contains(['$', '%']);
        let flags = self.flags().filter(|(name, value)| counts(name, value.unwrap_or_default()));
        let written = |(name, value)| match value {
            Some(value) => format!("--{name}={value}"),
            None => format!("--{name}"),
        };
        let mut settings = match flags::read(&Vec::from_iter(flags.map(written))) {
            Ok(ServerAction::Run(settings)) => settings,
            Ok(_) => return Err("its command line starts no member".to_owned()),
            Err(CommandLineError::Usage(why) | CommandLineError::Leftover(why)) => return Err(why),
        };
        self.variables.retain(|name, value| counts(&flag_of(name), value));
        match environment::apply(&mut settings, &self.variables).1 {
            Ok(()) => Ok(settings),
            Err(VariableError::Shadowed { name }) => Err(format!("{name}: {}", environment::SHADOWED)),
            Err(VariableError::Invalid(why)) => Err(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        settings(text).map(|all| Vec::from_iter(all.iter().map(Setting::to_string)).join(", "))
    }

    #[test]
    fn all_formats_give_the_same_settings() {
        for text in [
            "\u{feff}election-timeout: 2_500 # ms\r\n#heartbeat-interval: 1\r\npre-vote: no\r\nbackend-batch-interval: 90000000000\r\n",
            "{\n  \"election-timeout\": 2500,\n  \"pre-vote\": false,\n  \"backend-batch-interval\": 90000000000\n}",
            "ETCD_SNAPSHOT_COUNT=\nexport ETCD_ELECTION_TIMEOUT=\"2500\"\nETCD_PRE_VOTE=0\nARGS='--backend-batch-interval 1m30s'\n",
            "[Service]\nEnvironment=ETCD_PRE_VOTE=false\nExecStartPre=rm --force x\n\
             ExecStart=/bin/etcd --election-timeout 2500 \\\n --backend-batch-interval=90s",
            "kind: Pod\nspec:\n  containers:\n  - command: [etcd, \"--backend-batch-interval=90s\", --quota-backend-bytes=0]\n    \
             args:\n    - --election-timeout\n    - '2500'\n    - --listen-peer-urls=$(URL)\n    env:\n    \
             - {name: ETCD_PRE_VOTE, value: \"false\"}\n  - command: [sidecar, --election-timeout=1]\n",
        ] {
            let wanted = "election-timeout 2500, pre-vote false, flush-interval 90s";
            assert_eq!(read(text).as_deref(), Ok(wanted), "{text}");
        }
        let shipped = read(include_str!("../../../packaging/kubernetes/static-pod.yaml"));
        assert_eq!(shipped.as_deref(), Ok("snapshot-count 10000, experimental-initial-corrupt-check true"));
    }

    #[test]
    fn what_stops_a_member_or_hides_a_setting_is_refused() {
        assert_eq!(read("etcd --unsafe-no-fsync --data-dir d").as_deref(), Ok("unsafe-no-fsync true"));
        let unit = "Environment=ARGS=--pre-vote=false\nExecStart=/bin/etcd --name $NAME $ARGS";
        assert_eq!(read(unit).as_deref(), Ok("pre-vote false"));
        let compose = "services:\n  a:\n    command: etcd --pre-vote=false\n    environment:\n      ETCD_NAME: a";
        assert_eq!(read(compose).as_deref(), Ok("pre-vote false"));
        for (text, why) in [
            ("containers: [{args: [sh, -c, etcd --name a $EXTRA], env: [{name: EXTRA, value: x}]}]", "$EXTRA"),
            ("containers: [{command: [etcd, --pre-vote, 'false']}]", "cannot be read"),
            ("services:\n  a:\n    command: etcd --name a\n    environment:\n      ETCD_PRE_VOTE: 0", "ETCD_PRE_VOTE:"),
            ("containers: [{args: [--name=a]}]\n---\ncontainers: [{args: [--name=b, --pre-vote=false]}]", "different"),
            ("", "no flag"),
            ("kind: Service\n", "no flag"),
            ("ETCD_CONFIG_FILE=/etc/etcd.yml\nETCD_PRE_VOTE=true", "name that file"),
            ("election-timeout: 5s\n", "election-timeout"),
            ("ETCD_PRE_VOTE=yes", "invalid value"),
            ("etcd --election-timout=5000", "not defined"),
            ("ETCD_PRE_VOTE=true etcd --pre-vote=false", "shadowed"),
            ("EnvironmentFile=/etc/default/etcd\nExecStart=etcd --name a", "/etc/default/etcd"),
            ("containers: [{args: [--name=a], envFrom: []}]", "envFrom"),
            ("containers: [{args: [--election-timeout=$(TIMEOUT)]}]", "invalid value"),
            ("containers: [{env: [{name: ETCD_ELECTION_TIMEOUT, valueFrom: {}}]}]", "valueFrom"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(why)), "{text}: {:?}", read(text));
        }
    }
}
