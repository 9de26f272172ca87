//! The exam `v2_keys`: random requests for v2 keys with every option. Status, headers and body must be exactly etcd's,
//! watchers must get exactly their events, and `/v2/stats/store` must have counted all of it.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb::Request;
use quorate_store::v2::{Action, ErrorCode};

use super::requests::{self, INVALID, INVALID_TYPES};
use super::shown::{self, Shown};
use crate::exams::bench::Bench;
use crate::exams::verdict::{Verdict, demand, same, wait, within};
use crate::exams::wire::{Ask, Examiner, Http, Page};
use crate::model::v2::{Change, EventDelivery, ModelNode, V2Model, gets};
use crate::world::dice::Dice;
use crate::world::disk::Death;

const STEPS: u64 = 200;
const WATCHERS_MAX: usize = 4;

struct Session {
    bench: Bench,
    dice: Dice,
    host: usize,
    examiner: Examiner,
    cluster_id: String,
    model: V2Model,
    history: Vec<Change>,
    watchers: Vec<(Request, Http)>,
    /// What `/v2/stats/store` must show.
    counts: BTreeMap<String, u64>,
}

pub async fn sit(bench: Bench) -> Verdict {
    let dice = bench.world.dice("session");
    bench.found().await?;
    let host = *bench.by_rank().await?.last().expect("there are founders");
    let cluster_id = format!("{:x}", bench.status(host).await?.header.unwrap_or_default().cluster_id);
    let (examiner, mut model) = (bench.examiner(host), V2Model::default());
    // etcd keeps the members, their names and the cluster's version in the same store.
    model.index = 2 * bench.founders().len() as u64 + 1;
    let (history, watchers, counts) = Default::default();
    let mut session = Session { bench, dice, host, examiner, cluster_id, model, history, watchers, counts };
    session.counts = session.statistics().await?;
    for step in 0..STEPS {
        match session.dice.below(100) {
            _ if step == STEPS / 3 && session.bench.founders().len() == 1 => Box::pin(session.restart()).await?,
            _ if step == STEPS / 2 => session.let_expire().await?,
            0..55 => {
                let (request, ttl) = requests::write(&mut session.dice, &session.model);
                session.write(request, ttl).await?;
            }
            55..75 => session.read().await?,
            75..85 => session.watch().await?,
            _ => session.ask_wrongly().await?,
        }
    }
    wait(800).await;
    session.counts.insert("watchers".to_owned(), session.watchers.len() as u64);
    same("the statistics", &session.statistics().await?, &session.counts)?;
    for (_, watcher) in &mut session.watchers {
        same(
            "what a watcher gets without a change",
            within(std::time::Duration::from_millis(1), watcher.line()).await,
            None,
        )?;
    }
    session.meet_the_limits().await
}

impl Session {
    fn now(&self) -> i64 {
        self.bench.rt.wall_now().unix_nanos().cast_signed()
    }

    async fn statistics(&self) -> Verdict<BTreeMap<String, u64>> {
        serde_json::from_value(self.examiner.get("/v2/stats/store").await?.json()?).map_err(|error| error.to_string())
    }

    fn count(&mut self, name: &str) {
        *self.counts.entry(name.to_owned()).or_default() += 1;
    }

    async fn restart(&mut self) -> Verdict {
        self.watchers.clear();
        match self.dice.percent(50) {
            true => self.bench.stop(self.host).await?,
            false => self.bench.end(self.host, Death::PowerFailure),
        }
        self.bench.start(self.host).await?;
        // The time of keys stands still while no member runs, and a member that starts announces its name again.
        self.model.index = self.examiner.get("/v2/keys").await?.header("x-etcd-index").parse().unwrap_or(0);
        self.counts = self.statistics().await?;
        Ok(())
    }

    /// Compares a response, after a request that has reached the store.
    fn check(&mut self, page: &Page, status: u16, shown: Option<&Shown>) -> Verdict {
        // Each request reads whether logins are on. That key does not exist.
        self.count("getsFail");
        shown.map_or(Ok(()), |shown| shown.check(&page.text(), Some(self.now())))?;
        same("the status", page.status, status)?;
        page.has("x-etcd-index", &self.model.index.to_string())?;
        page.has("x-etcd-cluster-id", &self.cluster_id)?;
        page.has("content-type", "application/json")?;
        let has_number = |name| page.header(name).parse::<u64>().is_ok_and(|number| number > 1);
        same(
            "whether Raft's index and term are told",
            ["x-raft-index", "x-raft-term"].map(has_number),
            [status < 300; 2],
        )
    }

