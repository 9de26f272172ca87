//! The command `get`: prints keys and their values.

use quorate_command_line::flag::{Flag, Values};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_types::Quoted;
use tonic::{Response, Status, Streaming};

use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcLink, with_client};
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::output::{OutputForm, RangeOutput};
use crate::text::prefix_end;
use bytes::Bytes;

static CONSISTENCY: Flag<String> =
    Flag::text("consistency", "l", "Linearizable(l) or Serializable(s)").choices(&["l", "s"]);
static COUNT_ONLY: Flag<bool> = Flag::switch("count-only", "Get only the count");
static FROM_KEY: Flag<bool> =
    Flag::switch("from-key", "Get keys that are greater than or equal to the given key using byte compare");
static KEYS_ONLY: Flag<bool> = Flag::switch("keys-only", "Get only the keys");
static LIMIT: Flag<i64> = Flag::int("limit", "0", "Maximum number of results");
static MAX_CREATE_REV: Flag<i64> = Flag::int("max-create-rev", "0", "Maximum create revision");
static MAX_MOD_REV: Flag<i64> = Flag::int("max-mod-rev", "0", "Maximum modification revision");
static MIN_CREATE_REV: Flag<i64> = Flag::int("min-create-rev", "0", "Minimum create revision");
static MIN_MOD_REV: Flag<i64> = Flag::int("min-mod-rev", "0", "Minimum modification revision");
static ORDER: Flag<String> =
    Flag::text("order", "", "Order of results; ASCEND or DESCEND (ASCEND by default)").choices(&["ASCEND", "DESCEND"]);
static PREFIX: Flag<bool> = Flag::switch("prefix", "Get keys with matching prefix");
static PRINT_VALUE_ONLY: Flag<bool> =
    Flag::switch("print-value-only", "Only write values when using the \"simple\" output format");
static REV: Flag<i64> = Flag::int("rev", "0", "Specify the kv revision");
static SORT_BY: Flag<String> = Flag::text("sort-by", "", "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION")
    .choices(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]);
static STREAM: Flag<bool> = Flag::switch("stream", "Use the RangeStream RPC");

/// `get`
pub static GET: Command = Command {
    flags: &[
        &CONSISTENCY.definition,
        &COUNT_ONLY.definition,
        &FROM_KEY.definition,
        &KEYS_ONLY.definition,
        &LIMIT.definition,
        &MAX_CREATE_REV.definition,
        &MAX_MOD_REV.definition,
        &MIN_CREATE_REV.definition,
        &MIN_MOD_REV.definition,
        &ORDER.definition,
        &PREFIX.definition,
        &PRINT_VALUE_ONLY.definition,
        &REV.definition,
        &SORT_BY.definition,
        &STREAM.definition,
    ],
    ..command("get", "[options] <key> [range_end] [flags]", "Gets the key or a range of keys", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let request = request(&invocation.flags, &invocation.arguments)?;
    let options = GlobalOptions::read(invocation)?;
    let streamed = invocation.flag(&STREAM);
    let response = with_client(&options, async |client| {
        let call = async |link: GrpcLink| match streamed {
            false => link.kv().range(request.clone()).await,
            true => joined(link.kv().range_stream(request.clone()).await?.into_inner()).await,
        };
        Ok(client.read(call).await?)
    })?;
    if invocation.flag(&COUNT_ONLY) && options.printer.form != OutputForm::Fields {
        return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
    }
    let values_only = invocation.flag(&PRINT_VALUE_ONLY);
    if values_only && options.printer.form != OutputForm::Simple {
        return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
    }
    options.printer.print(&RangeOutput { response, values_only })
}

/// Joins the parts of a streamed response.
async fn joined(
    mut parts: Streaming<quorate_proto::etcdserverpb::RangeStreamResponse>,
) -> Result<Response<RangeResponse>, Status> {
    let mut whole = RangeResponse::default();
    while let Some(part) = parts.message().await? {
        let RangeResponse { header, kvs, more, count } = part.range_response.unwrap_or_default();
        whole.header = header.or(whole.header);
        whole.kvs.extend(kvs);
        whole.more |= more;
        whole.count = whole.count.max(count);
    }
    Ok(Response::new(whole))
}

/// True if the user wants a serializable read.
pub fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        _ => Err(Failure::Text(Exit::BadFeature, format!("unknown consistency flag {}", Quoted(consistency)))),
    }
}

