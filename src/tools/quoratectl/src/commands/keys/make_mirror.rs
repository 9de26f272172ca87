//! The command `make-mirror`: copies all keys to another cluster, and then each change.

use std::time::Duration;

use bytes::Bytes;
use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use quorate_runtime::select;

use crate::cli::{Command, Invocation, command};
use crate::client::{CallError, GrpcClient, with_runtime};
use crate::failure::Failure;
use crate::options::{GlobalOptions, LoginMethod, TlsOptions};
use crate::output::decoded;
use crate::screen::say;
use crate::text::prefix_end;
use crate::watcher::Watcher;

static DEST_CACERT: Flag<String> =
    Flag::text("dest-cacert", "", "Verify certificates of TLS enabled secure servers using this CA bundle");
static DEST_CERT: Flag<String> =
    Flag::text("dest-cert", "", "Identify secure client using this TLS certificate file for the destination cluster");
static DEST_INSECURE_TRANSPORT: Flag<bool> =
    Flag::switch_on("dest-insecure-transport", "Disable transport security for client connections");
static DEST_KEY: Flag<String> = Flag::text("dest-key", "", "Identify secure client using this TLS key file");
static DEST_PASSWORD: Flag<String> = Flag::text(
    "dest-password",
    "",
    "Destination password for authentication (if this option is used, --user option shouldn't include password)",
);
static DEST_PREFIX: Flag<String> = Flag::text(
    "dest-prefix",
    "",
    "destination prefix to mirror a prefix to a different prefix in the destination cluster",
);
static DEST_USER: Flag<String> = Flag::text(
    "dest-user",
    "",
    "Destination username[:password] for authentication (prompt if password is not supplied)",
);
static MAX_TXN_OPS: Flag<u64> =
    Flag::uint("max-txn-ops", "128", "Maximum number of operations permitted in a transaction during syncing updates.");
static NO_DEST_PREFIX: Flag<bool> =
    Flag::switch("no-dest-prefix", "mirror key-values to the root of the destination cluster");
static PREFIX: Flag<String> = Flag::text("prefix", "", "Key-value prefix to mirror");
static REV: Flag<i64> = Flag::int("rev", "0", "Specify the kv revision to start to mirror");

/// `make-mirror`
pub static MAKE_MIRROR: Command = Command {
    flags: &[
        &DEST_CACERT.definition,
        &DEST_CERT.definition,
        &DEST_INSECURE_TRANSPORT.definition,
        &DEST_KEY.definition,
        &DEST_PASSWORD.definition,
        &DEST_PREFIX.definition,
        &DEST_USER.definition,
        &MAX_TXN_OPS.definition,
        &NO_DEST_PREFIX.definition,
        &PREFIX.definition,
        &REV.definition,
    ],
    ..command("make-mirror", "[options] <destination> [flags]", "Makes a mirror at the destination etcd cluster", run)
};

/// How many keys are read at a time.
const PAGE_KEYS: i64 = 1000;

/// How often the number of copied keys is printed.
const REPORT_EVERY: Duration = Duration::from_secs(30);

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [destination] = &invocation.arguments[..] else {
        return Err(Failure::arguments("make-mirror takes one destination argument"));
    };
    let login =
        LoginMethod::of(&invocation.flag(&DEST_USER), &invocation.flag(&DEST_PASSWORD), "Destination Password: ")?;
    let options = GlobalOptions::read(invocation)?;
    let prefix = Bytes::from(invocation.flag(&PREFIX));
    let new_prefix = Bytes::from(invocation.flag(&DEST_PREFIX));
    let new_prefix = match (invocation.flag(&NO_DEST_PREFIX), new_prefix.is_empty()) {
        (true, false) => {
            let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(Failure::arguments(text));
        }
        (true, true) => Bytes::new(),
        (false, true) => prefix.clone(),
        (false, false) => new_prefix,
    };
    let security = TlsOptions {
        cert: invocation.flag(&DEST_CERT),
        key: invocation.flag(&DEST_KEY),
        cacert: invocation.flag(&DEST_CACERT),
        secure_transport: !invocation.flag(&DEST_INSECURE_TRANSPORT),
        ..TlsOptions::default()
    };
    let destination = [String::from_utf8_lossy(destination).into_owned()];
    with_runtime(async |rt| {
        let to = GrpcClient::with(&rt, &destination, &security, &login, &options.limits).await?.within(None);
        let from = GrpcClient::start(&rt, &options, &options.endpoints).await?.within(None);
        let operations_max = usize::try_from(invocation.flag(&MAX_TXN_OPS)).unwrap_or(usize::MAX).max(1);
        let copied = std::cell::Cell::new(0);
        let mirror = Mirror { from, to, prefix, new_prefix, operations_max, copied: &copied };
        let reporting = async {
            loop {
                rt.sleep(REPORT_EVERY).await;
                say!("{}", copied.get());
            }
        };
        select! {
            failure = mirror.run(invocation.flag(&REV)) => Err(failure),
            () = reporting => unreachable!("the loop above never ends"),
        }
    })
}

