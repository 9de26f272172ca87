// Instances of a service and a counter, with the npm client `node-etcd` for the v2 API: `v2.js ENDPOINT...`.
//
// The client tries all servers, and its watcher goes on at the next index by itself. A write may have been applied although
// the client reports an error, so the program then reads the counter.

import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import Etcd from 'node-etcd';
import { check, haveLeaderKilled, waitUntil } from './checks.js';

const TTL_SECS = 8;
const COUNT_EVERY_MS = 20;
const COUNTS_MIN = 50;
const PATIENCE_MS = 30_000;
const [COMPARE_FAILED, EXISTS] = [101, 105];

// A member that has lost its leader may take some seconds to respond.
const client = new Etcd(process.argv.slice(2), { timeout: 2000 });
const call = {};
for (const name of ['get', 'set', 'compareAndSwap']) {
  call[name] = promisify(client[name]).bind(client);
}

// Repeats a call while no server responds to it. etcd's own errors have a code.
async function persist(attempt) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (error.errorCode || Date.now() > deadline) {
        throw error;
      }
      await sleep(100);
    }
  }
}

async function lock() {
  try {
    await persist(() => call.set('shop/lock', 'me', { prevExist: false }));
    return true;
  } catch (error) {
    if (error.errorCode !== EXISTS) {
      throw error;
    }
    return false;
  }
}

const orders = { count: 0, goOn: true };

async function countOrders() {
  while (orders.goOn) {
    const [old, next] = [String(orders.count), String(orders.count + 1)];
    try {
      await call.compareAndSwap('shop/orders', next, old, { maxRetries: 0 });
      orders.count += 1;
    } catch (error) {
      if (error.errorCode && error.errorCode !== COMPARE_FAILED) {
        throw error;
      }
      const { value } = (await persist(() => call.get('shop/orders', { quorum: true, maxRetries: 0 }))).node;
      if (value !== old && value !== next) {
        throw new Error(`${value} after ${old}`);
      }
      orders.count = Number(value);
    }
    await sleep(COUNT_EVERY_MS);
  }
}

async function renew() {
  while (orders.goOn) {
    await persist(() => call.set('shop/web-1', null, { ttl: TTL_SECS, refresh: true, prevExist: true, maxRetries: 0 }));
    await sleep((TTL_SECS * 1000) / 5);
  }
}

async function main() {
  const first = await call.set('shop/orders', '0');
  const seen = [];
  const watcher = new Etcd(process.argv.slice(2)).watcher('shop', first.node.modifiedIndex, { recursive: true });
  watcher.on('change', event => seen.push([event.node.key, event.action, event.node.value ?? null]));
  watcher.on('error', error => check('the watch goes on', `${error}`, ''));
  const of = key => seen.filter(([changed]) => changed === key).map(([, action, value]) => [action, value]);

  await call.set('shop/web-1', 'up', { ttl: TTL_SECS });
  await call.set('shop/web-2', 'up', { ttl: TTL_SECS });
  check('the lock is acquired once', [await lock(), await lock()], [true, false]);
  const work = [countOrders(), renew()];
  await waitUntil('orders are counted', () => orders.count >= 20);

  await haveLeaderKilled();
  const counted = orders.count;
  await waitUntil('orders are counted after the death of the leader', () => orders.count >= counted + COUNTS_MIN);
  await waitUntil('the instance without renewals expires', () => of('/shop/web-2').length === 2);
  check('the lock is still held', await lock(), false);
  orders.goOn = false;
  await Promise.all(work);

  const found = await persist(() => call.get('shop/orders', { quorum: true }));
  check('each order is counted once', found.node.value, String(orders.count));
  await waitUntil('the watch has seen the last increment', () => of('/shop/orders').length > orders.count);
  const increments = Array.from({ length: orders.count }, (_, place) => ['compareAndSwap', String(place + 1)]);
  check('the watch has seen all increments in order', of('/shop/orders'), [['set', '0'], ...increments]);
  check('the renewed instance never expired', of('/shop/web-1'), [['set', 'up']]);
  check('the forsaken instance expired', of('/shop/web-2'), [['set', 'up'], ['expire', null]]);
  console.log('end');
}

await main();
process.exit(0);
