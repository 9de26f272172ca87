//! Log lines on standard error, in the form of etcdctl's: a JSON object in each line.

use jiff::Timestamp;

use crate::output::json::quoted;

/// Writes a log line with the current time.
pub fn line(level: &str, message: &str, fields: &[(&str, &str)]) {
    let fields: String = fields.iter().map(|(name, value)| format!(",\"{name}\":{}", quoted(value))).collect();
    let time = Timestamp::now();
    eprintln!("{{\"level\":\"{level}\",\"ts\":\"{time:.6}\",\"msg\":{}{fields}}}", quoted(message));
}
