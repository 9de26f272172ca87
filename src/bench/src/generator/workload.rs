//! The workloads: which requests a client sends, on which keys. The load generator (`generator`) calls `operate` in the
//! task of each client.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use quorate_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, compare, request_op,
};
use quorate_proto::mvccpb::KeyValue;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::grpc::{CallError, Channel, Rpc};
use super::v2::V2Client;

/// Digits of a key after its prefix. All keys of a key space have the same length, so they sort by number.
const KEY_DIGITS: usize = 12;

/// The operation that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Puts a random key.
    Put,
    /// Gets a random key, linearizable.
    Get,
    /// Gets a random key, serializable.
    SerializableGet,
    /// Gets the first `limit` keys under the prefix. The answer also has the total count, as the API demands.
    Scan {
        /// Highest number of keys in an answer.
        limit: i64,
    },
    /// Updates a random key as Kubernetes controllers do: gets it, and puts it in a transaction if its mod revision is
    /// still the same. Otherwise starts again.
    CompareAndPut,
    /// Puts a random key in a transaction without comparisons.
    Txn,
    /// Opens a connection, gets a random key with it, and closes it.
    Connect,
    /// Puts every key of the key space once.
    Load {
        /// Puts in one transaction; 1 sends plain puts.
        batch: u64,
        /// The order of the keys.
        order: KeyOrder,
    },
    /// Puts a random key with the v2 API.
    V2Put,
    /// Gets a random key with the v2 API, from the member's own state.
    V2Get,
    /// Puts every key of the key space once with the v2 API, in random order.
    V2Load,
}

/// The order in which `load` writes the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOrder {
    /// By number.
    Sequential,
    /// In a fixed permutation without locality.
    Random,
}

impl Workload {
    /// The name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::SerializableGet => "serializable-get",
            Workload::Scan { .. } => "scan",
            Workload::CompareAndPut => "cas",
            Workload::Txn => "txn",
            Workload::Connect => "connect",
            Workload::Load { .. } => "load",
            Workload::V2Put => "v2-put",
            Workload::V2Get => "v2-get",
            Workload::V2Load => "v2-load",
        }
    }

    /// True if the workload fills the key space. Then a refused request is an error, because a key is missing.
    pub fn is_load(self) -> bool {
        matches!(self, Workload::Load { .. } | Workload::V2Load)
    }
}

/// A set of keys: `prefix` followed by a number below `count`.
#[derive(Clone, Debug)]
pub struct KeySpace {
    /// The prefix of all keys.
    pub prefix: String,
    /// Number of keys; at least 1.
    pub count: u64,
}

impl KeySpace {
    /// Key number `number` as text.
    pub fn name(&self, number: u64) -> String {
        String::from_utf8_lossy(&self.key(number)).into_owned()
    }

    fn key(&self, number: u64) -> Bytes {
        assert!(number < self.count, "key {number} of a key space of {}", self.count);
        let mut key = BytesMut::with_capacity(self.prefix.len() + KEY_DIGITS);
        key.extend_from_slice(self.prefix.as_bytes());
        let mut digits = [b'0'; KEY_DIGITS];
        let mut rest = number;
        for digit in digits.iter_mut().rev() {
            *digit += u8::try_from(rest % 10).expect("a decimal digit");
            rest /= 10;
        }
        key.extend_from_slice(&digits);
        key.freeze()
    }

    /// The end of the range of all keys with the prefix: the smallest key after them.
    fn end(&self) -> Bytes {
        let mut end = self.prefix.clone().into_bytes();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                return end.into();
            }
        }
        // The prefix is empty or has only bytes 0xff. The range then ends with the last key, which the API writes as
        // one zero byte.
        Bytes::from_static(b"\0")
    }

    /// Maps the position `turn` in `order` to the number of a key. Each number has exactly one position.
    fn in_order(&self, order: KeyOrder, turn: u64) -> u64 {
        match order {
            KeyOrder::Sequential => turn,
            KeyOrder::Random => {
                let wide = u128::from(turn) * u128::from(self.stride());
                u64::try_from(wide % u128::from(self.count)).expect("below a u64")
            }
        }
    }

    /// A number near 0.618 × `count` that is coprime to it. So its multiples modulo `count` reach every number, and
    /// spread well.
    fn stride(&self) -> u64 {
        let start = u64::try_from(u128::from(self.count) * 618 / 1000).expect("below a u64").max(1);
        (start..)
            .find(|stride| greatest_common_divisor(*stride, self.count) == 1)
            .expect("a prime above the count is coprime to it")
    }
}