    fn check_refusal(&mut self, page: &Page, request: &Request, code: ErrorCode) -> Verdict {
        let shown = Shown::error(code, &shown::cause(&self.model, request, code), self.model.index);
        self.check(page, shown::status(code), Some(&shown).filter(|_| request.method != "HEAD"))
    }

    async fn write(&mut self, mut request: Request, ttl: Option<u64>) -> Verdict {
        let is_short = self.dice.percent(10);
        let more = [("ttl", ttl.map(|ttl| ttl.to_string())), ("noValueOnSuccess", is_short.then(|| "true".to_owned()))];
        request.time = self.now();
        request.expiration = ttl.map_or(0, |ttl| request.time + ttl.cast_signed() * 1_000_000_000);
        let page = self.examiner.page(&requests::ask(&mut self.dice, &request, &more)).await?;
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        let kind = match (request.method.as_str(), request.prev_exist) {
            ("DELETE", _) if compares => "compareAndDelete",
            ("DELETE", _) => "delete",
            ("POST", _) | (_, Some(false)) => "create",
            _ if compares => "compareAndSwap",
            (_, Some(true)) => "update",
            (_, None) => "sets",
        };
        let change = match self.model.apply(&request) {
            Ok(mut changes) => changes.remove(0),
            Err(code) => {
                self.count(&format!("{kind}Fail"));
                return self.check_refusal(&page, &request, code);
            }
        };
        self.count(&format!("{kind}Success"));
        let shown = if is_short && change.node.is_some() { Shown::action_of(&change) } else { Shown::change(&change) };
        self.check(&page, if change.before.is_none() { 201 } else { 200 }, Some(&shown))?;
        self.deliver(change).await
    }

    /// The watchers of a change must get it. Those that are no streams must then end.
    async fn deliver(&mut self, change: Change) -> Verdict {
        for (request, mut http) in std::mem::take(&mut self.watchers) {
            let is_due =
                change.index >= request.since && gets(&change, &request.path, request.recursive) == EventDelivery::Yes;
            if !is_due || receive(&request, &mut http, &change).await? {
                self.watchers.push((request, http));
            }
        }
        self.history.push(change);
        Ok(())
    }

    async fn read(&mut self) -> Verdict {
        let method = if self.dice.percent(10) { "HEAD" } else { "GET" };
        let path = requests::path(&mut self.dice, &self.model);
        let (recursive, quorum) = (self.dice.percent(50), self.dice.percent(30));
        self.get(Request { method: method.to_owned(), path, recursive, quorum, ..Request::default() }).await
    }

    async fn get(&mut self, request: Request) -> Verdict {
        let sorted = [("sorted", self.dice.percent(50).then(|| "true".to_owned()))];
        let page = self.examiner.page(&requests::ask(&mut self.dice, &request, &sorted)).await?;
        let root = ModelNode { value: None, modified: 0, created: 0, expires_at: None };
        let Some(node) = self.model.nodes.get(&request.path).or((request.path == "/1").then_some(&root)) else {
            self.count("getsFail");
            let code = self.model.clone().apply(&Request { method: "DELETE".to_owned(), ..request.clone() });
            return self.check_refusal(&page, &request, code.err().unwrap_or(ErrorCode::KeyNotFound));
        };
        let shown = Shown::read(&self.model, &request.path, node, request.recursive);
        self.count("getsSuccess");
        self.check(&page, 200, Some(&shown).filter(|_| request.method == "GET"))?;
        let age = page.header("x-quorate-read-age").parse::<f64>().ok();
        same(
            "whether a read is young",
            age.map(|age| age < 0.5),
            (request.method == "HEAD" || !request.quorum).then_some(true),
        )
    }

