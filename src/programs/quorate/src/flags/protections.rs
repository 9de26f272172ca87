//! Refuses to start a member if a setting that asks for a protection would be ignored.
//!
//! etcd ignores unknown keys and variables, and everything beside a configuration file. Real installations rely on
//! that: Kubernetes and container images set `ETCD_*` variables of their own, and old files have old keys. So only the
//! settings in `PROTECTIONS` are held to a stricter rule. `config` then checks that the accepted settings take effect.

use std::collections::BTreeMap;

use super::environment::{self, variable};
use super::file::{ConfigFile, FileWarning, file_key};
use super::table::{self, Flag};
use super::yaml::YamlWarning;
use super::{Origin, Settings};

/// The flags without which a member is more open, or has no backup.
const PROTECTIONS: &[&str] = &[
    "cert-file",
    "auto-tls",
    "trusted-ca-file",
    "client-cert-auth",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-crl-file",
    "peer-cert-file",
    "peer-auto-tls",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-crl-file",
    "cipher-suites",
    "tls-min-version",
    "host-whitelist",
    "archive",
    "archive-recipients",
    "desired-state-file",
    "prefix-limits-file",
    "audit-log-outputs",
    "audit-read-prefixes",
];

/// Protections that another flag puts in force too, whatever their own value. A CA file demands certificates, and any
/// certificate encrypts.
const MET_BY: &[(&str, &str)] = &[
    ("client-cert-auth", "trusted-ca-file"),
    ("peer-client-cert-auth", "peer-trusted-ca-file"),
    ("auto-tls", "cert-file"),
    ("peer-auto-tls", "peer-cert-file"),
    ("cert-file", "cert-file"),
    ("peer-cert-file", "peer-cert-file"),
];

/// The end of the names of the file's two sections for TLS.
const TLS_SECTION: &str = "-transport-security";

/// A name resembles a protection if at most one in so many letters is wrong, missing or added.
const LETTERS_PER_TYPO: usize = 5;

/// Fails if an unknown variable resembles a protection that `settings` lack. Their old names must be adopted.
pub fn check_variables(settings: &Settings, variables: &BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in variables {
        let upper = name.to_uppercase();
        let Some(rest) = upper.strip_prefix("ETCD_").or_else(|| upper.strip_prefix("QUORATE_")) else { continue };
        if matches!(value.as_str(), "" | "false" | "0") || table::all().any(|flag| variable(flag) == *name) {
            continue;
        }
        if let Some(flag) = resembled(rest).filter(|flag| !is_in_force(settings, flag)) {
            let meant = variable(flag);
            return Err(format!("the variable {name} is unknown, and {meant} is not set: rename it, or unset it"));
        }
    }
    Ok(())
}

/// Fails if the member would lack a protection that `file`, or `flags` and `variables` beside it, ask for. Otherwise returns
/// the names of the flags and variables that are ignored.
pub fn check_file(
    file: &ConfigFile,
    flags: &Settings,
    variables: &BTreeMap<String, String>,
) -> Result<Vec<String>, String> {
    let mut used = file.settings.clone();
    used.adopt_old_names();
    file.warnings.iter().try_for_each(|warning| check_warning(&used, warning))?;

    let (mut of_variables, mut names) = (Settings::defaults(), Vec::new());
    // An invalid variable does not keep the other variables from being read.
    let _ = environment::apply(&mut of_variables, variables);
    for mut beside in [flags.clone(), of_variables] {
        beside.adopt_old_names();
        let is_ignored = |flag: &&Flag| beside.is_given(flag.name) && beside.get(flag.name).0 != used.get(flag.name).0;
        for flag in table::all().filter(is_ignored).filter(|flag| flag.name != "config-file") {
            let is_variable = beside.origin(flag.name) == Origin::Environment;
            let given = if is_variable { variable(flag) } else { format!("--{}", flag.name) };
            if protects(&beside, &used, flag) && !is_met_otherwise(&used, flag) {
                return Err(format!("{given} has no effect beside a configuration file: set {}", place(flag)));
            }
            names.push(given);
        }
    }
    check_variables(&used, variables).map(|()| names)
}

