// Runs a real kube-apiserver on a node, with a controller that rewrites one object in a loop, and
// follows the clicks with which a newcomer finds that object and its changing field.
// `kube-apiserver` must be in the PATH. An argument names a directory for screenshots.

import { spawn } from "node:child_process";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { freeAddresses, sees, startNode, stopAll, withPage } from "./support.js";

const [screenshots] = process.argv.slice(2);
const directory = mkdtempSync(join(tmpdir(), "quorate-kubernetes-"));
const [key, tokens, token] = [join(directory, "key"), join(directory, "tokens"), randomUUID()];
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
writeFileSync(key, privateKey.export({ type: "pkcs1", format: "pem" }));
writeFileSync(tokens, `${token},admin,admin,system:masters\n`);

const [node, [address]] = [await startNode(), await freeAddresses(1)];
const flags = {
  "etcd-servers": node.url.slice(0, -1),
  "bind-address": "127.0.0.1",
  "advertise-address": "127.0.0.1",
  "endpoint-reconciler-type": "none",
  "secure-port": address.split(":")[1],
  "cert-dir": directory,
  "token-auth-file": tokens,
  "service-account-key-file": key,
  "service-account-signing-key-file": key,
  "service-account-issuer": "https://localhost",
  "service-cluster-ip-range": "10.96.0.0/24",
};
const words = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
const server = spawn("kube-apiserver", words, { stdio: "ignore" });

async function api(method, path, body) {
  const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": type };
  const ca = readFileSync(join(directory, "apiserver.crt"));
  const url = `https://${address}${path}?fieldManager=sync-operator`;
  const [response] = await once(
    request(url, { method, headers, ca }).end(JSON.stringify(body)),
    "response",
  );
  const text = Buffer.concat(await response.toArray());
  if (response.statusCode >= 300) throw new Error(`${path}: ${text}`);
}

let isLooping = true;
try {
  while (
    await api("GET", "/readyz").then(
      () => false,
      () => server.exitCode === null,
    )
  )
    await sleep(500);
  await api("POST", "/api/v1/namespaces", { metadata: { name: "shop" } });
  const maps = "/api/v1/namespaces/shop/configmaps";
  for (let at = 0; at < 200; at++) {
    await api("POST", maps, { metadata: { name: `service-${at}` }, data: { replicas: "3" } });
  }
  const loop = async () => {
    for (; isLooping; await sleep(100)) {
      const annotations = { "example.com/synced-at": new Date().toISOString() };
      await api("PATCH", `${maps}/service-137`, { metadata: { annotations } });
    }
  };
  const looping = loop();
  // Until the start of Kubernetes has left the last minute.
  await sleep(60_000);

  const start = Date.now();
  await withPage(
    node.url,
    async (page) => {
      const shoot = (name, fullPage = false) =>
        screenshots && page.screenshot({ path: join(screenshots, `${name}.png`), fullPage });
      await page.getByRole("link", { name: "Top" }).click();
      const busiest = page.getByRole("region", { name: "Keys" }).locator("tbody tr").first();
      await sees(busiest, "service-137");
      await sees(busiest, "example.com/synced-at");
      console.log(
        `after one click and ${Date.now() - start} ms:`,
        await busiest.locator("td").first().innerText(),
      );
      await shoot("console-top", true);
      await busiest.getByRole("link").click();
      console.log("after two clicks:", await page.locator(".timeline ins").first().innerText());

      // The whole timeline folds the loop and the lease renewals, so a single edit stands out.
      await api("PATCH", `${maps}/service-12`, { data: { replicas: "0" } });
      await page.getByRole("link", { name: "All keys" }).click();
      await sees(page.locator(".timeline ins"), 'replicas: "0"');
      await sees(page.locator(".timeline > li", { hasText: "service-137" }), "updates since");
      await shoot("console-changes");
    },
    { viewport: { width: 1180, height: 640 } },
  );
  console.log(await node.cli("top", "--limit", "5"));
  isLooping = false;
  await looping;
} finally {
  server.kill("SIGKILL");
  await stopAll();
  rmSync(directory, { recursive: true });
}