struct Mirror<'a> {
    from: GrpcClient,
    to: GrpcClient,
    prefix: Bytes,
    new_prefix: Bytes,
    /// The most operations in a transaction.
    operations_max: usize,
    copied: &'a std::cell::Cell<u64>,
}

impl Mirror<'_> {
    /// Copies until something fails. If `revision` is above 1, only the changes from that revision on are copied.
    async fn run(&self, revision: i64) -> Failure {
        let copying = async {
            let next = if revision > 1 { revision } else { self.copy_all().await? + 1 };
            self.copy_changes(next).await
        };
        match copying.await {
            Ok(reason) => Failure::error(reason),
            Err(error) => error.into(),
        }
    }

    /// Copies all keys as they are at one revision, and returns that revision.
    async fn copy_all(&self) -> Result<i64, CallError> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..RangeRequest::default()
            };
            let page = self.from.read(async |link| link.kv().range(request.clone()).await).await?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            let mut last = Bytes::new();
            for pair in page.kvs.iter().map(decoded) {
                let put = PutRequest { key: self.renamed(&pair.key), value: pair.value, ..PutRequest::default() };
                self.to.read(async |link| link.kv().put(put.clone()).await).await?;
                self.copied.set(self.copied.get() + 1);
                last = pair.key;
            }
            if !page.more {
                return Ok(revision);
            }
            key = [&last[..], &[0]].concat().into();
        }
    }

    /// Copies changes, each revision as one transaction if it fits. Returns `Ok` with the reason if the server
    /// cancels the watch, for example because the changes were compacted before they could be read.
    async fn copy_changes(&self, start_revision: i64) -> Result<String, CallError> {
        let (key, range_end) = self.range();
        let request = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let mut watcher = Watcher::new(&self.from, request);
        loop {
            let response = watcher.next().await?;
            if response.canceled {
                return Ok(crate::commands::keys::watch::reason(&response));
            }
            let revision = |event: &Event| decoded(&event.kv).mod_revision;
            for changes in response.events.chunk_by(|one, next| revision(one) == revision(next)) {
                for changes in changes.chunks(self.operations_max) {
                    let success = changes.iter().map(|event| self.operation(event)).collect();
                    let request = TxnRequest { success, ..TxnRequest::default() };
                    // Sent with `read`, which may repeat it: a repeated transaction has the same result.
                    self.to.read(async |link| link.kv().txn(request.clone()).await).await?;
                    self.copied.set(self.copied.get() + changes.len() as u64);
                }
            }
        }
    }

    fn operation(&self, event: &Event) -> RequestOp {
        let pair = decoded(&event.kv);
        let key = self.renamed(&pair.key);
        let request = match event.r#type == EventType::Delete as i32 {
            true => Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
            false => Request::RequestPut(PutRequest { key, value: pair.value, ..PutRequest::default() }),
        };
        RequestOp { request: Some(request) }
    }

    fn range(&self) -> (Bytes, Bytes) {
        match self.prefix.is_empty() {
            true => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
            false => (self.prefix.clone(), prefix_end(&self.prefix).into()),
        }
    }

    fn renamed(&self, key: &Bytes) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.new_prefix[..], rest].concat().into()
    }
}