fn greatest_common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

/// A client with its random numbers, its value and its connection.
pub struct LoadClient {
    workload: Workload,
    keys: KeySpace,
    value: Bytes,
    dice: ChaCha8Rng,
    channel: Channel,
    /// The connection for the v2 API, once it was needed.
    v2: Option<V2Client>,
    /// Number of compare-and-puts that found a newer revision and started again.
    pub conflicts: u64,
}

impl LoadClient {
    /// Creates client number `number`. All its random choices follow from `seed` and `number`.
    pub fn new(
        workload: Workload,
        keys: KeySpace,
        value_bytes: usize,
        seed: u64,
        number: u64,
        channel: Channel,
    ) -> Self {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        dice.set_stream(number);
        let mut value = vec![0; value_bytes];
        dice.fill_bytes(&mut value);
        Self { workload, keys, value: value.into(), dice, channel, v2: None, conflicts: 0 }
    }

    /// Performs one operation. `turn` is its number among the operations of all clients; only `load` uses it.
    pub async fn operate(&mut self, turn: u64) -> Result<(), CallError> {
        match self.workload {
            Workload::Put => {
                let key = self.random_key();
                self.put(key).await
            }
            Workload::Get => self.get(false).await,
            Workload::SerializableGet => self.get(true).await,
            Workload::Scan { limit } => self.scan(limit).await,
            Workload::CompareAndPut => {
                let key = self.random_key();
                while self.compare_and_put(key.clone()).await?.is_continue() {
                    self.conflicts += 1;
                }
                Ok(())
            }
            Workload::Txn => {
                let number = self.random_number();
                let put = self.put_op(number);
                self.txn(TxnRequest { success: vec![put], ..Default::default() }).await.map(drop)
            }
            Workload::Connect => {
                let shared = self.channel.clone();
                self.channel = shared.connect_again().await.map_err(|error| CallError::Broken(format!("{error:#}")))?;
                let result = self.get(false).await;
                self.channel = shared;
                result
            }
            Workload::Load { batch, order } => self.load(batch, order, turn).await,
            Workload::V2Put => {
                let number = self.random_number();
                self.v2_put(number).await
            }
            Workload::V2Get => {
                let number = self.random_number();
                let key = self.keys.name(number);
                match self.v2().await?.get(&key, false).await {
                    Err(CallError::Refused { code: 404, .. }) => Err(missing(key.as_bytes())),
                    result => result,
                }
            }
            Workload::V2Load => self.v2_put(self.keys.in_order(KeyOrder::Random, turn)).await,
        }
    }

    async fn v2_put(&mut self, number: u64) -> Result<(), CallError> {
        let key = self.keys.name(number);
        self.v2().await?.put(&key).await
    }

    async fn v2(&mut self) -> Result<&mut V2Client, CallError> {
        let connection = match self.v2.take() {
            Some(connection) => connection,
            None => V2Client::connect(self.channel.address(), &self.value).await?,
        };
        Ok(self.v2.insert(connection))
    }

    async fn put(&mut self, key: Bytes) -> Result<(), CallError> {
        let request = PutRequest { key, value: self.value.clone(), ..Default::default() };
        self.channel.call(Rpc::Put, &request).await.map(drop)
    }

    async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, CallError> {
        let answer = self.channel.call(Rpc::Range, request).await?;
        decode::<RangeResponse>(answer)
    }

    async fn get(&mut self, serializable: bool) -> Result<(), CallError> {
        let key = self.random_key();
        let answer = self.range(&RangeRequest { key: key.clone(), serializable, ..Default::default() }).await?;
        if answer.kvs.is_empty() { Err(missing(&key)) } else { Ok(()) }
    }

