//! The commands `history`, `undelete`, `export` and `import`, and what they share: their keys, their sources, and their text.

pub mod export;
pub mod history;
pub mod import;
mod progress;
mod report;
mod room;
mod source;
pub mod undelete;

use std::sync::Once;

use bytes::Bytes;
use quorate_archive::Point;
use quorate_archive::times::Utc;
use quorate_client::Connection;
use quorate_command_line::flag::{Definition, Flag, Kind};
use quorate_command_line::terminal::{COLUMNS, command, counted, shell_word};
use quorate_runtime::Rt;
use quorate_types::Error;
use quorate_undelete::{ArchivedPast, KeyRange, Namespace, Server, StoredPast, UndeleteError};
use tonic::{Response, Status};

use super::keys::get;
use crate::cli::Invocation;
use crate::client::{CallError, GrpcClient};
use crate::failure::{Exit, Failure};
use crate::layout;
use crate::options::{GLOBAL, GlobalOptions};
use crate::output::OutputForm;
use crate::text::quoted;

static PREFIX: Flag<bool> = Flag::switch("prefix", "select all keys that begin with the argument");
static FROM: Flag<String> = Flag::text("from", "", "read this snapshot file or archive");
static SERIES: Flag<String> =
    Flag::text("series", "", "series or cluster ID to read, if several clusters have written to the archive");
pub(super) static IDENTITY: Flag<String> =
    Flag::text("identity", "", "files with the age private keys that decrypt --from");
static NAMESPACE: Flag<String> = Flag::text("namespace", "", "select all objects of this Kubernetes namespace");
static LIST: Flag<bool> = Flag::switch("list", "show every key of the plan, and every deletion");
static DRY_RUN: Flag<bool> = Flag::switch("dry-run", "show the plan, and change nothing");
static YES: Flag<bool> = Flag::switch("yes", "do not ask for confirmation");

/// The flags that say where the earlier values are.
static SOURCE: &[&Definition] = &[&FROM.definition, &IDENTITY.definition, &SERIES.definition];
/// The other deletions that are shown, unless all are.
const SHOWN_DELETIONS: usize = 10;

impl Server for GrpcClient {
    fn rt(&self) -> &Rt {
        GrpcClient::rt(self)
    }

    async fn call<T>(&self, call: impl AsyncFn(Connection) -> Result<Response<T>, Status>) -> Result<T, Status> {
        self.read(async |link| call(link.connection().clone()).await).await.map_err(|error| match error {
            CallError::Status(status) => *status,
            timed_out => Status::deadline_exceeded(timed_out.text()),
        })
    }

    fn reconnect(&self) {
        GrpcClient::reconnect(self);
    }

    fn note_rate_limit(&self) {
        static TOLD: Once = Once::new();
        TOLD.call_once(|| eprintln!("The cluster limits the rate of requests, so this takes longer."));
    }
}

/// What the commands read from their command line.
struct Request<'a> {
    invocation: &'a Invocation,
    options: GlobalOptions,
    /// The key or the prefix.
    argument: Bytes,
    is_prefix: bool,
    keys: KeyRange,
    /// Of the keys, only those of this namespace are wanted.
    namespace: Option<Namespace>,
    /// The snapshot or the archive; empty for the cluster's history.
    from: String,
    is_json: bool,
    lists_all: bool,
    /// Lists leave out the prefix of each key.
    shortens_keys: bool,
}

impl<'a> Request<'a> {
    fn read(invocation: &'a Invocation, name: &str) -> Result<Self, Failure> {
        let namespace = invocation.flags.has(&NAMESPACE.definition).then(|| namespace(invocation)).transpose()?;
        let is_prefix = invocation.flag(&PREFIX) || namespace.is_some();
        let argument = match (&namespace, &invocation.arguments[..]) {
            (Some(namespace), _) => namespace.root.clone(),
            (None, [argument]) if is_prefix || !argument.is_empty() => argument.clone(),
            _ => return Err(Failure::arguments(format!("{name} needs one key, or --prefix and one prefix"))),
        };
        Ok(Self { namespace, ..Self::about(invocation, name, argument, is_prefix)? })
    }

    /// A request about a key or a prefix, however the command line has named it.
    fn about(invocation: &'a Invocation, name: &str, argument: Bytes, is_prefix: bool) -> Result<Self, Failure> {
        let from = invocation.flag(&FROM);
        if from.is_empty() && (invocation.flags.has(&FROM.definition) || invocation.flags.has(&SERIES.definition)) {
            return Err(Failure::arguments("--from needs a snapshot file or an archive, and --series needs --from"));
        }
        let options = GlobalOptions::read(invocation)?;
        let is_json = match options.printer.form {
            OutputForm::Json => true,
            OutputForm::Simple | OutputForm::Table => false,
            _ => {
                return Err(Failure::Text(Exit::BadFeature, format!("{name} prints only the formats simple and json")));
            }
        };
        let (key, end) = get::range(&argument, None, is_prefix, false)?;
        let (keys, lists_all) = (KeyRange { key, end }, invocation.flag(&LIST));
        Ok(Self {
            invocation,
            options,
            argument,
            is_prefix,
            keys,
            namespace: None,
            from,
            is_json,
            lists_all,
            shortens_keys: is_prefix,
        })
    }

