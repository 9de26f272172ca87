//! Takes the settings of a scenario from a member's real configuration: its YAML file, an environment file, a systemd unit, a
//! pod's manifest or a Compose file. A line or a key that is not understood is refused.
//!
//! This file only finds the command line and the variables in a unit or a manifest. The server's own readers interpret them
//! and the YAML file, so a scenario gets the values that a member would get, and the same errors.

use std::collections::BTreeMap;

use quorate_settings::flags::environment::{self, VariableError};
use quorate_settings::flags::file::FileWarning;
use quorate_settings::flags::value::FlagType;
use quorate_settings::flags::yaml::{self, YamlNode};
use quorate_settings::flags::{self, CommandLineError, ServerAction, Settings, file, table};
use quorate_sim::cluster::settings::Setting;
use quorate_sim_world::units::Span;

/// The flags that the simulator plays.
const FLAGS: [&str; 22] = [
    "auto-compaction-when-full",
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
    let mut launches =
        Vec::from_iter(documents.iter().flat_map(|(root, _)| containers(root)).map(Launch::of_container));
    for (root, _) in &documents {
        if let Some(YamlNode::Mapping(services)) = child(root, "services") {
            launches.extend(services.values().map(Launch::of_service));
        }
    }
    launches.sort_by_key(Launch::known);
    if let Some(launch) = launches.pop() {
        let (own, played) = (launch.settings()?, |of: &Settings| FLAGS.map(|flag| value(of, flag)));
        for other in launches {
            // A sidecar has flags of its own, which no member would take.
            let is_member = other.words.iter().any(|it| is_program(it)) || other.variables.contains_key("ETCD_NAME");
            let other = if is_member { Some(other.settings()?) } else { other.settings().ok() };
            if other.is_some_and(|other| other.is_given("name") && played(&other) != played(&own)) {
                return Err("it has members with different settings: name a file that has only one".to_owned());
            }
        }
        return Ok(own);
    }
    let has_keys = |(root, _): &(YamlNode, _)| matches!(root, YamlNode::Mapping(keys) if keys.keys().all(|key| !key.contains('=')));
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with(['#', ';']));
    let is_yaml = lines.clone().next().is_some_and(|line| line.contains(": ") && !line.contains('='));
    if is_yaml || documents.iter().any(has_keys) {
        let file = file::read(text.as_bytes())?;
        // Other programs, such as k3s, share some keys with etcd, and have other defaults.
        let unknown = file.warnings.iter().find_map(|warning| match warning {
            // etcd's sample file has a flag that no file can set.
            FileWarning::Unknown { key, is_set: true, .. } if key != "discovery-fallback" => Some(key),
            _ => None,
        });
        return unknown.map_or(Ok(file.settings), |key| {
            Err(format!("it is no configuration file of etcd, which has no key {key:?}"))
        });
    }
    let text = Vec::from_iter(lines).join("\n").replace("\\\n", " ");
    let is_unit = text.lines().any(|line| line == "[Service]" || line.starts_with("ExecStart"));
    if is_unit { Launch::of_unit(&text) } else { Launch::of_variables(&text) }?.settings()
}

