//! Draws requests for v2 keys, and writes them in the many ways that clients have.

use quorate_proto::etcdserverpb::Request;
use quorate_store::v2::ErrorCode;

use crate::exams::wire::Ask;
use crate::model::v2::V2Model;
use crate::world::dice::Dice;

const NAMES: [&str; 6] = ["a", "a", "b", "b", "_h", "c d+é"];
const VALUES: [&str; 7] =
    ["", "1", "2", "1", "a b+c=d;e%", "<\"\\\n\r\t\u{1f}&>", "sixteen plain bytes, and then \u{2028}\u{2029}€\u{7f}"];

/// Invalid requests, with the error and its cause. Source: etcd 3.4 `etcdserver/api/v2http/client.go`.
pub const INVALID: [(&str, ErrorCode, &str); 24] = [
    ("PUT ?prevIndex=x", ErrorCode::IndexNaN, "invalid value for \"prevIndex\""),
    ("PUT ?prevIndex=%2B1", ErrorCode::IndexNaN, "invalid value for \"prevIndex\""),
    ("GET ?waitIndex=-1", ErrorCode::IndexNaN, "invalid value for \"waitIndex\""),
    ("GET ?recursive=yes", ErrorCode::InvalidField, "invalid value for \"recursive\""),
    ("GET ?sorted=", ErrorCode::InvalidField, "invalid value for \"sorted\""),
    ("GET ?wait=2", ErrorCode::InvalidField, "invalid value for \"wait\""),
    ("PUT ?dir", ErrorCode::InvalidField, "invalid value for \"dir\""),
    ("GET ?quorum=tRUE", ErrorCode::InvalidField, "invalid value for \"quorum\""),
    ("GET ?stream=no", ErrorCode::InvalidField, "invalid value for \"stream\""),
    ("PUT ?wait=true", ErrorCode::InvalidField, "\"wait\" can only be used with GET requests"),
    ("PUT ?prevValue=", ErrorCode::PrevValueRequired, "\"prevValue\" cannot be empty"),
    ("PUT ?noValueOnSuccess=x", ErrorCode::InvalidField, "invalid value for \"noValueOnSuccess\""),
    ("PUT ?ttl=-1", ErrorCode::TtlNaN, "invalid value for \"ttl\""),
    ("PUT ?prevExist=x", ErrorCode::InvalidField, "invalid value for prevExist"),
    ("PUT ?refresh=x", ErrorCode::InvalidField, "invalid value for refresh"),
    ("PUT ?refresh=true&ttl=5&value=v", ErrorCode::RefreshValue, "A value was provided on a refresh"),
    ("PUT ?refresh=true", ErrorCode::RefreshTtlRequired, "No TTL value set"),
    ("PUT ?refresh=true&ttl=", ErrorCode::RefreshTtlRequired, "No TTL value set"),
    ("PUT ?value=a;b", ErrorCode::InvalidForm, "invalid semicolon separator in query"),
    ("PUT ?value=%41%zzz", ErrorCode::InvalidForm, "invalid URL escape \"%zz\""),
    ("PUT ?value=%4", ErrorCode::InvalidForm, "invalid URL escape \"%4\""),
    ("PUT ?%g1=1", ErrorCode::InvalidForm, "invalid URL escape \"%g1\""),
    ("PUT /%ff", ErrorCode::InvalidForm, "the path is no UTF-8"),
    ("DELETE ?recursive=x&prevIndex=x", ErrorCode::IndexNaN, "invalid value for \"prevIndex\""),
];

/// Invalid content types, with the error of Go's `mime` package.
pub const INVALID_TYPES: [(&str, &str); 10] = [
    ("/x", "no media type"),
    ("a b", "expected slash after first token"),
    ("a/", "expected token after slash"),
    ("a/b/c", "unexpected content after media subtype"),
    ("a/b; c", "invalid media parameter"),
    ("a/b; c=", "invalid media parameter"),
    ("a/b; =d", "invalid media parameter"),
    ("a/b; c=\"d", "invalid media parameter"),
    ("a/b; c=\"d\\\"", "invalid media parameter"),
    ("a/b; c=d; C=e", "duplicate parameter name"),
];

const FORM_TYPES: [&str; 4] = [
    "application/x-www-form-urlencoded",
    "application/x-www-form-urlencoded;",
    "Application/X-WWW-Form-Urlencoded ; charset=utf-8",
    "application/x-www-form-urlencoded; a = \"b\\\";\"; c=\"\"",
];

