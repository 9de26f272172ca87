//! Takes the settings of a scenario from a member's real configuration: its YAML file, an environment file, a systemd unit or
//! a pod's manifest.
//!
//! All these name a setting in one of four ways: `--name=value`, `ETCD_NAME=value`, `ETCD_NAME` followed by `value:`, or
//! `name: value` at the beginning of a line. So the text is read as words, whatever its format is.

use std::collections::BTreeMap;

use quorate_sim::scenario::Setting;
use quorate_sim::world::units::Span;

/// How a flag's value is written.
#[derive(Clone, Copy)]
enum Kind {
    Plain,
    Switch,
    Time,
    Seconds,
}

/// The flags that the simulator plays, with the names of their settings if those differ.
const FLAGS: [(&str, Kind, Option<&str>); 21] = [
    ("heartbeat-interval", Kind::Plain, None),
    ("election-timeout", Kind::Plain, None),
    ("snapshot-count", Kind::Plain, None),
    ("snapshot-catchup-entries", Kind::Plain, None),
    ("max-learners", Kind::Plain, None),
    ("max-request-bytes", Kind::Plain, None),
    ("quota-backend-bytes", Kind::Plain, None),
    ("compaction-batch-limit", Kind::Plain, None),
    ("auto-repair", Kind::Plain, None),
    ("pre-vote", Kind::Switch, None),
    ("fast-failover", Kind::Switch, None),
    ("strict-reconfig-check", Kind::Switch, None),
    ("unsafe-no-fsync", Kind::Switch, None),
    ("auto-join", Kind::Switch, None),
    ("auto-promote", Kind::Switch, None),
    ("initial-corrupt-check", Kind::Switch, Some("experimental-initial-corrupt-check")),
    ("scrub-interval", Kind::Time, None),
    ("corrupt-check-time", Kind::Time, None),
    ("compaction-sleep-interval", Kind::Time, None),
    ("backend-batch-interval", Kind::Time, Some("flush-interval")),
    ("auth-token-ttl", Kind::Seconds, None),
];

/// With 0, these flags have their defaults.
const ZERO_IS_DEFAULT: [&str; 4] =
    ["quota-backend-bytes", "compaction-batch-limit", "compaction-sleep-interval", "backend-batch-interval"];

/// A file with none of these and none of [`FLAGS`] is no configuration of a member.
const USUAL_FLAGS: [&str; 4] = ["data-dir", "listen-client-urls", "advertise-client-urls", "initial-cluster"];

/// True if a configuration decides this setting, also by leaving it out.
pub fn decides(setting: &str) -> bool {
    FLAGS.iter().any(|(flag, _, other)| other.unwrap_or(flag) == setting)
}

/// The settings in `text`.
pub fn settings(text: &str) -> Result<Vec<Setting>, String> {
    let given = values(text);
    if let Some(file) = given.get("config-file") {
        return Err(format!("the member takes all its settings from {file:?}: name that file"));
    }
    if !FLAGS.iter().map(|(flag, ..)| flag).chain(&USUAL_FLAGS).any(|flag| given.contains_key(*flag)) {
        return Err("it has no flag, variable or key of a member".to_owned());
    }
    let mut settings = Vec::new();
    for (flag, kind, other) in FLAGS {
        let Some(&value) = given.get(flag) else { continue };
        if !(ZERO_IS_DEFAULT.contains(&flag) && ["0", "0s"].contains(&value)) {
            let setting = in_scenario_words(kind, value).and_then(|value| Setting::new(other.unwrap_or(flag), &value));
            settings.push(setting.ok_or_else(|| format!("{flag} has the value {value:?}, which cannot be played"))?);
        }
    }
    Ok(settings)
}

fn in_scenario_words(kind: Kind, value: &str) -> Option<String> {
    Some(match kind {
        Kind::Plain => value.to_owned(),
        Kind::Seconds => format!("{value}s"),
        Kind::Switch => match &*value.to_lowercase() {
            "" | "1" | "t" | "true" | "yes" | "y" | "on" => "true".to_owned(),
            "0" | "f" | "false" | "no" | "n" | "off" => "false".to_owned(),
            _ => return None,
        },
        // The YAML file has nanoseconds.
        Kind::Time => {
            let with_unit = || u64::try_from(value.parse::<jiff::SignedDuration>().ok()?.as_nanos()).ok();
            Span(value.parse().ok().or_else(with_unit)?).to_string()
        }
    })
}

