//! The metrics of scrubs, repairs and `--auto-join`.

use prometheus::{IntCounterVec, IntGauge, Opts, Registry};

use super::registry::register;

const STEPS: [&str; 8] = [
    "scrubbed",
    "compared",
    "log_repaired",
    "state_given",
    "member_removed",
    "member_admitted",
    "promoted",
    "alarm_disarmed",
];

/// What a member has found, and has done for itself and for others.
#[derive(Clone)]
pub struct HealingMetrics {
    /// 1 once damage was found in the database.
    pub is_damaged: IntGauge,
    /// When this member's files were last replaced.
    pub repaired_at_secs: IntGauge,
    /// 1 while peers are refused for their lineage.
    pub refuses_lineage: IntGauge,
    scrubbed_at_secs: IntGauge,
    steps: IntCounterVec,
}

impl HealingMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help));
        let steps = Opts::new("quorate_mending_steps_total", "Self-healing steps that this process has taken.");
        let steps = register(registry, IntCounterVec::new(steps, &["step"]));
        for step in STEPS {
            steps.with_label_values(&[step]);
        }
        Self {
            is_damaged: gauge(
                "quorate_database_damaged",
                "1 if this member has found damage that is not repaired yet.",
            ),
            repaired_at_secs: gauge(
                "quorate_last_mended_timestamp_seconds",
                "When this member last replaced its damaged files; 0 if never.",
            ),
            scrubbed_at_secs: gauge(
                "quorate_last_scrub_timestamp_seconds",
                "When the last whole pass over this member's files ended without damage; 0 before the first.",
            ),
            refuses_lineage: gauge(
                "quorate_history_conflict",
                "1 while this member refuses peers whose data are of another lineage.",
            ),
            steps,
        }
    }

    /// Counts a step.
    pub fn count(&self, step: &str) {
        quorate_runtime::invariant_in_tests!(STEPS.contains(&step), "each step has its metric from the start");
        self.steps.with_label_values(&[step]).inc();
    }

    /// Notes a whole pass that has found nothing.
    pub fn scrubbed(&self, now_secs: u64) {
        self.count("scrubbed");
        self.scrubbed_at_secs.set(now_secs.cast_signed());
    }

    /// The number of such passes.
    pub fn passes(&self) -> u64 {
        self.steps.with_label_values(&["scrubbed"]).get()
    }
}
