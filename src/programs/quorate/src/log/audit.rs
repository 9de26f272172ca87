//! Writes the audit log to outputs like those of the log.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use prometheus::{IntCounter, Registry};
use quorate_lifecycle::ServerConfig;
use quorate_member::audit::{AuditLine, AuditLog, AuditOutput};
use quorate_runtime::net::Address;
use quorate_types::{escaped_key, literal};
use serde_json::Value;

use super::LogConfig;
use super::output::{Gap, Output, OutputConfig, Queue};
use super::shares::Owner;
use crate::flags::Settings;

/// A write and a wake-up for each line would cost half as much as a put.
const GATHER: Duration = Duration::from_millis(20);

const WRITE_BYTES: usize = 64 << 10;

/// A longer name is cut, so that the accounts stay small.
const USER_BYTES_MAX: usize = 256;

#[derive(Debug)]
struct Queues(Vec<Arc<Queue>>);

impl AuditOutput for Queues {
    fn write(&self, json: &[u8], line: &AuditLine<'_>) {
        let owner = match (line.user, line.address) {
            ([], Some(Address::Tcp(address))) => Owner::Address(address.ip()),
            ([], Some(Address::Unix(_))) => Owner::Others,
            // So refused joins cannot crowd out granted ones.
            ([], None) => Owner::Source(format!("{} {}", line.operation, line.failure.unwrap_or("OK"))),
            (user, _) => Owner::User(user[..user.len().min(USER_BYTES_MAX)].to_vec()),
        };
        self.0.iter().for_each(|queue| queue.push(json, &owner, line.is_refusal()));
    }
}

fn describe(gap: Gap<'_>) -> String {
    let now = Timestamp::now();
    let Gap::Dropped(owner, count) = gap else {
        tracing::warn!(
            "another program has truncated the audit log, which loses the lines since its copy. Rename the file instead: \
             in logrotate, remove copytruncate"
        );
        return format!("{{\"ts\":\"{now:.6}\",\"operation\":\"Truncated\"}}\n");
    };
    let whose = match owner {
        Owner::User(name) => format!(r#","user":{}"#, Value::from(escaped_key(name))),
        Owner::Address(address) => format!(r#","address":"{address}""#),
        Owner::Source(operation) => format!(r#","request":{}"#, Value::from(operation.as_str())),
        Owner::Others => String::new(),
    };
    tracing::warn!(
        count,
        of = whose.trim_start_matches(','),
        "the audit log has dropped lines, because they were too many, or its output was slow or full. Stop the client \
         that floods it, or move old files away"
    );
    format!("{{\"ts\":\"{now:.6}\"{whose},\"operation\":\"Dropped\",\"count\":{count}}}\n")
}

/// The running audit log. Dropping it writes all waiting lines.
pub struct RunningAuditLog {
    _outputs: Vec<Output>,
}

impl RunningAuditLog {
    /// Checks the settings, opens the outputs, and tells `server` of them. `None` if no audit log is asked for.
    pub fn start(settings: &Settings, server: &mut ServerConfig) -> Result<Option<Self>, String> {
        let (names, prefixes) = (settings.words("audit-log-outputs"), settings.words("audit-read-prefixes"));
        if names.is_empty() && prefixes.is_empty() {
            return Ok(None);
        }
        if names.is_empty() || names.iter().any(|name| name.is_empty() || name == "default") {
            return Err("--audit-log-outputs must name a file, stderr, stdout or systemd/journal".into());
        }
        if settings.text("proxy") != "off" {
            return Err("a proxy writes no audit log: give --audit-log-outputs to the members".into());
        }
        let prefix = |text: &String| match text.as_str() {
            "" => Err("--audit-read-prefixes has an empty prefix: remove it, or its comma".to_owned()),
            text => literal::prefix(text).map_err(|why| format!("--audit-read-prefixes {text:?}: {why}")),
        };
        let read_prefixes = prefixes.iter().map(prefix).collect::<Result<_, _>>()?;
        let log = LogConfig::from_settings(settings)?;
        let file = |name: &String| fs::canonicalize(name).ok().filter(|_| Path::new(name).is_file());
        if let Some(name) = names
            .iter()
            .find(|name| file(name).is_some_and(|it| log.outputs.iter().filter_map(file).any(|other| other == it)))
        {
            return Err(format!(
                "--audit-log-outputs and --log-outputs both name {name:?}: give each log a file of its own"
            ));
        }
        let dropped = IntCounter::new("quorate_audit_dropped_total", "Lines that the audit log has lost.");
        let config = OutputConfig {
            flag: "audit-log-outputs",
            mode: 0o600,
            rotation: log.rotation,
            data: log.data,
            gather: GATHER,
            write_bytes: WRITE_BYTES,
            describe: Arc::new(describe),
            dropped: dropped.expect("the name is valid"),
        };
        let (outputs, registry) = (Output::open_all(names, &config)?, Registry::new());
        registry.register(Box::new(config.dropped)).expect("the registry is empty");
        server.api.registries.push(registry);
        let queues = Queues(outputs.iter().map(|output| Arc::clone(&output.queue)).collect());
        server.member.audit = Some(AuditLog { output: Arc::new(queues), read_prefixes });
        Ok(Some(Self { _outputs: outputs }))
    }
}
