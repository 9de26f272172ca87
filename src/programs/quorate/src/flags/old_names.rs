//! Makes the flags of etcd 3.3 to 3.6 work: each gives its value to the flag or the feature gate that has replaced it.
//!
//! Only values that differ from the default count, because etcd's sample files list old and new names side by side. If
//! both differ, the new name wins.

use super::Settings;
use super::table::{self, Flag, Support};
use super::value::FlagValue;

impl Settings {
    /// Gives the values of old flags to their replacements. Call it once flags, variables or the file are read.
    pub fn adopt_old_names(&mut self) {
        for old in table::all() {
            let (value, origin) = self.get(old.name).clone();
            let (new, value) = match (old.support, value) {
                _ if !self.differs(old) => continue,
                (Support::OldName(new), value) => (new, value),
                (Support::OldGate(gate), FlagValue::Bool(on)) => {
                    let mut gates = self.gates().to_vec();
                    gates.push((gate, on));
                    gates.sort_unstable();
                    gates.dedup();
                    self.set(named("feature-gates"), FlagValue::Gates(gates), origin);
                    continue;
                }
                _ if old.name == "debug" => ("log-level", FlagValue::Text("debug".into())),
                _ => continue,
            };
            if !self.differs(named(new)) {
                self.set(named(new), value, origin);
            }
        }
    }

    /// Logs a warning for each old flag that was given, with its replacement.
    pub(crate) fn warn_of_old_names(&self) {
        for old in table::all().filter(|flag| self.is_given(flag.name)) {
            let (name, Some(new)) = (old.name, old.replacement()) else { continue };
            match old.support {
                Support::OldName(new) if self.differs(old) && self.get(new).0 != self.get(name).0 => {
                    tracing::warn!("--{name} is deprecated, and is ignored because --{new} is set too.");
                }
                _ => tracing::warn!("--{name} is deprecated. Use '--{new}' instead."),
            }
        }
        if self.text("logger") == "capnslog" {
            tracing::warn!(
                "--logger=capnslog is deprecated, and means '--logger=zap'. For plain text use '--log-format=console'."
            );
        }
    }

    /// The level of the log. `--log-package-levels` decides if `--log-level` has its default: then the most verbose
    /// package counts, so that no wanted line is missing. Unlike `--log-level=debug`, it opens no pages for debugging.
    pub fn log_level(&self) -> &str {
        const LEVELS: [&str; 4] = ["debug", "info", "warn", "error"];
        const INFO: usize = 1;
        if self.differs(named("log-level")) {
            return self.text("log-level");
        }
        let (mut others, mut lowest) = (INFO, LEVELS.len());
        for (package, level) in self.text("log-package-levels").split(',').filter_map(|pair| pair.split_once('=')) {
            let level = match level {
                "TRACE" | "T" | "6" | "DEBUG" | "D" | "5" => 0,
                "WARNING" | "W" | "2" => 2,
                "ERROR" | "E" | "1" | "CRITICAL" | "C" | "0" => 3,
                _ => INFO,
            };
            if package == "*" { others = level } else { lowest = lowest.min(level) }
        }
        LEVELS[lowest.min(others)]
    }
}

fn named(name: &str) -> &'static Flag {
    table::find(name).expect("a test checks that each replacement is in the table")
}

#[cfg(test)]
mod tests {
    use super::super::{ServerAction, read};
    use super::*;

    fn adopted(line: &str) -> Settings {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let Ok(ServerAction::Run(mut settings)) = read(&words) else { panic!("{line} is refused") };
        settings.adopt_old_names();
        settings
    }

    #[test]
    fn old_flags_set_their_replacements() {
        let settings = adopted(
            "-debug -log-output stdout --ca-file=a --trusted-ca-file= --peer-ca-file=b --peer-trusted-ca-file=c \
             --experimental-initial-corrupt-check=true --experimental-txn-mode-write-with-shared-buffer=false \
             --feature-gates=PriorityRequest=true --experimental-compaction-batch-limit=7",
        );
        assert_eq!((settings.text("log-level"), settings.int("compaction-batch-limit")), ("debug", 7));
        assert_eq!(settings.words("log-outputs"), ["stdout"]);
        assert_eq!((settings.text("trusted-ca-file"), settings.text("peer-trusted-ca-file")), ("a", "c"));
        assert_eq!(
            settings.gates(),
            [("InitialCorruptCheck", true), ("PriorityRequest", true), ("TxnModeWriteWithSharedBuffer", false)]
        );
    }

    #[test]
    fn the_most_verbose_package_decides_the_level() {
        for (line, level) in [
            ("", "info"),
            ("--debug=false", "info"),
            ("--log-package-levels=etcdserver=WARNING", "info"),
            ("--log-package-levels=etcdserver=WARNING,security=DEBUG", "debug"),
            ("--log-package-levels=*=E,raft=W", "warn"),
            ("--log-package-levels=nonsense", "info"),
            ("--log-package-levels=*=DEBUG --log-level=error", "error"),
        ] {
            assert_eq!(adopted(line).log_level(), level, "{line}");
        }
        assert_eq!(adopted("--log-package-levels=*=DEBUG").text("log-level"), "info", "profiles stay off");
    }
}
