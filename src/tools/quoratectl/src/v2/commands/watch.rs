//! The command `watch` for the v2 API: prints the changes of a key.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use signal_hook::consts::SIGINT;
use signal_hook::flag::register_conditional_shutdown;

use super::{checked, key, with_client};
use crate::failure::Failure;
use crate::screen::say;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command};
use crate::v2::client::V2HttpClient;
use crate::v2::client::keys::Event;
use crate::v2::failure::plain;
use crate::v2::options::V2OutputForm;
use crate::v2::output::show;

static FOREVER: Flag = Flag::switch(&["forever", "f"], "forever watch a key until CTRL+C");
/// The index after which a watch begins.
pub static AFTER_INDEX: Flag = Flag::int(&["after-index"], "watch after the given index");
static RECURSIVE: Flag = Flag::switch(&["recursive", "r"], "returns all values for key and child keys");

/// `watch`
pub static WATCH: Command = Command {
    flags: &[&FOREVER, &AFTER_INDEX, &RECURSIVE],
    ..command("watch", "<key>", "watch a key for changes", watch)
};

fn watch(call: &Call) -> Result<(), Failure> {
    with_client(call, async |client| {
        let (recursive, form) = (call.flags.switch(&RECURSIVE), V2OutputForm::of(call));
        let mut events = Events::new(client, key(call)?, recursive, call.flags.int(&AFTER_INDEX))?;
        loop {
            let event = events.next().await?;
            if event.node.dir {
                continue;
            }
            if recursive {
                say!("[{}] {}", event.action, event.node.key);
            }
            show(&event, &form);
            if !call.flags.switch(&FOREVER) {
                return Ok(());
            }
        }
    })
}

/// From now on, Ctrl-C ends the program with success.
pub fn end_at_interrupt() -> Result<(), Failure> {
    let always = Arc::new(AtomicBool::new(true));
    register_conditional_shutdown(SIGINT, 0, always).map(drop).map_err(|error| plain(&error))
}

/// The changes of a key. Once this value is created, Ctrl-C ends the program with exit status 0.
pub struct Events {
    client: V2HttpClient,
    key: Bytes,
    recursive: bool,
    /// The index from which the watch goes on; 0 means the next new change.
    from: u64,
}

impl Events {
    /// Begins after the change with the index `after`, or with the next change if `after` is 0.
    pub fn new(mut client: V2HttpClient, key: Bytes, recursive: bool, after: i64) -> Result<Self, Failure> {
        end_at_interrupt()?;
        client.stop_clock();
        let from = if after == 0 { 0 } else { after.cast_unsigned().wrapping_add(1) };
        Ok(Self { client, key, recursive, from })
    }

    /// Waits for the next change.
    pub async fn next(&mut self) -> Result<Event, Failure> {
        let event = checked(self.client.next_event(&self.key, self.recursive, self.from).await)?;
        self.from = event.node.modified_index + 1;
        Ok(event)
    }
}
