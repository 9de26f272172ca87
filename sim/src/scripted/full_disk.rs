//! The scripted test `full_disk`: a member whose disk is nearly full steps aside. If the majority needs it, the cluster
//! refuses new data, still serves everything else, and goes on by itself when there is room. If a disk is suddenly full, its
//! member still serves reads.

use futures_util::future::join_all;
use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use quorate_types::Error;
use serde_json::{Value, json};

use super::bench::Bench;
use super::verdict::{Refusal, Verdict, demand, patiently, same, wait};
use super::wire::{Tester, base64, encoded};

/// Members look at their disks, and act on what they see, within this time.
const A_WHILE_MS: u64 = 4000;

/// Less than the reserve of a member with small settings, and more than half of it.
const LITTLE_BYTES: u64 = 100 << 10;

/// The host whose disk runs full, and the one whose absence makes it needed. The tester calls the third.
const FULL: usize = 2;
const OTHER: usize = 1;

struct Session {
    bench: Bench,
    tester: Tester,
}

fn key(name: &str) -> Value {
    json!({"key": base64(name)})
}

fn sized(name: &str, bytes: usize) -> Value {
    json!({"key": base64(name), "value": base64(vec![b'x'; bytes])})
}

pub async fn run(mut bench: Bench) -> Verdict {
    let part = bench.part(8);
    let default_bytes = crate::cluster::settings::defaults().wal_segment_bytes;
    bench.configure(|host| match part {
        0 => host.member.wal_segment_bytes = default_bytes,
        _ => (host.member.wal_segment_bytes, host.member.pending_bytes_max) = (64 << 10, 64 << 10),
    });
    let session = Session { tester: bench.tester(0), bench };
    if part == 0 {
        return Box::pin(session.fill_small_volumes()).await;
    }
    session.bench.bootstrap().await?;
    session.tester.ask(Method::Put, &key("kept")).await?;
    match part {
        1..4 => Box::pin(session.step_aside()).await?,
        4..6 => Box::pin(session.be_needed()).await?,
        _ => Box::pin(session.die_after_the_alarm()).await?,
    }
    // The tester's member may have restarted.
    let session = Session { tester: session.bench.tester(0), ..session };
    Box::pin(session.refuse_outside_the_log()).await?;
    Box::pin(session.be_full_at_once()).await
}

impl Session {
    fn leave_room(&self, hosts: &[usize], bytes: Option<u64>) {
        for disk in hosts.iter().map(|host| self.bench.disk(*host)) {
            let capacity_bytes = bytes.map(|bytes| disk.used_bytes() + bytes);
            disk.tune(|knobs| knobs.capacity_bytes = capacity_bytes);
        }
    }

    /// After a while, a put must succeed or be refused as `has_room` says. Reads must be served.
    async fn then_puts(&self, has_room: bool) -> Verdict {
        wait(A_WHILE_MS).await;
        let put = self.tester.call::<pb::PutResponse>(Method::Put, &key("more")).await;
        same("the refusal of a put", put.err(), (!has_room).then(|| Refusal::from(Error::NoSpace)))?;
        for serializable in [true, false] {
            let read = json!({"key": base64("kept"), "serializable": serializable});
            same("the keys", self.tester.call::<pb::RangeResponse>(Method::Range, &read).await?.count, 1)?;
        }
        Ok(())
    }

    fn is_aside(&self, is_aside: bool) -> Verdict {
        let member = self.bench.hosts[FULL].machine.member().ok_or("the member does not run")?;
        same("whether it has stopped serving", member.stepped_aside().is_some(), is_aside)?;
        same("the metric of that", member.metrics().stepped_aside.get(), i64::from(is_aside))
    }

    fn alarms(&self, host: usize) -> usize {
        self.bench.hosts[host].machine.member().map_or(0, |member| member.view().alarms().len())
    }

    async fn step_aside(&self) -> Verdict {
        self.leave_room(&[FULL], Some(LITTLE_BYTES));
        self.then_puts(true).await.and(self.is_aside(true))?;
        self.bench.end(OTHER, Death::PowerFailure);
        wait(A_WHILE_MS).await;
        self.then_puts(false).await.and(self.is_aside(false))?;
        self.bench.start(OTHER).await?;
        wait(A_WHILE_MS).await;
        // It must hear of deletions and compactions, so it stays until the data grow.
        self.then_puts(true).await.and(self.is_aside(false))?;
        self.tester.ask(Method::Put, &sized("large", 50_000)).await?;
        self.then_puts(true).await.and(self.is_aside(true))?;
        self.leave_room(&[FULL], None);
        self.then_puts(true).await.and(self.is_aside(false))
    }

    async fn be_needed(&self) -> Verdict {
        self.tester.ask(Method::Put, &key("doomed")).await?;
        self.bench.stop(OTHER).await?;
        self.leave_room(&[FULL], Some(LITTLE_BYTES));
        self.then_puts(false).await?;
        same(
            "the deleted keys",
            self.tester.call::<pb::DeleteRangeResponse>(Method::DeleteRange, &key("doomed")).await?.deleted,
            1,
        )?;
        // The alarm survives a restart. It stays until there is more space than the reserve.
        self.bench.end(FULL, Death::PowerFailure);
        self.leave_room(&[FULL], Some(2 * LITTLE_BYTES));
        self.bench.start(FULL).await?;
        self.then_puts(false).await?;
        self.leave_room(&[FULL], None);
        self.then_puts(true).await?;
        self.bench.start(OTHER).await
    }

