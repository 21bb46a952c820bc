// Allocates ports that stay free while their node is down, by the scheme of kv-testkit's ports.rs.
//
// The ports lie below the range from which the kernel serves port 0 and outgoing connections.
// A process claims a block of ports by binding the UDP port at the start of the block.

import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:net";

const HOST = "127.0.0.1";
const FIRST_PORT = 25_000;
const END_PORT = 31_000;
const BLOCK_SIZE = 100;

function listens(socket) {
  return once(socket, "listening").then(
    () => true,
    () => false,
  );
}

async function isFree(port) {
  const server = createServer().listen(port, HOST);
  if (!(await listens(server))) return false;

  await once(server.close(), "close");
  return true;
}

async function* freePorts() {
  for (let start = FIRST_PORT; start < END_PORT; start += BLOCK_SIZE) {
    const lock = createSocket("udp4").bind(start, HOST).unref();
    if (!(await listens(lock))) continue;

    for (let port = start; port < start + BLOCK_SIZE; port++) {
      if (await isFree(port)) yield port;
    }
  }
  throw new Error(`all ports from ${FIRST_PORT} to ${END_PORT} are in use`);
}

const ports = freePorts();

export async function freeAddresses(count) {
  const results = await Promise.all(Array.from({ length: count }, () => ports.next()));
  return results.map((it) => `${HOST}:${it.value}`);
}