    /// Begins a watch: at the next change, in the past, or in the future.
    async fn watch(&mut self) -> Verdict {
        let (path, index) = (requests::path(&mut self.dice, &self.model), self.model.index);
        let first = self.history.first().map_or(index + 1, |change| change.index);
        let past = self.dice.between(first.max(index.saturating_sub(20)), index + 1);
        let since = *self.dice.pick(&[0, 0, past, past, index + 3]);
        let (recursive, stream) = (self.dice.percent(60), self.dice.percent(50));
        let request =
            Request { method: "GET".to_owned(), path, wait: true, recursive, stream, since, ..Request::default() };
        let mut http = self.examiner.send(&requests::ask(&mut self.dice, &request, &[])).await?;
        self.check(&http.head().await?, 200, None)?;
        let is_due = |change: &&Change| {
            since > 0 && change.index >= since && gets(change, &request.path, recursive) != EventDelivery::No
        };
        for change in self.history.iter().filter(is_due) {
            if !receive(&request, &mut http, change).await? {
                return Ok(());
            }
        }
        if self.watchers.len() == WATCHERS_MAX {
            self.watchers.remove(0);
        }
        self.watchers.push((request, http));
        Ok(())
    }

    /// Lets a directory with content, and a key, expire after two seconds.
    async fn let_expire(&mut self) -> Verdict {
        let put =
            |path: &str, dir| Request { method: "PUT".to_owned(), path: path.to_owned(), dir, ..Request::default() };
        for (request, ttl) in
            [(put("/1/x", true), Some(2)), (put("/1/x/y", false), None), (put("/1/y", false), Some(2))]
        {
            self.write(request, ttl).await?;
        }
        let everything =
            Request { method: "GET".to_owned(), path: "/1".to_owned(), recursive: true, ..Request::default() };
        wait(1400).await;
        self.get(everything.clone()).await?;
        wait(1400).await;
        let sync = Request { method: "SYNC".to_owned(), time: self.now(), ..Request::default() };
        for change in self.model.apply(&sync).unwrap_or_default() {
            demand(change.action == Action::Expire, "a SYNC only lets keys expire")?;
            self.count("expireCount");
            self.deliver(change).await?;
        }
        self.get(everything).await
    }

    async fn ask_wrongly(&mut self) -> Verdict {
        let (ask, code, cause) = if self.dice.percent(70) {
            let (request, code, cause) = self.dice.pick(&INVALID);
            (Ask::new(&request.replacen(' ', " /v2/keys/a", 1)), *code, (*cause).to_owned())
        } else {
            let (kind, error) = self.dice.pick(&INVALID_TYPES);
            (Ask::new("PUT /v2/keys/a").with("content-type", kind), ErrorCode::InvalidForm, format!("mime: {error}"))
        };
        let page = self.examiner.page(&ask).await?;
        Shown::error(code, &cause, 0).check(&page.text(), None)?;
        same("the status", page.status, 400)
    }

    /// Writes keys that are just within the limits of docs/limits.md, and just beyond them.
    async fn meet_the_limits(&mut self) -> Verdict {
        let levels = |count: usize, name_bytes: usize| format!("/{}", "l".repeat(name_bytes)).repeat(count);
        let directories = "the paths of the new directories of this key have more than 262144 bytes together";
        let limits = [
            (levels(499, 1), levels(500, 1), "the key has more than 500 levels"),
            (levels(1, 31_997), levels(1, 31_998), "the key is longer than 32000 bytes"),
            (levels(23, 1000), levels(24, 1001), directories),
        ];
        let (within, beyond, cause) = self.dice.pick(&limits);
        let page = self.examiner.page(&Ask::new(&format!("PUT /v2/keys{beyond}"))).await?;
        same("the refusal", (page.status, page.json()?["cause"].as_str()), (400, Some(*cause)))?;
        same("the status", self.examiner.page(&Ask::new(&format!("PUT /v2/keys{within}"))).await?.status, 201)
    }
}

/// Reads the event of `change`. True if the watch goes on.
async fn receive(request: &Request, http: &mut Http, change: &Change) -> Verdict<bool> {
    let line = http.line().await.map_err(|error| format!("the watch {request:?} waits for {change:?}: {error}"))?;
    Shown::change(change).check(&String::from_utf8_lossy(&line.unwrap_or_default()), None)?;
    if !request.stream {
        same("what follows the only event", http.line().await?, None)?;
    }
    Ok(request.stream)
}
