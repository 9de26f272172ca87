//! The commands `set`, `update` and `mk`: store a value. `update` requires that the key exists, and `mk` that it does
//! not.

use std::io::{self, Read};

use bytes::Bytes;

use super::{TTL, checked, key, with_client};
use crate::failure::Failure;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Body, Call, Command, command};
use crate::v2::client::keys::{KeyCondition, request};
use crate::v2::client::request::Request;
use crate::v2::failure::{V2Exit, failed};
use crate::v2::options::V2OutputForm;
use crate::v2::output::show;

static SWAP_VALUE: Flag = Flag::text(&["swap-with-value"], "previous value");
static SWAP_INDEX: Flag = Flag::int(&["swap-with-index"], "previous index");
static IN_ORDER: Flag = Flag::switch(&["in-order"], "create in-order key under directory <key>");

/// `set`
pub static SET: Command = Command {
    name: "set",
    about: "set the value of a key",
    arguments: "<key> <value>",
    description: "Set sets the value of a key.

   When <value> begins with '-', <value> is interpreted as a flag.
   Insert '--' for workaround:

   $ set -- <key> <value>",
    flags: &[&TTL, &SWAP_VALUE, &SWAP_INDEX],
    body: Body::Run(set),
};

/// `update`
pub static UPDATE: Command = Command {
    flags: &[&TTL],
    ..command("update", "<key> <value>", "update an existing key with a given value", update)
};

/// `mk`
pub static MK: Command =
    Command { flags: &[&IN_ORDER, &TTL], ..command("mk", "<key> <value>", "make a new key with a given value", mk) };

fn set(call: &Call) -> Result<(), Failure> {
    super::check_conditions(call, &SWAP_VALUE, &SWAP_INDEX)?;
    write(call, |key| {
        let mut request = request("PUT", key);
        let value = call.flags.text(&SWAP_VALUE);
        if !value.is_empty() {
            request = request.with("prevValue", value);
        }
        match call.flags.int(&SWAP_INDEX) {
            0 => request,
            index => request.with("prevIndex", index.cast_unsigned()),
        }
    })
}

fn update(call: &Call) -> Result<(), Failure> {
    write(call, |key| KeyCondition::Exists.on(request("PUT", key)))
}

fn mk(call: &Call) -> Result<(), Failure> {
    write(call, |key| match call.flags.switch(&IN_ORDER) {
        true => request("POST", key),
        false => KeyCondition::Missing.on(request("PUT", key)),
    })
}

/// Stores the value, which comes from the arguments or from standard input, and prints the response.
fn write(call: &Call, request: impl FnOnce(&Bytes) -> Request) -> Result<(), Failure> {
    with_client(call, async |mut client| {
        let key = key(call)?;
        let value = match call.arguments.get(1) {
            Some(value) => value.clone(),
            None => read_value().ok_or_else(|| failed(V2Exit::Arguments, "value required"))?,
        };
        client.start_clock();
        let request = request(&key).with_value(Some(value), call.flags.int(&TTL));
        let event = checked(client.event(&request).await)?;
        show(&event, &V2OutputForm::of(call));
        Ok(())
    })
}

/// Reads all of standard input. Returns `None` if the input is empty or cannot be read.
fn read_value() -> Option<Bytes> {
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value).ok()?;
    Some(value.into()).filter(|value: &Bytes| !value.is_empty())
}
