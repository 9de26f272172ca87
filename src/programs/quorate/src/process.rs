//! Resource usage of this process: metrics with the names that dashboards expect, and variables for `/debug/vars`.
//! `server_metrics` registers the metrics, and `main` gives the variables to the API.
//!
//! All values are read from `/proc` on request. On systems without it they are 0.

use std::time::SystemTime;
use std::{fs, thread};

use prometheus::core::{Collector, Desc};
use prometheus::proto::{Counter, MetricFamily, MetricType};
use prometheus::{Gauge, Opts};
use rustix::process::{Resource, getrlimit};
use serde_json::{Map, Value, json};

use crate::flags::Settings;
use crate::version;

/// The metrics of this process.
pub struct ProcessMetrics(Vec<ProcessMetric>);

/// A metric, and how to get its value from the usage.
struct ProcessMetric {
    gauge: Gauge,
    value: fn(&ProcessUsage) -> f64,
    /// Whether to report the metric as a counter. The kernel keeps the count, so it is stored in a gauge here.
    is_counter: bool,
}

/// Resource usage as the kernel reports it.
#[derive(Clone, Copy, Debug, Default)]
struct ProcessUsage {
    cpu_seconds: f64,
    /// Start time in seconds since the epoch.
    start_seconds: f64,
    resident_bytes: f64,
    virtual_bytes: f64,
    virtual_bytes_max: f64,
    files_open: f64,
    files_max: f64,
    threads: f64,
    received_bytes: f64,
    sent_bytes: f64,
}

impl ProcessUsage {
    /// Reads the current usage.
    fn read() -> ProcessUsage {
        let mut usage = ProcessUsage {
            virtual_bytes_max: limit(Resource::As),
            files_max: limit(Resource::Nofile),
            files_open: fs::read_dir("/proc/self/fd").map_or(0.0, |files| files.count() as f64),
            ..ProcessUsage::default()
        };
        let ticks_a_second = rustix::param::clock_ticks_per_second() as f64;
        let page_bytes = rustix::param::page_size() as f64;
        if let Ok(stat) = fs::read_to_string("/proc/self/stat") {
            let number = |field: usize| stat_field(&stat, field);
            usage.cpu_seconds = (number(14) + number(15)) / ticks_a_second;
            usage.start_seconds = boot_seconds() + number(22) / ticks_a_second;
            usage.threads = number(20);
            usage.virtual_bytes = number(23);
            usage.resident_bytes = number(24) * page_bytes;
        }
        if let Ok(devices) = fs::read_to_string("/proc/self/net/dev") {
            (usage.received_bytes, usage.sent_bytes) = network_bytes(&devices);
        }
        usage
    }
}

/// Returns field `number` (from 1) of `/proc/PID/stat`. Field 2 is a name in parentheses, which can contain anything.
fn stat_field(stat: &str, number: usize) -> f64 {
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    after_name.split_ascii_whitespace().nth(number.saturating_sub(3)).and_then(|text| text.parse().ok()).unwrap_or(0.0)
}

/// Bytes received and sent by all network devices except the loopback.
fn network_bytes(devices: &str) -> (f64, f64) {
    let mut bytes = (0.0, 0.0);
    for (name, counters) in devices.lines().filter_map(|line| line.split_once(':')) {
        let counters: Vec<f64> = counters.split_ascii_whitespace().filter_map(|text| text.parse().ok()).collect();
        if let ([received, ..], Some(sent)) = (counters.as_slice(), counters.get(8))
            && name.trim() != "lo"
        {
            bytes = (bytes.0 + received, bytes.1 + sent);
        }
    }
    bytes
}

/// The time when the system booted, in seconds since the epoch.
fn boot_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().find_map(|line| line.strip_prefix("btime "));
    line.and_then(|text| text.trim().parse().ok()).unwrap_or(0.0)
}

/// Returns a resource limit. An unlimited resource yields the largest `u64`, as in etcd's metrics library.
fn limit(resource: Resource) -> f64 {
    getrlimit(resource).current.map_or(u64::MAX as f64, |limit| limit as f64)
}

impl ProcessMetrics {
    /// Creates the metrics.
    pub fn new() -> prometheus::Result<Self> {
        let mut all = Vec::new();
        let mut show = |name: &str, help: &str, value: fn(&ProcessUsage) -> f64| -> prometheus::Result<()> {
            let gauge = Gauge::with_opts(Opts::new(name, help))?;
            all.push(ProcessMetric { gauge, value, is_counter: name.ends_with("_total") });
            Ok(())
        };
        show("process_cpu_seconds_total", "User and system time of the processor, in seconds.", |usage| {
            usage.cpu_seconds
        })?;
        show("process_start_time_seconds", "Start time of the process since unix epoch.", |usage| usage.start_seconds)?;
        show("process_resident_memory_bytes", "Resident memory size.", |usage| usage.resident_bytes)?;
        show("process_virtual_memory_bytes", "Virtual memory size.", |usage| usage.virtual_bytes)?;
        show("process_virtual_memory_max_bytes", "Limit of virtual memory.", |usage| usage.virtual_bytes_max)?;
        show("process_open_fds", "Number of open file descriptors.", |usage| usage.files_open)?;
        show("process_max_fds", "Limit of open file descriptors.", |usage| usage.files_max)?;
        show("process_network_receive_bytes_total", "Bytes received over the network.", |usage| usage.received_bytes)?;
        show("process_network_transmit_bytes_total", "Bytes sent over the network.", |usage| usage.sent_bytes)?;
        show("os_fd_used", "The number of used file descriptors.", |usage| usage.files_open)?;
        show("os_fd_limit", "The file descriptor limit.", |usage| usage.files_max)?;
        // Dashboards for etcd query these names of Go's runtime.
        show("go_threads", "Number of threads.", |usage| usage.threads)?;
        show("go_goroutines", "Number of goroutines: 0, because Quorate does not use Go.", |_| 0.0)?;
        show("go_sched_gomaxprocs_threads", "Number of processors.", |_| {
            thread::available_parallelism().map_or(1.0, |count| count.get() as f64)
        })?;
        show("go_memstats_sys_bytes", "Resident memory size.", |usage| usage.resident_bytes)?;
        show("go_memstats_alloc_bytes", "Resident memory size.", |usage| usage.resident_bytes)?;
        let go_info = Opts::new("go_info", "Version of Go: none, because Quorate does not use Go.");
        let gauge = Gauge::with_opts(go_info.const_label("version", version::GO_VERSION))?;
        all.push(ProcessMetric { gauge, value: |_| 1.0, is_counter: false });
        Ok(Self(all))
    }
}

