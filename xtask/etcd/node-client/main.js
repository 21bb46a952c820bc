// Uses npm's etcd3 with the endpoints in the arguments. `testLibrary` in software_test.go runs it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { argv, stdout } from "node:process";

import { Etcd3, EtcdLockFailedError, isRecoverableError } from "etcd3";

const client = new Etcd3({ hosts: argv.slice(2) });

async function checkTransactions() {
  await client.put("app/colour").value("green");
  const swap = () =>
    client
      .if("app/colour", "Value", "==", "green")
      .then(client.put("app/colour").value("blue"))
      .commit();

  assert.equal((await swap()).succeeded, true);
  assert.equal((await swap()).succeeded, false);
  assert.deepEqual(await client.getAll().prefix("app/").strings(), { "app/colour": "blue" });
}

async function checkLeases() {
  const lease = client.lease(600);
  await lease.put("worker").value("up");
  assert.equal((await lease.keepaliveOnce()).TTL, "600");
  assert.equal(await client.get("worker").string(), "up");

  await lease.revoke();
  assert.equal(await client.get("worker").string(), null);
}

async function checkLocks() {
  const lock = await client.lock("lock").acquire();
  await assert.rejects(client.lock("lock").acquire(), EtcdLockFailedError);

  await lock.release();
  await client.lock("lock").do(() => {});
}

async function checkElections() {
  const election = client.election("chief");
  for (const name of ["first", "second"]) {
    const campaign = election.campaign(name);
    await once(campaign, "elected");
    assert.equal(await election.leader(), name);
    await campaign.resign();
  }
}

// The client would retry a recoverable error, and then open its circuit breaker for the host.
async function checkQuota() {
  await assert.rejects(client.put("full/new").value("").exec(), (error) => {
    assert.match(error.message, /has reached its quota/);
    return !isRecoverableError(error);
  });
  await client.put("full/only").value("updated");
}

async function printEvents() {
  const watcher = await client.watch().key("signal").create();
  watcher.on("put", (pair) => stdout.write(`event: ${pair.value}\n`));
  stdout.write("watching\n");
}

await checkTransactions();
await checkLeases();
await checkLocks();
await checkElections();
await checkQuota();
await printEvents();
