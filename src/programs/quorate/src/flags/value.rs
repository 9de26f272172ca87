//! Types and values of flags. Each type accepts what Go's or etcd's flag type accepts, and has the same error texts.
//! The flag table gives each flag a type. Values from the command line, from variables and from the configuration file
//! are parsed by that type.

use std::collections::BTreeMap;

use quorate_types::number::{parse_bool, parse_int, parse_uint};
use quorate_types::{GoDuration, Quoted, Url};

/// A feature gate of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureGate {
    /// The name.
    pub name: &'static str,
    /// The maturity of the feature, in etcd's words.
    pub stage: &'static str,
    /// Whether it is on by default.
    pub default: bool,
}

impl FeatureGate {
    /// The gate that sets the default of all gates of the same stage.
    fn all_of_stage(self) -> &'static str {
        if self.stage == "ALPHA" { "AllAlpha" } else { "AllBeta" }
    }
}

const fn alpha(name: &'static str) -> FeatureGate {
    FeatureGate { name, stage: "ALPHA", default: false }
}

const fn beta(name: &'static str, default: bool) -> FeatureGate {
    FeatureGate { name, stage: "BETA", default }
}

/// etcd's feature gates, with their defaults in 3.7.
pub(crate) const FEATURE_GATES: [FeatureGate; 11] = [
    alpha("AllAlpha"),
    beta("AllBeta", false),
    alpha("CompactHashCheck"),
    beta("FastLeaseKeepAlive", true),
    alpha("InitialCorruptCheck"),
    alpha("LeaseCheckpoint"),
    alpha("LeaseCheckpointPersist"),
    alpha("PriorityRequest"),
    alpha("SetMemberLocalAddr"),
    alpha("StopGRPCServiceOnDefrag"),
    beta("TxnModeWriteWithSharedBuffer", true),
];

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagType {
    /// Any text.
    Text,
    /// A boolean. Without a value the flag means true.
    Bool,
    /// A signed 64-bit number.
    Int,
    /// An unsigned 64-bit number.
    Uint,
    /// An unsigned 32-bit number.
    Uint32,
    /// A duration such as `1m30s`.
    Duration,
    /// URLs separated by commas. An empty text keeps the earlier value.
    Urls,
    /// Origins (URLs) separated by commas, or `*`.
    Origins,
    /// Texts separated by commas.
    Words,
    /// One of these texts.
    OneOf(&'static [&'static str]),
    /// One of these texts. The error repeats the invalid value, as one of etcd's flag types does.
    OneOfRepeating(&'static [&'static str]),
    /// Feature gates, as `Name=true,Other=false`.
    FeatureGates,
    /// A name from before etcd 2.0. The value is parsed like a boolean, and ignored.
    Dropped,
}