/// True if a member is more open, or keeps less data, with the value of `flag` in `used` than with that in `asked`.
fn protects(asked: &Settings, used: &Settings, flag: &Flag) -> bool {
    match flag.name {
        "enable-v2" | "v2-allow-anonymous" => used.bool(flag.name),
        "auto-repair" => asked.text(flag.name) == "off",
        "archive-retention" => !used.text("archive").is_empty() && asked.duration(flag.name) > used.duration(flag.name),
        name => PROTECTIONS.contains(&name) && asked.differs(flag),
    }
}

fn is_met_otherwise(settings: &Settings, flag: &Flag) -> bool {
    MET_BY.iter().any(|(protection, other)| *protection == flag.name && !settings.text(other).is_empty())
}

fn is_in_force(settings: &Settings, flag: &Flag) -> bool {
    settings.differs(flag) || is_met_otherwise(settings, flag)
}

fn check_warning(used: &Settings, warning: &FileWarning) -> Result<(), String> {
    match warning {
        FileWarning::Unknown { key, is_set: true, .. } => match resembled(key) {
            Some(flag) if !is_in_force(used, flag) => Err(format!("the key {key} is unknown: set {}", place(flag))),
            // The name of a flag says what is meant. Any other key there may be a protection that does not exist.
            None if key.contains(TLS_SECTION) && table::find(last_key(key)).is_none() => {
                Err(format!("the key {key} is unknown: correct it, or remove it"))
            }
            _ => Ok(()),
        },
        FileWarning::Yaml(YamlWarning::Twice { key, line })
            if key.ends_with(TLS_SECTION) || resembled(key).is_some() =>
        {
            Err(format!("line {line}: the key {key} is given twice, and only the last would count: keep one"))
        }
        FileWarning::Yaml(YamlWarning::FurtherDocument { line }) => {
            Err(format!("line {line}: the settings after --- would be ignored: remove that line, or the settings"))
        }
        _ => Ok(()),
    }
}

fn protections() -> impl Iterator<Item = &'static Flag> {
    PROTECTIONS.iter().map(|name| table::find(name).expect("each protection is a flag"))
}

/// Where a flag belongs in the file.
fn place(flag: &Flag) -> String {
    match file_key(flag).rsplit_once('.') {
        Some((section, key)) => format!("{key} under {section} in the file"),
        None => format!("{} at the top level of the file", flag.name),
    }
}

/// The closest protection that `name` resembles: it contains the protection's flag or key, has it with a few typos, or
/// has it with one of three or more words left out. `name` may be the path of a key.
fn resembled(name: &str) -> Option<&'static Flag> {
    let letters = |name: &str| name.to_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "");
    let (path, own) = (letters(name), letters(last_key(name)));
    let resembles = |known: &str| {
        let (whole, words) = (letters(known), Vec::from_iter(known.split('-')));
        let typos_max = whole.len() / LETTERS_PER_TYPO;
        // `ETCD_CLIENT_CERT` is a name that scripts use for their own certificate, so the last word may not be missing.
        let lacks_word = |place: usize| {
            let rest = [&words[..place], &words[place + 1..]].concat();
            // Without its first word, the flag of the audit log is that of the other log.
            rest.concat() == own && rest != ["log", "outputs"]
        };
        // Kubernetes and scripts have names of their own that contain one word, such as `ETCD_ARCHIVE_PORT`.
        words.len() > 1 && own.contains(&whole)
            || own.len().abs_diff(whole.len()) <= typos_max && strsim::osa_distance(&own, &whole) <= typos_max
            || words.len() >= 3 && (0..words.len() - 1).any(lacks_word)
    };
    let distance = |known: &str| strsim::osa_distance(&path, &letters(known));
    let similar = protections().filter(|flag| resembles(flag.name) || resembles(last_key(file_key(flag))));
    let is_of_other_side = |flag: &Flag| flag.name.contains("peer") != path.contains("peer");
    similar.min_by_key(|flag| (is_of_other_side(flag), distance(flag.name).min(distance(file_key(flag)))))
}