/// The value of each flag that `text` names. As for a member, the last one counts, and a flag counts before a variable.
fn values(text: &str) -> BTreeMap<String, &str> {
    let text = text.trim_start_matches('\u{feff}');
    let is_gap = |letter: char| letter.is_whitespace() || "\"',[]{}\\".contains(letter);
    let (mut words, mut keys, mut variables, mut flags) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (number, line) in text.lines().enumerate() {
        let on_line = line.split(is_gap).filter(|word| !["", ":", "-"].contains(word));
        let on_line = Vec::from_iter(on_line.take_while(|word| !word.starts_with(['#', ';'])));
        // In a pod, or below `client-transport-security`, a key means something else.
        let is_top = !line.starts_with(char::is_whitespace) || text.starts_with('{');
        keys.extend(on_line.windows(2).filter(|_| is_top).map(|pair| (pair[0].trim_end_matches(':'), pair[1])));
        words.extend(on_line.into_iter().map(|word| (number, word.trim_start_matches("Environment="))));
    }
    for (at, &(line, word)) in words.iter().enumerate() {
        let next = |ahead: usize| words.get(at + ahead).map_or("", |(_, word)| *word);
        // A quote splits `name="value"`.
        let beside = words.get(at + 1).filter(|(its, word)| *its == line && !word.contains('=')).map(|(_, word)| *word);
        let (name, value) = match word.split_once('=').or(word.strip_suffix(':').map(|name| (name, ""))) {
            Some((name, "")) => (name, beside),
            Some((name, value)) => (name, Some(value)),
            None if FLAGS.iter().any(|(flag, kind, _)| word.ends_with(flag) && matches!(kind, Kind::Switch)) => {
                (word, Some(""))
            }
            None => (word, Some(next(if next(1).trim_end_matches(':') == "value" { 2 } else { 1 }))),
        };
        flags.extend(name.strip_prefix("--").zip(value));
        variables.extend(name.strip_prefix("ETCD_").zip(value));
    }
    let flag = |name: &str| name.to_lowercase().replace('_', "-").trim_start_matches("experimental-").to_owned();
    [keys, variables, flags].into_iter().flatten().map(|(name, value)| (flag(name), value)).collect()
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
            "\u{feff}election-timeout: 2500 # ms\r\n#heartbeat-interval: 1\r\npre-vote: no\r\nbackend-batch-interval: 90000000000\r\n",
            "{\n  \"election-timeout\": 2500,\n  \"pre-vote\": false,\n  \"backend-batch-interval\": 90000000000\n}",
            "ETCD_SNAPSHOT_COUNT=\nexport ETCD_ELECTION_TIMEOUT=\"2500\"\nETCD_PRE_VOTE=0\nETCD_BACKEND_BATCH_INTERVAL='1m30s'\n",
            "[Service]\nEnvironment=ETCD_PRE_VOTE=false\nExecStart=/bin/etcd --election-timeout 2500 \\\n --backend-batch-interval=90s",
            "kind: Pod\nspec:\n  containers:\n  - command: [etcd, \"--backend-batch-interval=90s\", --quota-backend-bytes=0]\n    \
             args:\n    - --election-timeout\n    - '2500'\n    env:\n    - name: ETCD_PRE_VOTE\n      value: \"false\"\n    \
             - {name: ETCD_ELECTION_TIMEOUT, value: '1'}\n",
        ] {
            assert_eq!(
                read(text).as_deref(),
                Ok("election-timeout 2500, pre-vote false, flush-interval 90s"),
                "{text}"
            );
        }
    }

    #[test]
    fn what_cannot_be_played_is_refused() {
        assert_eq!(read("etcd --unsafe-no-fsync --data-dir d").as_deref(), Ok("unsafe-no-fsync true"));
        for (text, why) in [
            ("", "no flag"),
            ("kind: Service\n", "no flag"),
            ("ETCD_CONFIG_FILE=/etc/etcd.yml\nETCD_PRE_VOTE=true", "name that file"),
            ("- --election-timeout=$(TIMEOUT)", "cannot be played"),
            ("- name: ETCD_ELECTION_TIMEOUT\n  valueFrom: {}", "cannot be played"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(why)), "{text}");
        }
    }
}