/// The value of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagValue {
    /// For [`FlagType::Text`], [`FlagType::OneOf`] and [`FlagType::OneOfRepeating`].
    Text(String),
    /// For [`FlagType::Bool`].
    Bool(bool),
    /// For [`FlagType::Int`].
    Int(i64),
    /// For [`FlagType::Uint`] and [`FlagType::Uint32`].
    Uint(u64),
    /// For [`FlagType::Duration`].
    Duration(GoDuration),
    /// For [`FlagType::Urls`]; sorted, without duplicates.
    Urls(Vec<Url>),
    /// For [`FlagType::Words`] and [`FlagType::Origins`]; sorted, without duplicates.
    Words(Vec<String>),
    /// For [`FlagType::FeatureGates`]: the gates that differ from their defaults, sorted.
    Gates(Vec<(&'static str, bool)>),
    /// The flag was given, but sets no value. The earlier value or the default stays.
    Nothing,
}

impl FlagType {
    /// True if the flag can stand without a value. Then the next argument is never its value.
    pub(crate) fn is_bool(self) -> bool {
        matches!(self, FlagType::Bool | FlagType::Dropped)
    }

    /// Parses a value. The error is the reason that Go or etcd gives.
    pub fn parse(self, text: &str) -> Result<FlagValue, String> {
        match self {
            FlagType::Text => Ok(FlagValue::Text(text.to_owned())),
            FlagType::Bool => parse_bool(text).map(FlagValue::Bool).map_err(|error| error.to_string()),
            FlagType::Int => parse_int(text).map(FlagValue::Int).map_err(|error| error.to_string()),
            FlagType::Uint => parse_uint(text, 64).map(FlagValue::Uint).map_err(|error| error.to_string()),
            FlagType::Uint32 => parse_uint(text, 32).map(FlagValue::Uint).map_err(|error| {
                // This type is etcd's own, and shows the error of Go's strconv unchanged.
                let why = match error {
                    quorate_types::number::Error::Syntax => "invalid syntax",
                    quorate_types::number::Error::Range => "value out of range",
                };
                format!("strconv.ParseUint: parsing {}: {why}", Quoted(text))
            }),
            FlagType::Duration => GoDuration::parse(text).map(FlagValue::Duration).map_err(|_| "parse error".into()),
            FlagType::Urls if text.is_empty() => Ok(FlagValue::Nothing),
            FlagType::Urls => Url::parse_list(text).map(FlagValue::Urls),
            FlagType::Origins if text.is_empty() => Ok(FlagValue::Words(Vec::new())),
            FlagType::Origins if text == "*" => Ok(FlagValue::Words(vec!["*".into()])),
            FlagType::Origins => Ok(FlagValue::Words(crate::urls::texts(&Url::parse_list(text)?))),
            FlagType::Words => {
                let mut words: Vec<String> = text.split(',').map(str::to_owned).collect();
                words.sort();
                words.dedup();
                Ok(FlagValue::Words(words))
            }
            FlagType::OneOf(valid) if valid.contains(&text) => Ok(FlagValue::Text(text.to_owned())),
            FlagType::OneOf(_) => Err("invalid value".into()),
            FlagType::OneOfRepeating(valid) if valid.contains(&text) => Ok(FlagValue::Text(text.to_owned())),
            FlagType::OneOfRepeating(_) => Err(format!("invalid value {}", Quoted(text))),
            FlagType::FeatureGates => parse_gates(text).map(FlagValue::Gates),
            FlagType::Dropped => Ok(FlagValue::Nothing),
        }
    }
}

fn parse_gates(text: &str) -> Result<Vec<(&'static str, bool)>, String> {
    let mut given = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let Some((name, value)) = pair.split_once('=') else {
            return Err(format!("missing bool value for {pair}"));
        };
        let (name, value) = (name.trim(), value.trim());
        let on = parse_bool(value).map_err(|_| {
            let why = format!("strconv.ParseBool: parsing {}: invalid syntax", Quoted(value));
            format!("invalid value of {name}={value}, err: {why}")
        })?;
        let Some(known) = FEATURE_GATES.iter().find(|known| known.name == name) else {
            return Err(format!("unrecognized feature gate: {name}"));
        };
        given.insert(known.name, on);
    }
    // An explicit value of a gate overrides `AllAlpha` and `AllBeta`, whatever their order in the list.
    let open = |gate: FeatureGate| given.get(gate.name).or_else(|| given.get(gate.all_of_stage())).copied();
    let differing = FEATURE_GATES
        .into_iter()
        .filter_map(|gate| Some((gate.name, open(gate)?)).filter(|(_, on)| *on != gate.default));
    Ok(differing.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_gos_and_etcds_texts() {
        for (kind, text, why) in [
            (FlagType::Bool, "xx", "parse error"),
            (FlagType::Uint, "-1", "parse error"),
            (FlagType::Uint, "99999999999999999999", "value out of range"),
            (FlagType::Int, "0x", "parse error"),
            (FlagType::Uint32, "99999999999", "strconv.ParseUint: parsing \"99999999999\": value out of range"),
            (FlagType::Uint32, "x", "strconv.ParseUint: parsing \"x\": invalid syntax"),
            (FlagType::Duration, "5", "parse error"),
            (FlagType::Urls, "foo", "URL scheme must be http, https, unix, or unixs: foo"),
            (FlagType::OneOf(&["new", "existing"]), "bad", "invalid value"),
            (FlagType::OneOfRepeating(&["gone"]), "not-yet", "invalid value \"not-yet\""),
            (FlagType::FeatureGates, "Foo=true", "unrecognized feature gate: Foo"),
            (FlagType::FeatureGates, "AllBeta", "missing bool value for AllBeta"),
            (
                FlagType::FeatureGates,
                "AllBeta=x",
                "invalid value of AllBeta=x, err: strconv.ParseBool: parsing \"x\": invalid syntax",
            ),
        ] {
            assert_eq!(kind.parse(text), Err(why.to_owned()), "{kind:?} {text:?}");
        }
    }

    #[test]
    fn valid_values_are_parsed() {
        let words = |words: &[&str]| Ok(FlagValue::Words(words.iter().map(|word| (*word).to_owned()).collect()));
        assert_eq!(FlagType::Words.parse("b,a,b"), words(&["a", "b"]));
        assert_eq!(FlagType::Origins.parse("*"), words(&["*"]));
        assert_eq!(FlagType::Urls.parse(""), Ok(FlagValue::Nothing));
        assert_eq!(FlagType::Text.parse(""), Ok(FlagValue::Text(String::new())));
        assert_eq!(
            FlagType::FeatureGates.parse("AllAlpha=true,FastLeaseKeepAlive=true,AllAlpha=false"),
            Ok(FlagValue::Gates(vec![]))
        );
        assert_eq!(
            FlagType::FeatureGates.parse(" LeaseCheckpoint = t "),
            Ok(FlagValue::Gates(vec![("LeaseCheckpoint", true)]))
        );
        assert_eq!(
            FlagType::FeatureGates.parse("TxnModeWriteWithSharedBuffer=true,AllBeta=false"),
            Ok(FlagValue::Gates(vec![("FastLeaseKeepAlive", false)]))
        );
        let Ok(FlagValue::Gates(all)) = FlagType::FeatureGates.parse("AllAlpha=true,PriorityRequest=false") else {
            panic!()
        };
        assert_eq!(all.len(), 7, "all gates of the stage except one: {all:?}");
    }
}
