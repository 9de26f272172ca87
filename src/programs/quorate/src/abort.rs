//! Turns an abort over a damaged database into a repair.
//!
//! redb may panic over a damaged page, and the store reports that as damage. But if one of redb's destructors then reads
//! the page again, Rust aborts the process, and would do so after each start. Only the panic hook runs before that.

use std::cell::RefCell;
use std::panic;

use quorate_member::MemberConfig;
use quorate_reconciler::ask_for_repair;
use quorate_runtime::Rt;

use crate::lifecycle::run_again;

/// Rust's last panic before such an abort.
const LAST_PANIC: &str = "panic in a destructor during cleanup";

thread_local! {
    /// The text of this thread's previous panic, if it was in redb.
    static IN_REDB: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Adds to the panic hook of the process.
pub fn repair_instead(rt: Rt, config: MemberConfig) {
    let log = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        log(info);
        let text = info.payload_as_str().unwrap_or("no message");
        let is_in_redb = info.location().is_some_and(|at| at.file().contains("redb-"));
        if let Some(earlier) = IN_REDB.replace(is_in_redb.then(|| text.to_owned())).filter(|_| text == LAST_PANIC) {
            let database = config.database_path();
            let reason = format!("{}: redb panicked over the content of the file ({earlier})", database.display());
            // The log's thread may not get another turn.
            match ask_for_repair(&rt, &config, reason.clone()) {
                Ok(true) => run_again(),
                Ok(false) => eprintln!("{reason}; replace this member, or start it with --auto-repair=damaged"),
                Err(error) => eprintln!("{reason}; cannot note what the next start is to repair or replace: {error}"),
            }
        }
    }));
}
