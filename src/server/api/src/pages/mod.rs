//! The pages of plain HTTP, and the way of a request to its page.

pub(crate) mod clean_path;
pub(crate) mod contents;
pub(crate) mod debug;
pub(crate) mod health;
pub(crate) mod probes;
pub(crate) mod recent_calls;
pub(crate) mod router;
pub(crate) mod scrape;
pub(crate) mod unavailable;
pub(crate) mod version;
