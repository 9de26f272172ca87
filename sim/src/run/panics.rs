//! Collects panics inside a simulation instead of printing them. `run` switches this on for the thread of each run.
//!
//! A member may catch the panic of a library on damaged input and turn it into an error, hundreds of times in a run.
//! The report contains the first of them.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::sync::Once;

thread_local! {
    static COLLECTED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Collects the panics of this thread, which plays `seed`, from now on.
pub fn collect_here(seed: u64) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let collected = COLLECTED.with_borrow_mut(|collected| {
                collected.as_mut().map(|collected| {
                    let place = panic.location().map_or_else(String::new, |place| format!(" at {place}"));
                    collected.push(format!("{}{place}", text(panic.payload())));
                })
            });
            if collected.is_none() {
                print(panic);
            } else if text(panic.payload()) == "panic in a destructor during cleanup" {
                // Rust aborts now, so there will be no report.
                eprintln!("seed {} aborts the simulator after these panics: {:#?}", SEED.get(), self::collected());
            }
        }));
    });
    SEED.set(seed);
    COLLECTED.set(Some(Vec::new()));
}

/// The panics of this thread so far.
pub fn collected() -> Vec<String> {
    COLLECTED.with_borrow(|collected| collected.clone().unwrap_or_default())
}

/// The message of a panic.
pub fn text(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("a panic without a text").to_owned()
}
