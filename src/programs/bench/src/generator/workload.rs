//! The workloads: which requests a client sends, on which keys.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, PutRequest,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    compare, request_op, watch_request,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::grpc::{CallError, Channel, Responses, Rpc};
use super::http::{HttpClient, Socket};
use super::nodes::{self, NodeCall};
use super::values::Values;

/// Digits of a key after its prefix. All keys of a key space have the same length, so they sort by number.
const KEY_DIGITS: usize = 12;

/// Keys that one operation of [`Workload::DeleteHalf`] deletes.
pub const DELETES_IN_A_TXN: u64 = 50;

/// Streams on one connection in [`Workload::Watch`].
const WATCHERS_ON_A_CONNECTION: u64 = 100;

/// No lease expires during a measurement.
const LEASE_TTL_SECS: i64 = 3600;

/// The operation that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Puts a random key.
    Put,
    /// Gets a random key, linearizable.
    Get,
    /// Gets the first `limit` keys under the prefix. The response also has the total count, as the API demands.
    Scan {
        /// Highest number of keys in a response.
        limit: i64,
    },
    /// Updates a random key as Kubernetes controllers do: gets it, and puts it in a transaction if its mod revision is
    /// still the same. Otherwise starts again.
    CompareAndPut,
    /// Opens a connection, gets a random key with it, and closes it.
    Connect,
    /// Puts every key of the key space once.
    Load {
        /// Puts in one transaction; 1 sends plain puts.
        batch: u64,
        /// The order of the keys.
        order: KeyOrder,
        /// The keys with lower numbers are left out.
        from: u64,
    },
    /// Deletes every second key of the key space, [`DELETES_IN_A_TXN`] in one operation.
    DeleteHalf,
    /// Grants a lease.
    LeaseGrant,
    /// Puts the client's own key, and waits until all its watchers have the event. Each event counts as an operation.
    Watch {
        /// Number of watchers. Each has a stream, and [`WATCHERS_ON_A_CONNECTION`] share a connection.
        watchers: u64,
    },
    /// As [`Workload::Watch`], but each watcher has a WebSocket.
    SocketWatch {
        /// Number of watchers.
        watchers: u64,
    },
    /// Renews the client's lease, on a stream that stays open.
    Renew,
    /// Takes a lock that no other client wants, and releases it.
    Lock,
    /// Puts a random key through the JSON gateway.
    JsonPut,
    /// Gets a random key through the JSON gateway.
    JsonGet,
    /// Makes the calls of as many Kubernetes nodes as the key space has keys.
    Nodes,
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
            Workload::Scan { .. } => "scan",
            Workload::CompareAndPut => "cas",
            Workload::Renew => "renew",
            Workload::Lock => "lock",
            Workload::JsonPut => "json-put",
            Workload::JsonGet => "json-get",
            Workload::SocketWatch { .. } => "socket-watch",
            Workload::Connect => "connect",
            Workload::Load { .. } => "load",
            Workload::DeleteHalf => "delete",
            Workload::LeaseGrant => "lease-grant",
            Workload::Watch { .. } => "watch",
            Workload::Nodes => "nodes",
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

/// A client with its random numbers, its values and its connection.
pub struct LoadClient {
    workload: Workload,
    keys: KeySpace,
    values: Values,
    rng: ChaCha8Rng,
    channel: Channel,
    /// The connection for HTTP/1.1, once it was needed.
    http: Option<HttpClient>,
    /// The client's lease, if its workload needs one, and the stream of its renewals.
    lease: i64,
    renewals: Option<Responses>,
    sockets: Vec<Socket>,
    /// The number of the key that this client's watchers watch.
    watched: u64,
    watchers: Vec<Responses>,
    /// Number of compare-and-puts that found a newer revision and started again.
    pub conflicts: u64,
}

