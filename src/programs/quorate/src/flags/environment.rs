//! Reads settings from `ETCD_*` variables, by etcd's rules. The environment is not read if there is a configuration
//! file.
//!
//! The variable of `--some-flag` is `ETCD_SOME_FLAG`. An empty variable counts as unset. If a flag and its variable
//! have different values, the program ends with an error, as etcd does since 3.4. Equal values get a warning, as in
//! etcd 3.3, because the service files in many guides pass each variable on as a flag.

use std::collections::BTreeMap;

use quorate_types::Quoted;
use quorate_types::secrets::{shown_unknown, shown_value};

use super::table::{self, Flag};
use super::{Origin, Settings};

/// A log line about a variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VariableNotice {
    /// The variable became a setting.
    Used {
        /// The name of the variable.
        name: String,
        /// The value of the variable.
        value: String,
    },
    /// The variable has the same value as its flag.
    Repeated {
        /// The name of the variable.
        name: String,
    },
    /// The variable begins with `ETCD_`, but belongs to no flag.
    Unknown {
        /// The variable, as `NAME=***`.
        variable: String,
    },
    /// `ETCD_VERSION`, which many container images set to a release. It is not treated as the variable of `--version`.
    Special {
        /// The name of the variable.
        name: String,
        /// The value of the variable.
        value: String,
    },
}

impl VariableNotice {
    /// Logs the notice.
    pub fn log(&self) {
        match self {
            VariableNotice::Used { name, value } => {
                tracing::info!(variable_name = name, variable_value = value, "recognized and used environment variable")
            }
            VariableNotice::Repeated { name } => {
                tracing::warn!(
                    variable_name = name,
                    "recognized environment variable, but unused: shadowed by corresponding flag"
                );
            }
            VariableNotice::Unknown { variable } => {
                tracing::warn!(environment_variable = variable, "unrecognized environment variable");
            }
            VariableNotice::Special { name, value } => {
                tracing::warn!(key = name, value, "cannot set special environment variable");
            }
        }
    }
}

/// Why the variables cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VariableError {
    /// The variable's flag is given, too, with another value.
    Shadowed {
        /// The name of the variable.
        name: String,
    },
    /// The value is invalid. The text is etcd's.
    Invalid(String),
}

/// etcd's text for [`VariableError::Shadowed`], including its doubled closing parenthesis.
pub const SHADOWED: &str = "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))";

/// Returns the name of a flag's variable.
pub fn variable(flag: &Flag) -> String {
    format!("ETCD_{}", flag.name.to_uppercase().replace('-', "_"))
}

/// Sets each flag that has a variable. Returns the notices for the log, and whether the variables are valid.
pub fn apply(
    settings: &mut Settings,
    variables: &BTreeMap<String, String>,
) -> (Vec<VariableNotice>, Result<(), VariableError>) {
    let mut notices = Vec::new();
    let mut variables = variables.clone();
    if let Some(value) = variables.remove("ETCD_VERSION").filter(|value| !value.is_empty()) {
        notices.push(VariableNotice::Special { name: "ETCD_VERSION".into(), value });
    }
    let mut flags: Vec<_> = table::all().map(|flag| (variable(flag), flag)).collect();
    flags.sort_by_key(|(_, flag)| flag.name);

    let (mut shadowed, mut invalid) = (None, None);
    for (name, flag) in flags {
        let is_given = settings.is_given(flag.name);
        // An empty key must not mean an archive in plain text.
        let counts = |value: &&String| !value.is_empty() || (flag.name == "archive-recipients" && !is_given);
        let Some(value) = variables.get(&name).filter(counts) else { continue };
        match flag.kind.parse(value) {
            Ok(parsed) if is_given && parsed == settings.get(flag.name).0 => {
                notices.push(VariableNotice::Repeated { name: name.clone() });
            }
            _ if is_given => {
                shadowed.get_or_insert(VariableError::Shadowed { name: name.clone() });
            }
            Ok(parsed) => {
                settings.set(flag, parsed, Origin::Environment);
                notices.push(VariableNotice::Used { name: name.clone(), value: shown_value(&name, value) });
            }
            Err(why) => {
                invalid = Some(VariableError::Invalid(format!("invalid value {} for {name}: {why}", Quoted(value))));
            }
        }
        variables.remove(&name);
    }
    if let Some(conflict) = shadowed {
        return (notices, Err(conflict));
    }
    let unknown = variables.iter().filter(|(name, _)| name.starts_with("ETCD_"));
    notices.extend(unknown.map(|(name, value)| VariableNotice::Unknown { variable: shown_unknown(name, value) }));
    (notices, invalid.map_or(Ok(()), Err))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn variables_set_flags_that_were_not_given() {
        let mut settings = Settings::defaults();
        let given = variables(&[
            ("ETCD_NAME", "n1"),
            ("ETCD_PRE_VOTE", "f"),
            ("ETCD_DATA_DIR", ""),
            ("ETCD_FOO", "bar"),
            ("ETCD_VERSION", "3.5.0"),
            ("HOME", "/root"),
        ]);
        let (notices, outcome) = apply(&mut settings, &given);
        assert_eq!(outcome, Ok(()));
        assert_eq!((settings.text("name"), settings.bool("pre-vote")), ("n1", false));
        assert_eq!((settings.origin("name"), settings.origin("data-dir")), (Origin::Environment, Origin::Default));
        assert!(!settings.bool("version"));
        let used = |name: &str, value: &str| VariableNotice::Used { name: name.into(), value: value.into() };
        assert_eq!(
            notices,
            [
                VariableNotice::Special { name: "ETCD_VERSION".into(), value: "3.5.0".into() },
                used("ETCD_NAME", "n1"),
                used("ETCD_PRE_VOTE", "f"),
                VariableNotice::Unknown { variable: "ETCD_DATA_DIR=".into() },
                VariableNotice::Unknown { variable: "ETCD_FOO=***".into() },
            ]
        );
    }

    #[test]
    fn a_flag_and_its_variable_conflict_unless_their_values_are_equal() {
        let mut settings = Settings::defaults();
        let flag = table::find("name").unwrap();
        settings.set(flag, flag.kind.parse("x").unwrap(), Origin::CommandLine);
        let (_, outcome) = apply(&mut settings, &variables(&[("ETCD_NAME", "y"), ("ETCD_MAX_WALS", "bad")]));
        assert_eq!(outcome, Err(VariableError::Shadowed { name: "ETCD_NAME".into() }));
        let repeated = vec![VariableNotice::Repeated { name: "ETCD_NAME".into() }];
        assert_eq!(apply(&mut settings, &variables(&[("ETCD_NAME", "x")])), (repeated, Ok(())));
        let (_, outcome) = apply(&mut settings, &variables(&[("ETCD_NAME", "")]));
        assert_eq!(outcome, Ok(()));
    }

    #[test]
    fn an_invalid_value_is_an_error_that_names_the_variable() {
        let (_, outcome) = apply(&mut Settings::defaults(), &variables(&[("ETCD_LISTEN_CLIENT_URLS", "x")]));
        let sentence =
            "invalid value \"x\" for ETCD_LISTEN_CLIENT_URLS: URL scheme must be http, https, unix, or unixs: x";
        assert_eq!(outcome, Err(VariableError::Invalid(sentence.into())));
    }
}