/// Draws a key, with the prefix that it has in the store. Most keys exist.
pub fn path(dice: &mut Dice, model: &V2Model) -> String {
    let known: Vec<_> = model.nodes.keys().collect();
    if !known.is_empty() && dice.percent(50) {
        return (*dice.pick(&known)).clone();
    }
    let levels = *dice.pick(&[0, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3]);
    (0..levels).fold("/1".to_owned(), |path, _| format!("{path}/{}", dice.pick(&NAMES)))
}

/// Draws a write with any combination of options, and its time to live.
pub fn write(dice: &mut Dice, model: &V2Model) -> (Request, Option<u64>) {
    let path = path(dice, model);
    let old = model.nodes.get(&path).cloned();
    let method = *dice.pick(&["PUT", "PUT", "PUT", "PUT", "PUT", "POST", "DELETE", "DELETE"]);
    let refresh = dice.percent(15).then(|| dice.percent(80));
    let value = |dice: &mut Dice| (*dice.pick(&VALUES)).to_owned();
    let prev_value = match dice.below(10) {
        0 => value(dice),
        1 => old.as_ref().and_then(|old| old.value.clone()).unwrap_or_default(),
        _ => String::new(),
    };
    let request = Request {
        method: method.to_owned(),
        val: if refresh == Some(true) { String::new() } else { value(dice) },
        dir: dice.percent(20),
        recursive: dice.percent(25),
        prev_exist: dice.percent(30).then(|| dice.percent(60)),
        prev_index: if dice.percent(20) { old.map_or(1, |old| old.modified + u64::from(dice.percent(30))) } else { 0 },
        prev_value,
        refresh,
        path,
        ..Request::default()
    };
    (request, (refresh == Some(true) || dice.percent(25)).then(|| dice.between(1000, 2000)))
}

fn escaped(text: &str, is_form: bool) -> String {
    let escape = |byte: u8| match byte {
        b' ' if is_form => "+".to_owned(),
        b'+' if !is_form => "+".to_owned(),
        b'0'..=b'9' | b'a'..=b'z' | b'_' | b'/' => char::from(byte).to_string(),
        _ if byte.is_multiple_of(2) => format!("%{byte:02x}"),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

/// The request on the wire, with `more` parameters.
pub fn ask(dice: &mut Dice, request: &Request, more: &[(&str, Option<String>)]) -> Ask {
    let mut parameters = Vec::new();
    let flags = [
        ("dir", request.dir),
        ("recursive", request.recursive),
        ("quorum", request.quorum),
        ("wait", request.wait),
        ("stream", request.stream),
    ];
    let flags = flags.map(|(name, is_set)| (name, (is_set || dice.percent(10)).then_some(is_set)));
    for (name, flag) in flags.into_iter().chain([("prevExist", request.prev_exist), ("refresh", request.refresh)]) {
        let words = |is_set| {
            if is_set { ["1", "t", "T", "true", "TRUE", "True"] } else { ["0", "f", "F", "false", "FALSE", "False"] }
        };
        parameters.extend(flag.map(|is_set| format!("{name}={}", dice.pick(&words(is_set)))));
    }
    let texts = [("value", &request.val), ("prevValue", &request.prev_value)];
    let texts = texts.map(|(name, text)| (name, Some(text.clone()).filter(|text| !text.is_empty())));
    let numbers = [("prevIndex", request.prev_index), ("waitIndex", request.since)];
    let numbers = numbers.map(|(name, number)| (name, (number > 0).then(|| number.to_string())));
    for (name, value) in texts.iter().chain(&numbers).chain(more) {
        parameters.extend(value.as_ref().map(|value| format!("{name}={}", escaped(value, true))));
    }
    let has_form = ["PUT", "POST"].contains(&request.method.as_str()) && dice.percent(60);
    let (form, mut query): (Vec<_>, Vec<_>) = parameters.into_iter().partition(|_| has_form && dice.percent(70));
    // Only the first value of a parameter counts, and the body comes before the query.
    query.extend(
        [(!request.val.is_empty()).then_some("value=second"), Some("&unknown=1")]
            .into_iter()
            .flatten()
            .map(str::to_owned),
    );
    let slash = if dice.percent(10) { "/" } else { "" };
    let ask = Ask::new(&format!(
        "{} /v2/keys{}{slash}?{}",
        request.method,
        escaped(&request.path[2..], false),
        query.join("&")
    ));
    match (has_form, dice.below(10)) {
        (true, _) => ask.with("content-type", dice.pick::<&str>(&FORM_TYPES)).body(&form.join("&")),
        // A body that is no form is ignored, and so is the form of another method.
        (false, 0) => ask.with("content-type", "text").body("ttl=x"),
        (false, 1) if request.method == "DELETE" => ask.form("ttl=x"),
        (false, _) => ask,
    }
}
