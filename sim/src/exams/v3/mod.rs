//! The exams `keys`, `rights` and `accounts`: random calls of the whole v3 API by all kinds of callers, through all
//! doors. There are few keys, users and leases, so that each call soon meets each edge of a right.
//!
//! The three differ only in how often they make which call. At the end the metrics must have counted all of it.

mod accounts;
mod keys;
mod leases;
mod operators;
mod streams;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_jwt::TokenKind;
use quorate_proto::etcdserverpb as pb;
use quorate_serve::Method;
use quorate_types::Error;

use self::accounts::{Accounts, Identity, TOKEN_TTL};
use self::streams::Watching;
use super::bench::Bench;
use super::verdict::{Verdict, wait};
use super::wire::{Door, Examiner};
use crate::history::access::ROOT;
use crate::history::auth::AuthRequest;
use crate::model::Model;
use crate::world::clock;
use crate::world::dice::Dice;
use crate::world::disk::Death;

/// The calls of an exam, without those that set it up.
const STEPS: u64 = 160;

/// The members take requests of up to this size.
const REQUEST_BYTES_MAX: usize = 8000;

/// A token is not used if its end is nearer than this, because signed tokens count whole seconds.
const TOKEN_MARGIN: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    /// Every option of keys and leases, and invalid requests. Authentication is off.
    Keys,
    /// Narrow users try everything.
    Rights,
    /// Users, roles and tokens come and go.
    Accounts,
}

struct Session {
    bench: Bench,
    dice: Dice,
    topic: Topic,
    /// The host of the member that is asked.
    host: usize,
    examiner: Examiner,
    /// The header of answers, without its revision.
    ids: pb::ResponseHeader,
    keys: Model,
    accounts: Accounts,
    /// The time to live of each lease.
    leases: BTreeMap<i64, i64>,
    alarms: BTreeSet<(u64, i32)>,
    compactions: BTreeSet<i64>,
    watching: Option<Watching>,
}

pub async fn sit(mut bench: Bench, topic: Topic) -> Verdict {
    let mut dice = bench.world.dice("session");
    let (are_signed, v2_allows_anonymous) = (dice.percent(35), dice.percent(30));
    let flag = if are_signed { "jwt,sign-method=HS256,priv-key=key,ttl=10s" } else { "simple" };
    let tokens = quorate_jwt::token_kind(flag, TokenKind::Simple { ttl: TOKEN_TTL }, &|_| Ok(vec![7; 32]))?;
    bench.configure(|settings| {
        (settings.member.tokens, settings.member.max_request_bytes) = (tokens.clone(), REQUEST_BYTES_MAX);
        settings.api.v2_allows_anonymous = v2_allows_anonymous;
        settings.api.process.set_log_level = Some(Arc::new(|_| true));
    });
    bench.found().await?;
    let host = *bench.by_rank().await?.last().expect("there are founders");
    let mut session = Session {
        examiner: bench.examiner(host),
        ids: pb::ResponseHeader::default(),
        keys: Model::new(),
        accounts: Accounts { revision: 1, are_signed, ..Accounts::default() },
        leases: BTreeMap::new(),
        alarms: BTreeSet::new(),
        compactions: BTreeSet::new(),
        watching: None,
        bench,
        dice,
        topic,
        host,
    };
    session.meet().await?;
    if topic != Topic::Keys {
        session.make_users().await?;
    }
    for step in 0..STEPS {
        if step == STEPS / 3 && session.bench.founders().len() == 1 && session.dice.percent(50) {
            Box::pin(session.restart()).await?;
        }
        Box::pin(session.step()).await?;
    }
    if topic == Topic::Accounts {
        Box::pin(session.grant_many()).await?;
    }
    Box::pin(session.check_metrics()).await?;
    if topic != Topic::Keys {
        Box::pin(session.lose_the_right_to_streams()).await?;
    }
    // The auditor of the run must be able to write, and has no login.
    session.disarm().await?;
    session.auth(AuthRequest::Disable).await
}

