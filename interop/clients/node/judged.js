// Makes the calls of the group `judge` with the npm client `etcd3`. groups/clusters/judge/worker.go describes the orders
// and the responses.

import { randomBytes } from 'node:crypto';
import { createInterface } from 'node:readline';
import { Etcd3 } from 'etcd3';

const clients = new Map();
const say = (...words) => console.log(words.join(' ').replace(/\s+/g, ' ').slice(0, 300));

function connect(name, urls, timeoutMs, username, password) {
  const defaultCallOptions = call => (call.isStream ? {} : { deadline: Date.now() + Number(timeoutMs) });
  clients.set(name, new Etcd3({ hosts: urls.split(','), defaultCallOptions, auth: username ? { username, password } : undefined }));
}

// The library resumes a watch by itself. An error or an end is final.
async function watch(client, order, key) {
  const watcher = await client.watch().key(key).withPreviousKV().create();
  watcher.on('put', kv => say(order, 'event', kv.value.subarray(0, kv.value.indexOf(' '))));
  await new Promise((_, reject) => watcher.on('error', reject).on('end', () => reject(new Error('the watcher has ended'))));
}

async function obey(order, name, verb, ...words) {
  const client = clients.get(name);
  const [key, size] = words;
  const calls = {
    connect: () => connect(name, ...words),
    put: () => client.put(key).value(randomBytes(Number(size))).exec(),
    get: () => client.get(key).buffer(),
    list: () => client.getAll().prefix(key).buffers(),
    lock: () => client.lock(key).do(() => {}),
    watch: () => watch(client, order, key),
  };
  try {
    await calls[verb]();
    say(order, 'ok');
  } catch (error) {
    say(order, 'error', error);
  }
}

// The library lets some failures of its background work escape. They must not end the clients of the other plays.
process.on('uncaughtException', error => console.error(error));
createInterface({ input: process.stdin }).on('line', line => obey(...line.split(' ')));