    async fn scan(&mut self, limit: i64) -> Result<(), CallError> {
        let key = Bytes::copy_from_slice(self.keys.prefix.as_bytes());
        let request = RangeRequest { key: key.clone(), range_end: self.keys.end(), limit, ..Default::default() };
        let answer = self.range(&request).await?;
        if answer.kvs.is_empty() { Err(missing(&key)) } else { Ok(()) }
    }

    /// Makes one attempt of an update. Returns `Continue` if another client has changed the key meanwhile.
    async fn compare_and_put(&mut self, key: Bytes) -> Result<ControlFlow<()>, CallError> {
        let answer = self.range(&RangeRequest { key: key.clone(), ..Default::default() }).await?;
        let found = answer.kvs.into_iter().next().ok_or_else(|| missing(&key))?;
        let found = decode::<KeyValue>(found)?;
        let unchanged = Compare {
            result: compare::CompareResult::Equal.into(),
            target: compare::CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(compare::TargetUnion::ModRevision(found.mod_revision)),
            ..Default::default()
        };
        let put = PutRequest { key, value: self.value.clone(), ..Default::default() };
        let request = TxnRequest { compare: vec![unchanged], success: vec![put_op(put)], failure: Vec::new() };
        let answer = self.txn(request).await?;
        Ok(if answer.succeeded { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    async fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, CallError> {
        let answer = self.channel.call(Rpc::Txn, &request).await?;
        decode::<TxnResponse>(answer)
    }

    async fn load(&mut self, batch: u64, order: KeyOrder, turn: u64) -> Result<(), CallError> {
        let first = turn * batch;
        let numbers = first..(first + batch).min(self.keys.count);
        if batch == 1 {
            let key = self.keys.key(self.keys.in_order(order, first));
            return self.put(key).await;
        }
        let success = numbers.map(|number| self.put_op(self.keys.in_order(order, number))).collect();
        self.txn(TxnRequest { success, ..Default::default() }).await.map(drop)
    }

    fn put_op(&self, number: u64) -> RequestOp {
        put_op(PutRequest { key: self.keys.key(number), value: self.value.clone(), ..Default::default() })
    }

    fn random_key(&mut self) -> Bytes {
        let number = self.random_number();
        self.keys.key(number)
    }

    fn random_number(&mut self) -> u64 {
        // The high half of the product is uniform up to a bias of `count` / 2^64.
        let wide = u128::from(self.dice.next_u64()) * u128::from(self.keys.count);
        u64::try_from(wide >> 64).expect("the high half of a product of two u64")
    }
}

fn put_op(put: PutRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

fn decode<M: prost::Message + Default>(answer: Bytes) -> Result<M, CallError> {
    M::decode(answer).map_err(|error| CallError::Broken(format!("an answer that cannot be decoded: {error}")))
}

fn missing(key: &[u8]) -> CallError {
    CallError::Broken(format!(
        "there is no key {:?}: fill the key space first (quorate-bench load, with the same --key-count and --key-prefix)",
        String::from_utf8_lossy(key)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(prefix: &str, count: u64) -> KeySpace {
        KeySpace { prefix: prefix.to_owned(), count }
    }

    #[test]
    fn keys_are_equally_long_and_sort_by_number() {
        let keys = keys("bench/", 1_000_000);
        assert_eq!(keys.key(0), "bench/000000000000");
        assert_eq!(keys.key(999_999), "bench/000000999999");
        assert!(keys.key(99) < keys.key(100));
    }

    #[test]
    fn a_random_order_has_every_key_once() {
        for count in [1, 2, 3, 10, 1000, 4096, 99_991] {
            let keys = keys("", count);
            let mut seen = vec![false; usize::try_from(count).unwrap()];
            for turn in 0..count {
                let number = usize::try_from(keys.in_order(KeyOrder::Random, turn)).unwrap();
                assert!(!std::mem::replace(&mut seen[number], true), "key {number} of {count} came twice");
            }
        }
    }

    #[test]
    fn a_prefix_ends_where_the_next_one_begins() {
        assert_eq!(keys("bench/", 1).end(), "bench0");
        assert_eq!(keys("", 1).end(), "\0");
    }
}