    /// True if `--from` names a snapshot, and not an archive.
    fn is_from_snapshot(&self, rt: &Rt) -> bool {
        let from = &self.from;
        !from.is_empty() && !from.contains("://") && !rt.metadata(from.as_ref()).is_ok_and(|found| found.is_dir)
    }

    /// Refuses a time, unless `--from` names an archive.
    fn check_point(&self, rt: &Rt, point: Point) -> Result<(), Failure> {
        if matches!(point, Point::Time(_)) && (self.from.is_empty() || self.is_from_snapshot(rt)) {
            return Err(Failure::arguments(
                "only an archive knows times: give it with --from, or use --rev with a revision that `history` shows",
            ));
        }
        Ok(())
    }

    /// Reads the snapshot that `--from` names.
    fn snapshot(&self, rt: &Rt) -> Result<Box<dyn StoredPast>, Failure> {
        self.invocation.files.snapshot(rt, self.from.as_ref(), &self.invocation.flag(&IDENTITY)).map_err(Failure::error)
    }

    /// Opens the archive that `--from` names. `cluster` is the id of the cluster whose series are wanted.
    async fn archive(&self, rt: &Rt, point: Point, cluster: Option<u64>) -> Result<Box<dyn ArchivedPast>, Failure> {
        let (identity, series) = (self.invocation.flag(&IDENTITY), self.invocation.flag(&SERIES));
        self.invocation.files.archive(rt, &self.from, &identity, point, &series, cluster).await.map_err(Failure::error)
    }

    /// How many lines of a list are shown, of which `usual` are without `--list`.
    fn shown(&self, usual: usize) -> usize {
        if self.lists_all { usize::MAX } else { usual }
    }

    /// The keys in words.
    fn subject(&self) -> String {
        if let Some(namespace) = &self.namespace {
            return format!("namespace {}", quoted(namespace.name.as_bytes()));
        }
        format!("{}{}", if self.is_prefix { "keys that begin with " } else { "" }, quoted(&self.argument))
    }

    /// The beginning of a command for the same cluster, with those of `flags` that were given.
    fn words(&self, name: &str, flags: &[&Definition]) -> Vec<String> {
        let given = &self.invocation.flags;
        let is_shown = |flag: &&&Definition| !["password", "auth-jwt-token", "write-out"].contains(&flag.name);
        let shown = |flag: &&Definition| match (flag.kind, given.text(flag)) {
            (Kind::Switch, "true") => format!("--{}", flag.name),
            (Kind::Switch, text) => format!("--{}={text}", flag.name),
            (_, user) if flag.name == "user" => {
                format!("--user {}", shell_word(user.split(':').next().unwrap_or_default()))
            }
            (_, text) => format!("--{} {}", flag.name, shell_word(text)),
        };
        let mut parts = vec![format!("{} {name}", self.invocation.program)];
        parts.extend(GLOBAL.iter().filter(is_shown).chain(flags).filter(|flag| given.has(flag)).map(shown));
        parts
    }

    /// A command for the same cluster that is about no keys.
    fn plain_command(&self, name: &str) -> String {
        command(&self.words(name, &[]))
    }

    /// The command that saves a snapshot as `file`. It takes only one endpoint, so it names `url` in place of several.
    fn snapshot_command(&self, file: &str, url: &str) -> String {
        let mut words = self.words(&format!("snapshot save {file}"), &[]);
        if layout::has_several_endpoints(self.invocation) {
            let replaced = layout::endpoint_flags();
            words.retain(|word| !replaced.iter().any(|flag| word.starts_with(&format!("--{} ", flag.name))));
            words = [layout::without_variables(&replaced), words, vec![format!("--endpoints {}", shell_word(url))]]
                .concat();
        }
        command(&words)
    }

    /// The command that shows the history of the keys, or of the namespace's own object.
    fn history_command(&self) -> String {
        match &self.namespace {
            Some(namespace) => command(&[self.words("history", SOURCE), vec![shell_word(namespace.key())]].concat()),
            None => self.command("history", SOURCE, &[]),
        }
    }

    /// A command about the same keys of the same cluster, with those of `flags` that were given, and with `more`.
    fn command(&self, name: &str, flags: &[&Definition], more: &[String]) -> String {
        let mut parts = [&self.words(name, flags), more].concat();
        if let Some(namespace) = &self.namespace {
            parts.push(format!("--namespace {}", shell_word(&namespace.name)));
            if self.invocation.arguments.is_empty() {
                return command(&parts);
            }
        }
        let prefix = if self.is_prefix && self.namespace.is_none() { "--prefix " } else { "" };
        parts.push(format!(
            "{prefix}{}{}",
            if self.argument.starts_with(b"-") { "-- " } else { "" },
            shell_word(&self.argument)
        ));
        command(&parts)
    }

