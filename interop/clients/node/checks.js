// Helpers for the scenarios. They print one line for each check, which scenario.py reads.

import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';

// A time limit far longer than an election, and than a lease survives its leader's death.
const PATIENCE_MS = 30_000;

export function check(name, found, expected) {
  if (isDeepStrictEqual(found, expected)) {
    console.log(`ok ${name}`);
  } else {
    console.log(`FAIL ${name}: found ${JSON.stringify(found)}, expected ${JSON.stringify(expected)}`);
  }
}

export async function waitUntil(name, condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (!condition() && Date.now() < deadline) {
    await sleep(20);
  }
  check(name, condition(), true);
}

// Repeats `call` while no server responds. `call` must be idempotent.
export async function persist(call) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await call();
    } catch (error) {
      if (!unreachable(error) || Date.now() > deadline) {
        throw error;
      }
      await sleep(100);
    }
  }
}

// True for the error of a server that can't be reached or knows no leader. The client also refuses by itself to ask a
// server that failed several times ("broken circuit").
export function unreachable(error) {
  return error.isBrokenCircuitError === true || /^(GRPC(Unavailable|Unknown|Internal|Cancelled|DeadlineExceeded))/.test(error.constructor.name);
}

// Returns once the leader is dead.
export async function haveLeaderKilled() {
  console.log('kill leader');
  const input = createInterface({ input: process.stdin });
  const [response] = await new Promise(resolve => input.once('line', line => resolve([line])));
  input.close();
  check('the harness kills the leader', response, 'killed');
}