/// The request for these flags and arguments.
pub fn request(flags: &Values, arguments: &[Bytes]) -> Result<RangeRequest, Failure> {
    let Some(key) = arguments.first() else {
        return Err(Failure::arguments("get command needs one argument as key and an optional argument as range_end"));
    };
    let (is_prefix, is_from_key) = (flags.get(&PREFIX), flags.get(&FROM_KEY));
    if is_prefix && is_from_key {
        return Err(Failure::arguments("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    if flags.get(&KEYS_ONLY) && flags.get(&COUNT_ONLY) {
        return Err(Failure::arguments("`--keys-only` and `--count-only` cannot be set at the same time, choose one"));
    }
    let serializable = is_serializable(&flags.get(&CONSISTENCY))?;
    let (key, range_end) = range(key, arguments.get(1), is_prefix, is_from_key)?;
    let (sort_target, sort_order) = sorting(flags)?;
    let request = RangeRequest {
        key,
        range_end,
        limit: flags.get(&LIMIT),
        revision: flags.get(&REV).max(0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.get(&KEYS_ONLY),
        count_only: flags.get(&COUNT_ONLY),
        min_mod_revision: flags.get(&MIN_MOD_REV).max(0),
        max_mod_revision: flags.get(&MAX_MOD_REV).max(0),
        min_create_revision: flags.get(&MIN_CREATE_REV).max(0),
        max_create_revision: flags.get(&MAX_CREATE_REV).max(0),
    };
    for (name, min, max) in [
        ("CreateRev", request.min_create_revision, request.max_create_revision),
        ("ModRev", request.min_mod_revision, request.max_mod_revision),
    ] {
        if max > 0 && min > max {
            let text = format!("getMin{name}(={min}) > getMax{name}(={max})");
            return Err(Failure::Text(Exit::BadFeature, text));
        }
    }
    Ok(request)
}

/// Returns the key and the range end for `get` and `del`. They select one key, a range, a prefix, or all keys from a
/// key on.
pub fn range(key: &Bytes, end: Option<&Bytes>, is_prefix: bool, is_from_key: bool) -> Result<(Bytes, Bytes), Failure> {
    if end.is_some() && (is_prefix || is_from_key) {
        return Err(Failure::arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    let all = Bytes::from_static(&[0]);
    Ok(match (key.is_empty(), is_prefix, is_from_key) {
        (true, true, _) | (true, _, true) => (all.clone(), all),
        (false, true, _) => (key.clone(), prefix_end(key).into()),
        (false, _, true) => (key.clone(), all),
        _ => (key.clone(), end.cloned().unwrap_or_default()),
    })
}

fn sorting(flags: &Values) -> Result<(SortTarget, SortOrder), Failure> {
    let bad = |what, given: String| Failure::Text(Exit::BadFeature, format!("bad sort {what} {given}"));
    let order = match flags.get(&ORDER).to_uppercase().as_str() {
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        "" => SortOrder::None,
        _ => return Err(bad("order", flags.get(&ORDER))),
    };
    let target = match flags.get(&SORT_BY).to_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        "KEY" | "" => SortTarget::Key,
        _ => return Err(bad("target", flags.get(&SORT_BY))),
    };
    // The server returns keys in ascending order anyway. With an explicit sort order, the server would first collect
    // the whole range.
    let is_natural = target == SortTarget::Key && order == SortOrder::Ascend;
    Ok((target, if is_natural { SortOrder::None } else { order }))
}
