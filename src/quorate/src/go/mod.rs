//! Go's rules for numbers. The parsers of flag values and of YAML (`flags`) use them.
//!
//! etcd's flags, errors and log lines come from Go's standard library, and operators' scripts match them. So these
//! rules follow Go exactly.

pub use quorate_types::number;