    /// A key for a column of `width` characters: without the prefix, and with its middle left out if it is too long.
    fn key_cell(&self, key: &[u8], width: usize) -> String {
        match key
            .strip_prefix(&self.argument[..])
            .filter(|rest| self.shortens_keys && !rest.is_empty() && rest.len() < key.len())
        {
            Some(rest) => format!("…{}", cell(rest, width - 1)),
            None => cell(key, width),
        }
    }

    /// A list of `count` keys under a heading, if there are any. It shows all of `keys`.
    fn key_list<'k>(&self, words: &str, count: usize, keys: impl Iterator<Item = &'k Bytes>) -> Option<String> {
        let line = |key: &Bytes| match self.lists_all {
            true => format!("\n  {}", cell(key, usize::MAX / 8)),
            false => format!("\n  {}", self.key_cell(key, COLUMNS - 2)),
        };
        let lines = Vec::from_iter(keys.map(line));
        let more = (count > lines.len()).then(|| format!("\n  and {} more, which --list shows", count - lines.len()));
        (count > 0).then(|| format!("{} {words}:{}{}", counted(count, "key"), lines.concat(), more.unwrap_or_default()))
    }

    /// The sentence for an error: its cause, and what can be done.
    fn failure(&self, error: &UndeleteError, access: &str) -> Failure {
        Failure::error(match error {
            _ if error.is(Error::PermissionDenied) => {
                format!("permission denied: use --user with a user who may {access} {}", self.subject())
            }
            _ if error.is(Error::UserEmpty) => "the cluster needs a login: give --user".to_owned(),
            UndeleteError::Compacted { .. } if self.from.is_empty() => {
                format!("{error}; earlier ones need --from with a snapshot or an archive")
            }
            _ => error.to_string(),
        })
    }
}

/// The namespace that `--namespace` names. An argument is the API server's `--etcd-prefix`.
fn namespace(invocation: &Invocation) -> Result<Namespace, Failure> {
    let name = invocation.flag(&NAMESPACE);
    let root = match &invocation.arguments[..] {
        [] => Some(Bytes::from_static(Namespace::USUAL_ROOT)),
        [root] if root.starts_with(b"/") => Some([root.strip_suffix(b"/").unwrap_or(root), b"/"].concat().into()),
        _ => None,
    };
    let root = root.filter(|_| !name.is_empty() && !name.contains('/') && !invocation.flag(&PREFIX));
    let wrong = "--namespace needs a name, and no --prefix; the only argument can be the API server's --etcd-prefix";
    Ok(Namespace { root: root.ok_or_else(|| Failure::arguments(wrong))?, name })
}

/// Revisions as `--deleted` takes them.
fn revisions(first: i64, last: i64) -> String {
    match last {
        _ if first == last => last.to_string(),
        i64::MAX => format!("{first}-"),
        _ => format!("{first}-{last}"),
    }
}

/// A time in whole seconds, rounded down.
fn whole_seconds(time_ms: u64) -> String {
    Utc(time_ms / 1000 * 1000).to_string().replace(".000", "")
}

/// Bytes as text with escapes, that takes at most `width` columns. Two are counted for each character outside ASCII.
fn cell(bytes: &[u8], width: usize) -> String {
    // Only the ends can be shown.
    let ends = if bytes.len() > 8 * width {
        [&bytes[..4 * width], &bytes[bytes.len() - 4 * width..]].concat()
    } else {
        bytes.to_vec()
    };
    let text = quoted(&ends).replace("\\\"", "\"");
    let text = &text[1..text.len() - 1];
    if columns(text) <= width {
        return text.to_owned();
    }
    let fitting = |letters: &mut dyn Iterator<Item = char>, mut room: usize| -> Vec<char> {
        let fits =
            |letter: &char| room.checked_sub(1 + usize::from(!letter.is_ascii())).map(|left| room = left).is_some();
        letters.take_while(fits).collect()
    };
    let (head, tail) = (fitting(&mut text.chars(), (width - 1) / 2), fitting(&mut text.chars().rev(), width / 2));
    head.into_iter().chain(['…']).chain(tail.into_iter().rev()).collect()
}

fn columns(text: &str) -> usize {
    text.chars().map(|letter| 1 + usize::from(!letter.is_ascii() && letter != '…')).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_has_no_control_characters_and_fits_its_width() {
        assert_eq!(cell(b"a\x1b[2J\n\"\xff", 20), r#"a\x1b[2J\n"\xff"#);
        assert_eq!(cell(b"0123456789abcdef", 9), "0123…cdef");
        assert_eq!(cell("日本語日本語".repeat(100).as_bytes(), 9), "日本…本語");
    }
}