fn last_key(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::{ServerAction, file, read};
    use super::*;

    fn variables(line: &str) -> BTreeMap<String, String> {
        let pairs = line.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn with_variables(line: &str) -> Result<(), String> {
        let mut settings = Settings::defaults();
        environment::apply(&mut settings, &variables(line)).1.unwrap();
        check_variables(&settings, &variables(line))
    }

    fn ignored_beside(text: &str, flags: &str, others: &str) -> Result<Vec<String>, String> {
        let words = Vec::from_iter(flags.split_whitespace().map(str::to_owned));
        let Ok(ServerAction::Run(flags)) = read(&words) else { panic!("{flags} is refused") };
        check_file(&file::read(text.as_bytes()).unwrap(), &flags, &variables(others))
    }

    fn with_file(text: &str, flags: &str, others: &str) -> Result<(), String> {
        ignored_beside(text, flags, others).map(drop)
    }

    #[test]
    fn a_protection_that_is_in_force_may_be_asked_for_anywhere() {
        for (section, side, variable) in [("client", "", "ETCD_"), ("peer", "peer-", "ETCD_PEER_")] {
            let (demand, as_variable) = (format!("{side}client-cert-auth"), format!("{variable}CLIENT_CERT_AUTH=true"));
            let file =
                |more: &str| format!("{section}-transport-security: {{cert-file: c, trusted-ca-file: ca{more}}}");
            let other = if side.is_empty() { "peer" } else { "client" };
            for (text, flags, others) in [
                (file(&format!(", {section}-client-cert-auth: true, log-level: info")), "", ""),
                (format!("{}\n{demand}: true", file("")), "", ""),
                (file(""), &*format!("--{demand}"), ""),
                (file(""), "", &*as_variable),
            ] {
                assert_eq!(with_file(&text, flags, others), Ok(()), "{text}");
                assert!(with_file(&text.replace(", trusted-ca-file: ca", ""), flags, others).is_err(), "{text}");
            }
            assert!(with_file(&file("").replace(section, other), "", &as_variable).is_err());
            assert_eq!(
                with_file(&file(", cert-file: c"), &format!("--{side}auto-tls --{side}cert-file=d"), ""),
                Ok(())
            );
            assert!(with_file(&file(""), &format!("--{side}trusted-ca-file=other"), "").is_err());
        }
    }

    #[test]
    fn no_setting_beside_the_file_is_dropped_in_silence() {
        for (text, others) in [
            ("name: a", "ETCD_ARCHIVE=/b"),
            ("archive: /a", "ETCD_ARCHIVE=/b"),
            ("name: a", "QUORATE_ARCHIVE=/b"),
            ("archive: /a", "ETCD_ARCHIVE_RETENTION=100h"),
            ("name: a", "ETCD_AUTO_REPAIR=off"),
            ("v2-allow-anonymous: true", "ETCD_V2_ALLOW_ANONYMOUS=false"),
        ] {
            assert!(with_file(text, "", others).expect_err(others).contains(others.split('=').next().unwrap()));
        }
        let others = "ETCD_ARCHIVE=/a ETCD_ARCHIVE_RETENTION=1h ETCD_AUTO_JOIN=true ETCD_CONFIG_FILE=f";
        let ignored = ignored_beside("archive: /a", "--name=b --config-file=f", others).unwrap();
        assert_eq!(ignored, ["--name", "ETCD_AUTO_JOIN", "ETCD_ARCHIVE_RETENTION"]);
    }

    #[test]
    fn a_misspelt_variable_of_a_protection_is_refused() {
        for (name, meant) in [
            ("ETCD_ARCHIVE_RECIPIENT", "ETCD_ARCHIVE_RECIPIENTS"),
            ("QUORATE_ARCHIVE_RECIPIENTS", "ETCD_ARCHIVE_RECIPIENTS"),
            ("ETCD_CLIENT_TRUSTED_CA_FILE", "ETCD_TRUSTED_CA_FILE"),
            ("ETCD_PEER_CERT_AUTH", "ETCD_PEER_CLIENT_CERT_AUTH"),
            ("ETCD_CLIENT_AUTH", "ETCD_CLIENT_CERT_AUTH"),
            ("ETCD_PEER_ALLOWED_CN", "ETCD_PEER_CERT_ALLOWED_CN"),
            ("etcd_client_cert_auth", "ETCD_CLIENT_CERT_AUTH"),
        ] {
            let why = with_variables(&format!("{name}=true")).expect_err(name);
            assert!(why.contains(name) && why.contains(&format!(" {meant} ")), "{why}");
            assert_eq!(with_variables(&format!("{name}=true {meant}=true")), Ok(()));
            assert_eq!(with_variables(&format!("{name}=")), Ok(()));
        }
    }

    #[test]
    fn the_variables_of_kubernetes_and_of_images_are_accepted() {
        for name in "SERVICE_HOST SERVICE_PORT_CLIENT PORT PORT_2379_TCP_ADDR CLIENT_PORT CLIENT_SERVICE_HOST PEER_PORT \
             ARCHIVE_SERVICE_HOST VERSION ROOT_PASSWORD CONF_FILE CFG_FILE NEW_MEMBERS_ENV_FILE ON_K8S CERT_DIR CACERT CLIENT_CERT"
            .split_whitespace()
        {
            assert_eq!(with_variables(&format!("ETCD_{name}=x")), Ok(()));
        }
    }

    #[test]
    fn a_protection_that_the_file_would_lose_is_refused() {
        for (text, said) in [
            ("client-cert-auth: true", "set client-cert-auth under client-transport-security"),
            ("peer-cert-allowed-cn: [a]", "set allowed-cn under peer-transport-security"),
            ("peer-crl-file: a", "set crl-file under peer-transport-security"),
            ("peer-transport-securty: {trusted-ca-file: a}", "set trusted-ca-file under peer-transport-security"),
            ("client-transport-security: {verify: true}", "client-transport-security.verify is unknown"),
            ("client-transport-security: {tls-min-version: TLS1.3}", "set tls-min-version at the top level"),
            ("archive-recipient: a", "set archive-recipients at the top level"),
            ("peer-transport-security: {auto-tls: true}\npeer-transport-security: {}", "line 2: the key"),
            ("name: a\n---\narchive-recipients: a", "line 2: the settings after"),
        ] {
            let why = with_file(text, "", "").expect_err(text);
            assert!(why.contains(said), "{why}");
        }
        for text in ["client-cert-auth: false\ntrusted-ca-file:", "listen-metric-urls: a\nname: a\nname: b\n---\n"] {
            assert_eq!(with_file(text, "", ""), Ok(()));
        }
    }

    #[test]
    fn a_protection_beside_the_file_must_be_in_the_file_too() {
        for (flags, others, given) in [
            ("--trusted-ca-file=ca", "", "--trusted-ca-file "),
            ("--ca-file=ca", "", "--trusted-ca-file "),
            ("", "ETCD_TRUSTED_CA_FILE=ca ETCD_MAX_WALS=many", "ETCD_TRUSTED_CA_FILE "),
            ("", "ETCD_TRUST_CA_FILE=ca", "the variable ETCD_TRUST_CA_FILE "),
        ] {
            assert!(with_file("name: a", flags, others).expect_err(given).starts_with(given));
            assert_eq!(with_file("client-transport-security: {trusted-ca-file: ca}", flags, others), Ok(()));
        }
        assert!(with_file("name: a", "--enable-v2=false", "").is_err());
        assert_eq!(with_file("name: a", "--name=b --client-cert-auth=false", "ETCD_DATA_DIR=c"), Ok(()));
    }
}