    /// A member asks for the alarm and dies. It applies the alarm only after it has found room on its disk again.
    async fn die_after_the_alarm(&self) -> Verdict {
        let (bench, ranked) = (&self.bench, self.bench.by_rank().await?);
        let (leader, third, full) = (ranked[0], ranked[1], ranked[2]);
        bench.stop(third).await?;
        self.leave_room(&[full], Some(LITTLE_BYTES));
        patiently(async {
            while self.alarms(leader) == 0 {
                clock::sleep(std::time::Duration::from_micros(50)).await;
            }
        })
        .await?;
        bench.end(full, Death::PowerFailure);
        bench.cut(full, bench.initial_hosts());
        self.leave_room(&[full], None);
        [full, third].into_iter().for_each(|host| bench.launch(host));
        wait(A_WHILE_MS).await;
        same("the alarms that it knows so far", self.alarms(full), 0)?;
        bench.world.net.heal_all();
        wait(10_000).await;
        same("the alarms", self.alarms(leader), 0)
    }

    /// While the alarm stands, a large put must not enter the log. A member that has not heard of its end must ask first.
    async fn refuse_outside_the_log(&self) -> Verdict {
        let (bench, other) = (&self.bench, self.bench.tester(OTHER));
        let (alarm, large) =
            (|action| json!({"action": action, "memberID": 1, "alarm": "NOSPACE"}), sized("large", 100_000));
        other.ask(Method::Alarm, &alarm("ACTIVATE")).await?;
        wait(A_WHILE_MS).await;
        let index = bench.status(OTHER).await?.raft_index;
        bench.tester(0).refuses(Method::Put, &large, Error::NoSpace).await?;
        same("the last index", bench.status(OTHER).await?.raft_index, index)?;
        bench.cut(0, bench.initial_hosts());
        wait(A_WHILE_MS).await;
        other.ask(Method::Alarm, &alarm("DEACTIVATE")).await?;
        let put = bench.tester(0).begin(Method::Put, &large).await?;
        wait(10).await;
        bench.world.net.heal_all();
        Ok(put.only().await.map(drop)?)
    }

    async fn be_full_at_once(&self) -> Verdict {
        wait(A_WHILE_MS).await;
        self.leave_room(&[0, OTHER, FULL], Some(1));
        // The WAL has space that it took in advance. The database has none.
        self.tester.ask(Method::Put, &key("late")).await?;
        self.then_puts(false).await?;
        same("the keys", self.tester.call::<pb::RangeResponse>(Method::Range, &key("late")).await?.count, 1)?;
        self.leave_room(&[0, OTHER, FULL], None);
        self.then_puts(true).await
    }

    /// Clients fill small volumes at full speed, and can make room again.
    async fn fill_small_volumes(&self) -> Verdict {
        let bench = &self.bench;
        self.leave_room(&[0], Some(3_000_000));
        bench.refuses_to_start(0, "no room for a new member: 2.9 MB are free beside its empty database").await?;
        let said = bench.hosts[0].machine.last_words().unwrap_or_default();
        demand(said.contains("the log's first segment takes 4.2 MB"), &said)?;
        bench.disk(0).replace();
        self.leave_room(&[0, OTHER, FULL], Some(180_000_000));
        bench.bootstrap().await?;
        self.tester.ask(Method::Put, &key("kept")).await?;
        bench.end(FULL, Death::PowerFailure);
        bench.start(FULL).await?;
        self.then_puts(true).await?;
        join_all((0..8).map(|client| self.fill(client))).await.into_iter().collect::<Verdict>()?;
        let all = json!({"key": base64("filler/"), "range_end": base64("filler0")});
        let deleted: pb::DeleteRangeResponse = self.tester.call(Method::DeleteRange, &all).await?;
        let revision = deleted.header.unwrap_or_default().revision;
        self.tester.ask(Method::Compact, &json!({"revision": revision, "physical": true})).await?;
        wait(A_WHILE_MS).await;
        for host in bench.initial_hosts() {
            bench.tester(host).ask(Method::Defragment, &json!({})).await?;
        }
        self.then_puts(true).await
    }

    /// Puts large values under new keys, until 25 were refused for lack of space.
    async fn fill(&self, client: usize) -> Verdict {
        let (mut waits, mut refusals, mut value) = (0, 0, vec![0; 500_000]);
        // Bytes that can be compressed would reach the quota before they fill the disk.
        self.bench.world.rng(&format!("filler {client}")).fill(&mut value);
        let mut put = pb::PutRequest { value: value.into(), ..Default::default() };
        for number in 0.. {
            put.key = format!("filler/{client}/{number}").into();
            match self.tester.response(Method::Put, encoded(&put)).await {
                Err(refusal) if refusal == Error::NoSpace.into() => refusals += 1,
                // Entries wait to be applied, because rows wait for the database.
                Err(refusal) if refusal == Error::TooManyRequests.into() => {
                    waits += 1;
                    wait(A_WHILE_MS).await;
                }
                other => drop(other?),
            }
            demand(waits <= 10, "puts are refused as too many for ever")?;
            if refusals == 25 {
                break;
            }
        }
        Ok(())
    }
}