impl Session {
    async fn step(&mut self) -> Verdict {
        let is_clear = |ends: clock::SimTime| ends.since(clock::now()).max(clock::now().since(ends)) > TOKEN_MARGIN;
        self.accounts.tokens.retain(|token| is_clear(token.ends));
        self.examiner.door = Door::draw(&mut self.dice);
        if !self.alarms.is_empty() && self.dice.percent(15) {
            return self.disarm().await;
        }
        if self.topic != Topic::Keys && !self.accounts.is_enabled && self.alarms.is_empty() && self.dice.percent(20) {
            return self.enable().await;
        }
        // The sums of the percentages of: keys, leases, users, operators and pages, watches, locks. The rest are pauses.
        let sums = match self.topic {
            Topic::Keys => [62, 80, 82, 93, 96, 100],
            Topic::Rights => [45, 62, 72, 88, 94, 100],
            Topic::Accounts => [15, 19, 88, 94, 97, 98],
        };
        let drawn = self.dice.below(100);
        let kind = sums.iter().position(|sum| drawn < *sum);
        self.choose_caller(if kind == Some(2) { 80 } else { 12 }).await?;
        match kind {
            Some(0) => self.use_keys().await,
            Some(1) => self.use_leases().await,
            Some(2) => self.manage_users().await,
            Some(3) => self.operate().await,
            Some(4) => self.watch().await,
            Some(_) => self.use_queue().await,
            None => {
                clock::sleep(TOKEN_TTL * 3 / 5).await;
                Ok(())
            }
        }
    }

    /// Chooses the token for the next call: root's, a narrow user's, any that was ever made, a forged one, or none.
    async fn choose_caller(&mut self, root_percent: u64) -> Verdict {
        if self.dice.percent(root_percent) {
            return self.act_as(ROOT).await;
        }
        let tokens = &self.accounts.tokens;
        self.examiner.token = match self.dice.below(20) {
            0 => None,
            1 => Some((*self.dice.pick(&["forged.1", "forged.99999", "forged"])).to_owned()),
            2..5 if !tokens.is_empty() => Some(self.dice.pick(tokens).text.clone()),
            _ => {
                let user = *self.dice.pick(&users::NARROW);
                return self.act_as(user).await;
            }
        };
        Ok(())
    }

    /// The caller of the next call.
    fn who(&mut self) -> Result<Identity, Error> {
        self.accounts.identify(self.examiner.token.as_deref())
    }

    /// The header of an answer at the newest revision.
    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { revision: self.keys.revision(), ..self.ids })
    }

    /// Learns the ids and the metrics of a process that has just started.
    async fn meet(&mut self) -> Verdict {
        self.examiner = self.bench.examiner(self.host);
        let status: pb::AuthStatusResponse = self.examiner.call(Method::AuthStatus, &serde_json::json!({})).await?;
        self.ids = pb::ResponseHeader { revision: 0, ..status.header.unwrap_or_default() };
        self.examiner.ledger.begin_at(self.examiner.metrics().await?);
        Ok(())
    }

    /// Restarts the member. It must keep everything except simple tokens.
    async fn restart(&mut self) -> Verdict {
        self.watching = None;
        match self.dice.percent(50) {
            true => self.bench.stop(self.host).await?,
            false => self.bench.end(self.host, Death::PowerFailure),
        }
        self.bench.start(self.host).await?;
        wait(50).await;
        if !self.accounts.are_signed {
            self.accounts.tokens.clear();
        }
        self.meet().await
    }

    /// Notes that a request of this kind has succeeded.
    fn count_success(&self, kind: &str) {
        let series = format!(r#"etcd_server_request_duration_seconds_count{{success="true",type="{kind}"}}"#);
        self.examiner.ledger.add(&series, 1);
        self.count_applied(kind);
    }

    /// Notes that a request of this kind was applied, unless it only reads.
    fn count_applied(&self, kind: &str) {
        let series = format!(r#"etcd_server_apply_duration_seconds_count{{op="{kind}",success="true",version="v3"}}"#);
        self.examiner.ledger.add(&series, usize::from(!["Range", "ReadonlyTxn"].contains(&kind)));
    }
}
