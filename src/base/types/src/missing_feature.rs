//! The error for a flag or a command that this build has left out.

/// Says that `what`, such as a flag, cannot be used without the Cargo feature `feature`.
pub fn missing_feature(what: &str, feature: &str) -> String {
    format!("{what} needs the Cargo feature `{feature}`, and this build lacks it: build with `--features {feature}`")
}
