//! The JSON of v2 keys, byte for byte as etcd 3.4 writes it.

use quorate_proto::etcdserverpb::Request;
use quorate_store::v2::{Action, ErrorCode};

use crate::exams::verdict::{Verdict, demand, same};
use crate::model::v2::{Change, ModelNode, V2Model};

const NANOS_PER_SEC: f64 = 1e9;

/// A text that an answer must have. `T` stands for the date and the time to live of a key that expires.
#[derive(Default)]
pub struct Shown {
    text: String,
    /// The expiration of each `T`.
    expirations: Vec<i64>,
}

/// A string as Go writes it.
fn quoted(text: &str) -> String {
    let escape = |letter: char| match letter {
        '"' | '\\' => format!("\\{letter}"),
        '\n' => "\\n".to_owned(),
        '\r' => "\\r".to_owned(),
        '\t' => "\\t".to_owned(),
        ..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => format!("\\u{:04x}", letter as u32),
        _ => letter.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

impl Shown {
    /// The answer to a write, or an event.
    pub fn change(change: &Change) -> Self {
        let mut shown = Self::default();
        let before = change.before.as_ref();
        let node = match (&change.node, before) {
            (Some(node), _) => shown.node(&change.key, &ModelNode { modified: change.index, ..node.clone() }, None),
            (None, before) => {
                let before = before.expect("a key that is removed has existed");
                let dir = if before.value.is_none() { r#""dir":true,"# } else { "" };
                let (key, index) = (quoted(&change.key[2..]), change.index);
                format!(r#"{{"key":{key},{dir}"modifiedIndex":{index},"createdIndex":{}}}"#, before.created)
            }
        };
        let before = before.map(|before| format!(",\"prevNode\":{}", shown.node(&change.key, before, None)));
        shown.text =
            format!("{{\"action\":\"{}\",\"node\":{node}{}}}\n", action(change.action), before.unwrap_or_default());
        shown
    }

    /// The answer to a write with `noValueOnSuccess`.
    pub(crate) fn action_of(change: &Change) -> Self {
        Self { text: format!("{{\"action\":\"{}\"}}\n", action(change.action)), ..Self::default() }
    }

    /// The answer to a read of `node`.
    pub fn read(model: &V2Model, path: &str, node: &ModelNode, is_recursive: bool) -> Self {
        let mut shown = Self::default();
        let node = shown.node(path, node, Some((model, is_recursive)));
        shown.text = format!("{{\"action\":\"get\",\"node\":{node}}}\n");
        shown
    }

    /// An error.
    pub fn error(code: ErrorCode, cause: &str, index: u64) -> Self {
        let (number, message) = (code.number(), code.message());
        let cause = if cause.is_empty() { String::new() } else { format!(",\"cause\":{}", quoted(cause)) };
        Self {
            text: format!("{{\"errorCode\":{number},\"message\":\"{message}\"{cause},\"index\":{index}}}\n"),
            ..Self::default()
        }
    }

    /// With `list`, a directory has its content, and perhaps the content of its directories.
    fn node(&mut self, path: &str, node: &ModelNode, list: Option<(&V2Model, bool)>) -> String {
        let mut fields = Vec::new();
        fields.extend((path != "/1").then(|| format!("\"key\":{}", quoted(&path[2..]))));
        fields.push(
            node.value.as_ref().map_or("\"dir\":true".to_owned(), |value| format!("\"value\":{}", quoted(value))),
        );
        self.expirations.extend(node.expires_at);
        fields.extend(node.expires_at.map(|_| "T".to_owned()));
        if let Some((model, is_recursive)) = list {
            let is_listed = |name: &str| !name.contains('/') && !name.starts_with('_');
            let listed = model.below(path).filter(|(key, _)| is_listed(&key[path.len() + 1..]));
            let listed: Vec<_> =
                listed.map(|(key, node)| self.node(key, node, list.filter(|_| is_recursive))).collect();
            fields.extend((!listed.is_empty()).then(|| format!("\"nodes\":[{}]", listed.join(","))));
        }
        if node.modified > 0 {
            fields.push(format!("\"modifiedIndex\":{},\"createdIndex\":{}", node.modified, node.created));
        }
        format!("{{{}}}", fields.join(","))
    }

    /// Fails unless `got` is this text. With `now`, the times to live must count from then.
    pub fn check(&self, got: &str, now: Option<i64>) -> Verdict {
        let mut parts = got.split("\"expiration\":\"");
        let (mut masked, mut times) = (parts.next().unwrap_or_default().to_owned(), Vec::new());
        for part in parts {
            let (date, rest) = part.split_once('"').unwrap_or_default();
            let after = rest.strip_prefix(",\"ttl\":").unwrap_or(rest);
            let (ttl, rest) = after.split_at(after.find([',', '}']).unwrap_or(0));
            times.push((date, ttl.parse().unwrap_or(0.0)));
            masked += &format!("T{rest}");
        }
        same("the answer", &masked, &self.text)?;
        for ((date, ttl), at) in times.into_iter().zip(&self.expirations) {
            // An exam takes place on the first day of the simulated clocks.
            let of_day = |nanos: i64| (nanos as f64 / NANOS_PER_SEC) % 86_400.0;
            let time = date.strip_prefix("2026-01-01T").and_then(|time| time.strip_suffix('Z')).unwrap_or_default();
            let secs = time.split(':').fold(0.0, |secs, part| secs * 60.0 + part.parse().unwrap_or(f64::NAN));
            demand(
                (secs - of_day(*at)).abs() < 0.4,
                &format!("the date should be {} s after midnight: {got}", of_day(*at)),
            )?;
            // The time to live is rounded up.
            let left = now.map(|now| (at - now) as f64 / NANOS_PER_SEC);
            demand(
                left.is_none_or(|left| (-0.4..1.4).contains(&(ttl - left))),
                &format!("{left:?} s are left: {got}"),
            )?;
        }
        Ok(())
    }
}

pub fn action(action: Action) -> &'static str {
    match action {
        Action::Get => "get",
        Action::Set => "set",
        Action::Create => "create",
        Action::Update => "update",
        Action::Delete => "delete",
        Action::CompareAndSwap => "compareAndSwap",
        Action::CompareAndDelete => "compareAndDelete",
        Action::Expire => "expire",
    }
}

/// The HTTP status of an error.
pub fn status(code: ErrorCode) -> u16 {
    match code {
        ErrorCode::KeyNotFound => 404,
        ErrorCode::NotFile | ErrorCode::DirNotEmpty => 403,
        ErrorCode::TestFailed | ErrorCode::NodeExist => 412,
        _ => 400,
    }
}

/// The cause that the store gives when it refuses `request` with `code`.
pub fn cause(model: &V2Model, request: &Request, code: ErrorCode) -> String {
    let path = &request.path;
    match code {
        ErrorCode::RootReadOnly => "/".to_owned(),
        ErrorCode::KeyNotFound | ErrorCode::NotDir => {
            let mut parts = path.match_indices('/').skip(2).map(|(end, _)| &path[..end]);
            let is_no_dir = |part: &&str| model.nodes.get(*part).is_none_or(|node| node.value.is_some());
            parts.find(is_no_dir).unwrap_or(path)[2..].to_owned()
        }
        ErrorCode::TestFailed => {
            let (node, Request { prev_value, prev_index, .. }) = (&model.nodes[path], request);
            let value = node.value.as_deref().unwrap_or_default();
            let by_value = (!["", value].contains(&prev_value.as_str())).then(|| format!("[{prev_value} != {value}]"));
            let by_index =
                (![0, node.modified].contains(prev_index)).then(|| format!("[{prev_index} != {}]", node.modified));
            by_value.into_iter().chain(by_index).collect::<Vec<_>>().join(" ")
        }
        _ => path[2..].to_owned(),
    }
}
