//! A series for each alarm: 1 while it is raised, 0 after it was taken back (etcd
//! `server/etcdserver/apply/metrics.go`).
//!
//! In etcd a series counts how often the alarm was raised since the member's start. Here it says whether the alarm is
//! raised now, also right after a start.

use prometheus::{IntGaugeVec, Opts, Registry};
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use quorate_types::MemberId;

use super::registry::register;

/// The series, and the alarms that they show as raised.
pub struct AlarmMetrics {
    shown: Vec<AlarmMember>,
    series: IntGaugeVec,
}

impl AlarmMetrics {
    /// Registers the metric, without a series.
    pub fn register(registry: &Registry) -> Self {
        let opts = Opts::new("etcd_debugging_server_alarms", "Alarms that stand: 1 for a member and a kind of alarm.");
        let series = IntGaugeVec::new(opts, &["server_id", "alarm_type"]);
        Self { shown: Vec::new(), series: register(registry, series) }
    }

    /// Shows the alarms that are raised now, and logs each change.
    pub fn look(&mut self, raised: &[AlarmMember]) {
        if self.shown == raised {
            return;
        }
        for alarm in self.shown.iter().filter(|alarm| !raised.contains(alarm)) {
            tracing::warn!(alarm = kind_of(alarm), from = %MemberId(alarm.member_id), "alarm disarmed");
            self.set(alarm, 0);
        }
        for alarm in raised.iter().filter(|alarm| !self.shown.contains(alarm)) {
            tracing::warn!(alarm = kind_of(alarm), from = %MemberId(alarm.member_id), "alarm raised");
            self.set(alarm, 1);
        }
        self.shown = raised.to_vec();
    }

    fn set(&self, alarm: &AlarmMember, value: i64) {
        self.series.with_label_values(&[&MemberId(alarm.member_id).to_string(), &kind_of(alarm)]).set(value);
    }
}

fn kind_of(alarm: &AlarmMember) -> String {
    AlarmType::try_from(alarm.alarm).map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_that_was_taken_back_is_shown_at_zero() {
        let registry = Registry::new();
        let mut alarms = AlarmMetrics::register(&registry);
        let mut shown = |raised: &[(u64, i32)]| {
            let raised: Vec<_> = raised.iter().map(|&(member_id, alarm)| AlarmMember { member_id, alarm }).collect();
            alarms.look(&raised);
            let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
            text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>()
        };
        let series = |kind: &str, value: u64| {
            format!("etcd_debugging_server_alarms{{alarm_type=\"{kind}\",server_id=\"ab\"}} {value}")
        };
        assert!(shown(&[]).is_empty());
        assert_eq!(shown(&[(0xab, 1)]), [series("NOSPACE", 1)]);
        assert_eq!(shown(&[(0xab, 1), (0xab, 2)]), [series("CORRUPT", 1), series("NOSPACE", 1)]);
        assert_eq!(shown(&[(0xab, 2), (0xab, 9)]), [series("9", 1), series("CORRUPT", 1), series("NOSPACE", 0)]);
    }
}
