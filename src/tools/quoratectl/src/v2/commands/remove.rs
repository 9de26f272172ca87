//! The commands `rm` and `rmdir`: remove keys and directories.

use super::{checked, key, with_client};
use crate::failure::Failure;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Body, Call, Command, command};
use crate::v2::client::keys::request;
use crate::v2::client::request::Request;
use crate::v2::options::V2OutputForm;
use crate::v2::output::show;

static DIR: Flag = Flag::switch(&["dir"], "removes the key if it is an empty directory or a key-value pair");
static RECURSIVE: Flag = Flag::switch(&["recursive", "r"], "removes the key and all child keys(if it is a directory)");
static WITH_VALUE: Flag = Flag::text(&["with-value"], "previous value");
static WITH_INDEX: Flag = Flag::int(&["with-index"], "previous index");

/// `rm`
pub static RM: Command = Command {
    flags: &[&DIR, &RECURSIVE, &WITH_VALUE, &WITH_INDEX],
    ..command("rm", "<key>", "remove a key or a directory", rm)
};

/// `rmdir`
pub static RMDIR: Command = Command {
    name: "rmdir",
    about: "removes the key if it is an empty directory or a key-value pair",
    arguments: "<key>",
    body: Body::Run(|call| remove(call, |request| request.with("dir", true))),
    ..Command::EMPTY
};

fn rm(call: &Call) -> Result<(), Failure> {
    super::check_conditions(call, &WITH_VALUE, &WITH_INDEX)?;
    remove(call, |mut request| {
        let (value, index) = (call.flags.text(&WITH_VALUE), call.flags.int(&WITH_INDEX));
        if !value.is_empty() {
            request = request.with("prevValue", value);
        }
        if index != 0 {
            request = request.with("prevIndex", index.cast_unsigned());
        }
        for (flag, name) in [(&DIR, "dir"), (&RECURSIVE, "recursive")] {
            if call.flags.switch(flag) {
                request = request.with(name, true);
            }
        }
        request
    })
}

fn remove(call: &Call, with_conditions: impl FnOnce(Request) -> Request) -> Result<(), Failure> {
    with_client(call, async |mut client| {
        let request = Request { only_once: true, ..with_conditions(request("DELETE", &key(call)?)) };
        let event = checked(client.event(&request).await)?;
        match V2OutputForm::of(call) {
            V2OutputForm::Simple if event.node.dir => {}
            form => show(&event, &form),
        }
        Ok(())
    })
}