impl LoadClient {
    /// Creates client number `number` with its watchers. All its random choices follow from the arguments.
    pub async fn start(
        workload: Workload,
        keys: &KeySpace,
        values: &Values,
        seed: u64,
        number: u64,
        channel: Channel,
    ) -> anyhow::Result<Self> {
        // Two runs on one server must not put the same values, which a store could compress.
        let run = crc32c::crc32c(format!("{workload:?} {keys:?}").as_bytes());
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ (u64::from(run) << 32));
        rng.set_stream(number);
        let mut client = Self {
            workload,
            keys: keys.clone(),
            values: values.clone(),
            rng,
            channel,
            http: None,
            lease: 0,
            renewals: None,
            sockets: Vec::new(),
            watched: number % keys.count,
            watchers: Vec::new(),
            conflicts: 0,
        };
        match workload {
            Workload::Watch { watchers } => client.add_watchers(watchers).await?,
            Workload::SocketWatch { watchers } => {
                for _ in 0..watchers {
                    let connection = HttpClient::connect(client.channel.address()).await?;
                    client.sockets.push(connection.watch(&keys.key(client.watched)).await?);
                }
            }
            Workload::Renew | Workload::Lock => client.lease = client.grant().await?,
            Workload::Nodes => _ = nodes::call(0),
            _ => {}
        }
        Ok(client)
    }

    async fn add_watchers(&mut self, count: u64) -> anyhow::Result<()> {
        let create = WatchCreateRequest { key: self.keys.key(self.watched), ..Default::default() };
        let request = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        let mut channel = self.channel.clone();
        for watcher in 0..count {
            if watcher.is_multiple_of(WATCHERS_ON_A_CONNECTION) {
                channel = channel.connect_again().await?;
            }
            let mut responses = channel.open(Rpc::Watch, &request).await?;
            let response = decode::<WatchResponse>(responses.next().await?)?;
            anyhow::ensure!(
                response.created && !response.canceled,
                "a watch was refused: {:?}",
                response.cancel_reason
            );
            self.watchers.push(responses);
        }
        Ok(())
    }

    /// Performs one operation. `turn` is its number among the operations of all clients; loads and deletes use it.
    pub async fn operate(&mut self, turn: u64) -> Result<(), CallError> {
        match self.workload {
            Workload::Put => {
                let number = self.random_number();
                self.put(number).await
            }
            Workload::Get => self.get().await,
            Workload::Scan { limit } => self.scan(limit).await,
            Workload::CompareAndPut => {
                let number = self.random_number();
                while self.compare_and_put(number).await?.is_continue() {
                    self.conflicts += 1;
                }
                Ok(())
            }
            Workload::Renew => self.renew().await,
            Workload::Lock => {
                let lock = LockRequest { name: format!("lock/{}", self.lease).into(), lease: self.lease };
                let key = decode::<LockResponse>(self.channel.call(Rpc::Lock, &lock).await?)?.key;
                self.channel.call(Rpc::Unlock, &UnlockRequest { key }).await.map(drop)
            }
            Workload::JsonPut | Workload::JsonGet => {
                let number = self.random_number();
                let value = (self.workload == Workload::JsonPut).then(|| self.values.make(number, &mut self.rng));
                let key = self.keys.key(number);
                self.http().await?.json(&key, value.as_deref()).await
            }
            Workload::Connect => {
                let shared = self.channel.clone();
                self.channel = shared.connect_again().await.map_err(|error| CallError::Broken(format!("{error:#}")))?;
                let result = self.get().await;
                self.channel = shared;
                result
            }
            Workload::Load { batch, order, from } => self.load(batch, order, from, turn).await,
            Workload::DeleteHalf => self.delete_half(turn).await,
            Workload::LeaseGrant => self.grant().await.map(drop),
            Workload::Watch { .. } | Workload::SocketWatch { .. } => self.put_and_watch().await,
            Workload::Nodes => self.call_for_a_node(turn).await,
            Workload::V2Put => {
                let number = self.random_number();
                self.v2_put(number).await
            }
            Workload::V2Get => {
                let number = self.random_number();
                let key = self.keys.name(number);
                match self.http().await?.v2_get(&key, false).await {
                    Err(CallError::Refused { code: 404, .. }) => Err(missing(key.as_bytes())),
                    result => result,
                }
            }
            Workload::V2Load => self.v2_put(self.keys.in_order(KeyOrder::Random, turn)).await,
        }
    }

    async fn call_for_a_node(&mut self, turn: u64) -> Result<(), CallError> {
        let (node, count) = (self.random_number(), self.keys.count);
        let key_of_node = |prefix: &str| KeySpace { prefix: prefix.to_owned(), count }.key(node);
        // An API server knows an object's revision from its cache. Here "it exists" is compared, which costs a server the same.
        let (key, result, values) = match nodes::call(turn) {
            NodeCall::Update(prefix, values) => (key_of_node(prefix), compare::CompareResult::Greater, values),
            NodeCall::Create(prefix, values) => {
                (format!("{prefix}{node}.{count}.{turn}").into(), compare::CompareResult::Equal, values)
            }
            NodeCall::Get(prefix) => {
                let response = self.range(&RangeRequest { key: key_of_node(prefix), ..Default::default() }).await?;
                return if response.kvs.is_empty() { Err(missing(&key_of_node(prefix))) } else { Ok(()) };
            }
        };
        let put = PutRequest { key: key.clone(), value: values.make(node, &mut self.rng), ..Default::default() };
        let get = RangeRequest { key: key.clone(), ..Default::default() };
        let request = TxnRequest {
            compare: vec![compare_mod_revision(key.clone(), result, 0)],
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
        };
        if self.txn(request).await?.succeeded { Ok(()) } else { Err(missing(&key)) }
    }

    async fn v2_put(&mut self, number: u64) -> Result<(), CallError> {
        let key = self.keys.name(number);
        let value = self.values.make(number, &mut self.rng);
        self.http().await?.v2_put(&key, &value).await
    }

    async fn http(&mut self) -> Result<&mut HttpClient, CallError> {
        let connection = match self.http.take() {
            Some(connection) => connection,
            None => HttpClient::connect(self.channel.address()).await?,
        };
        Ok(self.http.insert(connection))
    }

    async fn grant(&mut self) -> Result<i64, CallError> {
        let response = self.channel.call(Rpc::LeaseGrant, &LeaseGrantRequest { ttl: LEASE_TTL_SECS, id: 0 }).await?;
        Ok(decode::<LeaseGrantResponse>(response)?.id)
    }

    async fn renew(&mut self) -> Result<(), CallError> {
        let request = LeaseKeepAliveRequest { id: self.lease };
        let renewals = match &mut self.renewals {
            Some(renewals) => self.channel.send_more(renewals, &request).map(|()| renewals)?,
            none => none.insert(self.channel.open(Rpc::LeaseKeepAlive, &request).await?),
        };
        renewals.next().await.map(drop)
    }

    async fn put(&mut self, number: u64) -> Result<(), CallError> {
        let request = self.put_request(number);
        self.channel.call(Rpc::Put, &request).await.map(drop)
    }

    async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, CallError> {
        let response = self.channel.call(Rpc::Range, request).await?;
        decode::<RangeResponse>(response)
    }

    async fn get(&mut self) -> Result<(), CallError> {
        let key = self.random_key();
        let response = self.range(&RangeRequest { key: key.clone(), ..Default::default() }).await?;
        if response.kvs.is_empty() { Err(missing(&key)) } else { Ok(()) }
    }

    async fn scan(&mut self, limit: i64) -> Result<(), CallError> {
        let key = Bytes::copy_from_slice(self.keys.prefix.as_bytes());
        let request = RangeRequest { key: key.clone(), range_end: self.keys.end(), limit, ..Default::default() };
        let response = self.range(&request).await?;
        if response.kvs.is_empty() { Err(missing(&key)) } else { Ok(()) }
    }

    /// Makes one attempt of an update. Returns `Continue` if another client has changed the key meanwhile.
    async fn compare_and_put(&mut self, number: u64) -> Result<ControlFlow<()>, CallError> {
        let key = self.keys.key(number);
        let response = self.range(&RangeRequest { key: key.clone(), ..Default::default() }).await?;
        let found = response.kvs.into_iter().next().ok_or_else(|| missing(&key))?;
        let found = decode::<KeyValue>(found)?;
        let unchanged = compare_mod_revision(key, compare::CompareResult::Equal, found.mod_revision);
        let request = TxnRequest { compare: vec![unchanged], success: vec![self.put_op(number)], failure: Vec::new() };
        let response = self.txn(request).await?;
        Ok(if response.succeeded { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    async fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, CallError> {
        let response = self.channel.call(Rpc::Txn, &request).await?;
        decode::<TxnResponse>(response)
    }

    async fn load(&mut self, batch: u64, order: KeyOrder, from: u64, turn: u64) -> Result<(), CallError> {
        let missing = KeySpace { prefix: String::new(), count: self.keys.count - from };
        let first = turn * batch;
        if batch == 1 {
            return self.put(from + missing.in_order(order, first)).await;
        }
        let places = first..(first + batch).min(missing.count);
        let success = places.map(|place| self.put_op(from + missing.in_order(order, place))).collect();
        self.txn(TxnRequest { success, ..Default::default() }).await.map(drop)
    }

    async fn delete_half(&mut self, turn: u64) -> Result<(), CallError> {
        let span = 2 * DELETES_IN_A_TXN;
        let numbers = (turn * span..((turn + 1) * span).min(self.keys.count)).step_by(2);
        let deletes = numbers.map(|number| DeleteRangeRequest { key: self.keys.key(number), ..Default::default() });
        let success =
            deletes.map(|delete| RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) });
        let request = TxnRequest { success: success.collect(), ..Default::default() };
        self.txn(request).await.map(drop)
    }

    async fn put_and_watch(&mut self) -> Result<(), CallError> {
        self.put(self.watched).await?;
        for socket in &mut self.sockets {
            socket.next_with("events").await?;
        }
        for watcher in &mut self.watchers {
            let response = decode::<WatchResponse>(watcher.next().await?)?;
            if response.events.len() != 1 {
                let (events, reason) = (response.events.len(), response.cancel_reason);
                return Err(CallError::Broken(format!("a watcher got {events} events for one put: {reason:?}")));
            }
        }
        Ok(())
    }

    fn put_request(&mut self, number: u64) -> PutRequest {
        PutRequest { key: self.keys.key(number), value: self.values.make(number, &mut self.rng), ..Default::default() }
    }

    fn put_op(&mut self, number: u64) -> RequestOp {
        RequestOp { request: Some(request_op::Request::RequestPut(self.put_request(number))) }
    }

    fn random_key(&mut self) -> Bytes {
        let number = self.random_number();
        self.keys.key(number)
    }

    fn random_number(&mut self) -> u64 {
        // The high half of the product is uniform up to a bias of `count` / 2^64.
        let wide = u128::from(self.rng.next_u64()) * u128::from(self.keys.count);
        u64::try_from(wide >> 64).expect("the high half of a product of two u64")
    }
}

fn compare_mod_revision(key: Bytes, result: compare::CompareResult, revision: i64) -> Compare {
    Compare {
        result: result.into(),
        target: compare::CompareTarget::Mod.into(),
        key,
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

fn decode<M: prost::Message + Default>(response: Bytes) -> Result<M, CallError> {
    M::decode(response).map_err(|error| CallError::Broken(format!("a response that cannot be decoded: {error}")))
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