impl Collector for ProcessMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.0.iter().flat_map(|shown| shown.gauge.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let usage = ProcessUsage::read();
        let families = self.0.iter().flat_map(|ProcessMetric { gauge, value, is_counter }| {
            gauge.set(value(&usage));
            let families = gauge.collect();
            if *is_counter { as_counters(families) } else { families }
        });
        families.collect()
    }
}

fn as_counters(mut families: Vec<MetricFamily>) -> Vec<MetricFamily> {
    for family in &mut families {
        family.set_field_type(MetricType::COUNTER);
        for metric in family.mut_metric() {
            let mut counter = Counter::default();
            counter.set_value(metric.get_gauge().get_value());
            metric.set_counter(counter);
        }
    }
    families
}

/// The settings that `quoratectl doctor` compares between members, from whichever source they come. The page needs no
/// login, so none of them names a file, an address or a secret.
pub fn shown_settings(settings: &Settings) -> Value {
    let mut shown = Map::new();
    let mut show = |name: &str, value: String| _ = shown.insert(name.to_owned(), value.into());
    for name in ["heartbeat-interval", "election-timeout", "max-request-bytes", "max-txn-ops"] {
        show(name, settings.uint(name).to_string());
    }
    for name in ["auto-compaction-mode", "auto-compaction-retention"] {
        show(name, settings.text(name).to_owned());
    }
    for name in ["auto-compaction-when-full", "pre-vote", "unsafe-no-fsync"] {
        show(name, settings.bool(name).to_string());
    }
    shown.into()
}

/// The command line for a page that needs no login. The prefixes whose reads are audited are parts of keys.
pub fn without_prefixes(words: &[String]) -> Vec<String> {
    let is_flag = |word: &str| word.starts_with('-') && word.trim_start_matches('-') == "audit-read-prefixes";
    let shown = |(at, word): (usize, &String)| match word.split_once('=') {
        _ if at > 0 && is_flag(&words[at - 1]) => "***".to_owned(),
        Some((flag, _)) if is_flag(flag) => format!("{flag}=***"),
        _ => word.clone(),
    };
    words.iter().enumerate().map(shown).collect()
}

/// The variables of `/debug/vars` that describe this process. `settings` are those of [`shown_settings`].
pub fn variables(command_line: &[String], settings: &Value) -> Map<String, Value> {
    let usage = ProcessUsage::read();
    let memory = json!({ "Sys": usage.resident_bytes as u64, "Alloc": usage.resident_bytes as u64 });
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let own = json!({ "version": version::QUORATE_VERSION, "time": now, "settings": settings });
    Map::from_iter([
        ("cmdline".to_owned(), Value::from(command_line.to_vec())),
        ("file_descriptor_limit".to_owned(), Value::from(files)),
        ("memstats".to_owned(), memory),
        ("quorate".to_owned(), own),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_this_process_has_plausible_values() {
        let usage = ProcessUsage::read();
        assert!(usage.resident_bytes > 1e6 && usage.virtual_bytes >= usage.resident_bytes, "{usage:?}");
        assert!(usage.files_open >= 3.0 && usage.files_max >= usage.files_open, "{usage:?}");
        assert!(usage.start_seconds > 1.6e9 && usage.threads >= 1.0, "{usage:?}");
    }

    #[test]
    fn a_process_name_may_have_spaces_and_parentheses() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 4194560 100 0 0 0 5 6 0 0 20 0 3 0 999 4096 2";
        assert_eq!([14, 15, 20, 22, 23, 24].map(|field| stat_field(stat, field)), [5.0, 6.0, 3.0, 999.0, 4096.0, 2.0]);
        assert_eq!(stat_field("", 14), 0.0);
    }

    #[test]
    fn traffic_over_the_loopback_does_not_count() {
        let devices = "Inter-| Receive | Transmit\n face |bytes packets\n    lo: 5 1 0 0 0 0 0 0 5 1 0 0 0 0 0 0\n  eth0: 70 1 0 0 0 0 0 0 9 1 0 0 0 0 0 0\n";
        assert_eq!(network_bytes(devices), (70.0, 9.0));
    }

    #[test]
    fn metrics_have_their_types() {
        let registry = prometheus::Registry::new();
        registry.register(Box::new(ProcessMetrics::new().unwrap())).unwrap();
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        for line in [
            "# TYPE process_cpu_seconds_total counter",
            "# TYPE process_resident_memory_bytes gauge",
            "# TYPE process_network_receive_bytes_total counter",
            "go_goroutines 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
