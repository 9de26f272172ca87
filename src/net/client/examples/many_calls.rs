//! Makes many calls on one connection: `many_calls ADDRESS COUNT`
//!
//! Clients made with tonic, such as `etcd-client`, end each request in a frame of its own, which may come after the
//! response. This program also sends that frame in a packet of its own. A server that resets the streams of such calls
//! ends the connection after some thousand of them.
//!
//! Every tenth call is a put. The gets after it must see its value. The program prints `ok NAME` or `FAIL NAME: why`,
//! and `end` last.
//!
//! The interop tests run it against a server (the group `tonic`) and against the gRPC proxy (the group `proxy`).

use std::process::ExitCode;
use std::time::Duration;

use futures_util::future;
use quorate_client::Connection;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_runtime::net::Address;
use quorate_runtime::{Rt, clock};
use quorate_runtime_tokio::TokioRuntime;
use tonic::Status;

/// How many callers there are. Each has one call in flight.
const CALLERS: u64 = 100;

/// How many gets follow each put.
const GETS: u64 = 9;

/// How long a put and its gets may take together.
const PATIENCE: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let (Some(Ok(address)), Some(Ok(count)), None) =
        (arguments.next().map(|text| text.parse()), arguments.next().map(|text| text.parse()), arguments.next())
    else {
        eprintln!("usage: many_calls ADDRESS COUNT");
        return ExitCode::from(2);
    };
    let check = format!("{count} calls on one connection, each of whose requests ends late");
    match TokioRuntime::run(1, async |rt| call_all(&rt, Address::Tcp(address), count).await) {
        Ok(()) => println!("ok {check}"),
        Err(why) => println!("FAIL {check}: {why}"),
    }
    println!("end");
    ExitCode::SUCCESS
}

async fn call_all(rt: &Rt, address: Address, count: u64) -> Result<(), String> {
    let connection = Connection::connect(rt, address).await.map_err(|error| error.to_string())?.with_late_ends(rt);
    let kv = KvClient::with_origin(connection.clone(), connection.origin());
    let callers = (0..CALLERS).map(|caller| call_in_turn(rt, kv.clone(), caller, count / CALLERS));
    future::try_join_all(callers).await.map(drop)
}

/// Makes `count` calls, one after the other: puts, each followed by gets that must see its value.
async fn call_in_turn(rt: &Rt, mut kv: KvClient<Connection>, caller: u64, count: u64) -> Result<(), String> {
    let key = format!("many-calls/{caller}");
    for number in 0..count / (1 + GETS) {
        let failed = |why: String| format!("put {number} of caller {caller}: {why}");
        let value = number.to_string();
        let put = PutRequest { key: key.clone().into(), value: value.clone().into(), ..Default::default() };
        let get = RangeRequest { key: key.clone().into(), ..Default::default() };
        let calls = async {
            kv.put(put).await?;
            for _ in 0..GETS {
                let rows = kv.range(get.clone()).await?.into_inner().kvs;
                // Rows are encoded. The value is the last field of a row without a lease.
                if rows.len() != 1 || !rows[0].ends_with(value.as_bytes()) {
                    return Err(Status::data_loss(format!("a get shows {rows:?}")));
                }
            }
            Ok(())
        };
        match clock::timeout(&**rt, PATIENCE, calls).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) => return Err(failed(status.to_string())),
            Err(clock::Elapsed) => return Err(failed(format!("no response within {PATIENCE:?}"))),
        }
    }
    Ok(())
}