fn words(line: &str) -> Result<Vec<String>, String> {
    shell_words::split(line).map_err(|error| format!("{line:?} cannot be read: {error}"))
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

fn is_program(word: &str) -> bool {
    word.ends_with("etcd") || word.ends_with("quorate")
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

    fn of_service(service: &YamlNode) -> Self {
        let elsewhere = ["env_file", "extends", "<<"].into_iter().find(|key| child(service, key).is_some());
        let mut launch = Self { elsewhere: elsewhere.map(str::to_owned), ..Self::default() };
        // Without a value, a variable comes from the shell that runs Compose.
        let mut set = |name: &str, value: Option<&str>| {
            launch.variables.insert(name.to_owned(), value.unwrap_or("$(from the shell)").to_owned())
        };
        if let Some(YamlNode::Mapping(variables)) = child(service, "environment") {
            variables.iter().for_each(|(name, value)| _ = set(name, scalar(value).filter(|it| !it.is_empty())));
        }
        for pair in list(service, "environment").iter().filter_map(scalar) {
            let (name, value) = pair.split_once('=').unzip();
            set(name.unwrap_or(pair), value);
        }
        let words = ["entrypoint", "command"]
            .into_iter()
            .flat_map(|key| child(service, key).into_iter().chain(list(service, key)));
        words.filter_map(scalar).flat_map(str::lines).for_each(|line| launch.add_words(line));
        launch
    }

    /// Reads an environment file.
    fn of_variables(text: &str) -> Result<Self, String> {
        let mut launch = Self { words: vec!["etcd".to_owned()], ..Self::default() };
        for line in text.lines().filter(|line| !line.starts_with('[')) {
            let words = words(line.strip_prefix("export ").unwrap_or(line))?;
            let Some((name, first)) = words
                .first()
                .and_then(|word| word.split_once('='))
                .filter(|(_, first)| !first.is_empty() || words.len() == 1)
            else {
                return Err(format!("{line:?} cannot be read: write each variable as NAME=value, without spaces"));
            };
            if words[1..].iter().any(|word| word.contains('=') && !word.starts_with('-')) {
                return Err(format!("{line:?} cannot be read: write each variable on a line of its own"));
            }
            let value = [&[first.to_owned()], &words[1..]].concat().join(" ");
            let earlier = launch.variables.get(name).map_or("", String::as_str);
            let value =
                value.replace(&format!("${{{name}}}"), earlier).replace(&format!("${name} "), &format!("{earlier} "));
            launch.variables.insert(name.to_owned(), value);
        }
        // As in `DAEMON_ARGS=--name=m1`.
        let is_flag = |word: &str| {
            let name = word.strip_prefix('-').and_then(|flag| flag.split('=').next());
            name.is_some_and(|name| name.starts_with('-') || table::find(name).is_some())
        };
        let flags = launch.variables.extract_if(.., |_, value| value.split_whitespace().any(is_flag));
        Vec::from_iter(flags).iter().for_each(|(_, flags)| launch.add_words(flags));
        Ok(launch)
    }

    /// Reads a systemd unit, which may be followed by its drop-ins. An empty value undoes the earlier ones.
    fn of_unit(text: &str) -> Result<Self, String> {
        let (mut launch, mut command) = (Self::default(), None);
        for line in text.lines().filter(|line| !line.starts_with('[')) {
            let pair = line.split_once('=').filter(|_| !line.starts_with('-'));
            let (key, value) =
                pair.ok_or_else(|| format!("{line:?} is no line of a unit: is a \\ missing before it?"))?;
            match (key.trim(), value.trim()) {
                ("ExecStart", "") if command.is_none() => {
                    return Err("it is a drop-in, and its unit may set variables: name the output of `systemctl cat`"
                        .to_owned());
                }
                ("ExecStart", line) => command = Some(words(line)?),
                ("Environment", "") => launch.variables.clear(),
                ("Environment", line) => {
                    for pair in words(line)? {
                        let why =
                            || format!("{line:?} cannot be read: write each variable as NAME=value, without spaces");
                        let (name, value) = pair.split_once('=').ok_or_else(why)?;
                        launch.variables.insert(name.to_owned(), value.to_owned());
                    }
                }
                ("EnvironmentFile", file) => launch.elsewhere = Some(file.to_owned()).filter(|file| !file.is_empty()),
                ("UnsetEnvironment" | "PassEnvironment", _) => return Err(format!("{key} cannot be simulated")),
                _ => {}
            }
        }
        for word in command.into_iter().flatten() {
            let value = word.strip_prefix('$').and_then(|name| launch.variables.get(name.trim_matches(['{', '}'])));
            launch.add_words(&value.cloned().unwrap_or(word));
        }
        Ok(launch)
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
            let is_among_flags =
                (is_program(before) || before.starts_with("--") || takes_value(earlier)) && !takes_value(before);
            let variable = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}', '(', ')']));
            let hides =
                variable.is_some_and(|name| name != "@" && self.variables.get(name).is_none_or(|it| !it.is_empty()));
            is_among_flags && (hides || ["true", "false"].contains(&word.as_str()))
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
            "name: shop\nservices:\n  a:\n    command: etcd --backend-batch-interval=90s\n    environment:\n      \
             ETCD_ELECTION_TIMEOUT: 2500\n      ETCD_PRE_VOTE: 'false'\n  web:\n    environment: [A=1]\n",
            "[Service]\nEnvironment=OLD=--snapshot-count=5\nExecStart=/bin/etcd --heartbeat-interval=7 $OLD\n[Service]\nExecStart=\n\
             Environment = ETCD_PRE_VOTE=false\nExecStart=/bin/etcd --election-timeout=2500 --backend-batch-interval=90s",
            "[member]\nA=\"\\\n --election-timeout=2500\"\nA=\"$A --pre-vote=false\"\nB=' --backend-batch-interval=90s'",
            "discovery-fallback: proxy\nelection-timeout: 2500\npre-vote: false\nbackend-batch-interval: 90000000000",
        ] {
            let wanted = "election-timeout 2500, pre-vote false, flush-interval 90s";
            assert_eq!(read(text).as_deref(), Ok(wanted), "{text}");
        }
        let shipped = read(include_str!("../../../packaging/kubernetes/static-pod.yaml"));
        assert_eq!(shipped.as_deref(), Ok("snapshot-count 10000, experimental-initial-corrupt-check true"));
    }

    #[test]
    fn what_stops_a_member_or_hides_a_setting_is_refused() {
        assert_eq!(read("ARGS=--unsafe-no-fsync --data-dir d").as_deref(), Ok("unsafe-no-fsync true"));
        let unit = "Environment=ARGS=--pre-vote=false\nExecStart=/bin/etcd --name $NAME $ARGS";
        assert_eq!(read(unit).as_deref(), Ok("pre-vote false"));
        let compose = "services:\n  a:\n    command: etcd --pre-vote=false\n    environment:\n      ETCD_NAME: a";
        assert_eq!(read(compose).as_deref(), Ok("pre-vote false"));
        for (text, why) in [
            ("containers: [{args: [sh, -c, etcd --name a $EXTRA], env: [{name: EXTRA, value: x}]}]", "$EXTRA"),
            ("containers: [{command: [etcd, --pre-vote, 'false']}]", "cannot be read"),
            ("services:\n  a:\n    command: etcd --name a\n    environment:\n      ETCD_PRE_VOTE:", "invalid value"),
            ("services:\n  a:\n    command: etcd --name a\n    env_file: a.env", "env_file"),
            ("data-dir: /k3s\netcd-arg:\n  - election-timeout=5000\n", "etcd-arg"),
            ("ETCD_NAME=a\nETCD_ELECTION_TIMEOUT = 5000", "without spaces"),
            ("ETCD_NAME=a\nETCD_ELECTION_TIMEOUT= 5000", "without spaces"),
            ("[Service]\nExecStart=\nExecStart=/bin/etcd --name a", "drop-in"),
            ("containers: [{args: [--name=a]}]\n---\ncontainers: [{args: [--name=b, --pre-vote=false]}]", "different"),
            ("export ETCD_NAME=a ETCD_ELECTION_TIMEOUT=5000", "line of its own"),
            ("ETCD_NAME=a\nARGS='--election-timout=5000 --pre-vote=false'", "not defined"),
            ("ETCD_NAME=a\nARGS='$MORE --pre-vote=false'", "$MORE"),
            ("ExecStart=/bin/etcd --name=a\n --election-timeout=5000", "missing before it"),
            ("Environment=ETCD_PRE_VOTE = false\nExecStart=/bin/etcd --name=a", "without spaces"),
            (
                "services:\n  a:\n    command: etcd --name a --pre-vote\n  b:\n    command: etcd\n    env_file: b",
                "env_file",
            ),
            ("", "no flag"),
            ("kind: Service\n", "no configuration file"),
            ("ETCD_CONFIG_FILE=/etc/etcd.yml\nETCD_PRE_VOTE=true", "name that file"),
            ("election-timeout: 5s\n", "election-timeout"),
            ("ETCD_PRE_VOTE=yes", "invalid value"),
            ("ExecStart=etcd --election-timout=5000", "not defined"),
            ("Environment=ETCD_PRE_VOTE=true\nExecStart=etcd --pre-vote=false", "shadowed"),
            ("EnvironmentFile=/etc/default/etcd\nExecStart=etcd --name a", "/etc/default/etcd"),
            ("containers: [{args: [--name=a], envFrom: []}]", "envFrom"),
            ("containers: [{args: [--election-timeout=$(TIMEOUT)]}]", "invalid value"),
            ("containers: [{env: [{name: ETCD_ELECTION_TIMEOUT, valueFrom: {}}]}]", "valueFrom"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(why)), "{text}: {:?}", read(text));
        }
    }
}
