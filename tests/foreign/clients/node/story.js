// Does the steps of ../stories.py with etcd3 for Node.js: one line in, one line out.
import { on } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Etcd3, EtcdLockFailedError } from "etcd3";

const { ENDPOINTS, LOGIN, PASSWORD } = process.env;
const client = new Etcd3({
  hosts: ENDPOINTS.split(","),
  credentials: {
    rootCertificate: readFileSync("ca.pem"),
    certChain: readFileSync("client.pem"),
    privateKey: readFileSync("client.key"),
  },
  auth: LOGIN ? { username: LOGIN, password: PASSWORD } : undefined,
});

let responses, lease, leaseSeconds, lock;

const rangeKey = (place) => `ann/r/${String(place).padStart(4, "0")}`;
const newLock = () => client.lock("ann/lock").ttl(leaseSeconds);

const steps = {
  async put(key, value) {
    await client.put(key).value(value);
  },
  get: (key, revision) => client.get(key).revision(revision).string(),
  async swap(key, old, value) {
    const done = await client
      .if(key, "Value", "==", old)
      .then(client.put(key).value(value))
      .else(client.get(key))
      .commit();
    if (!done.succeeded) {
      return `found ${done.responses[0].response_range.kvs[0].value}`;
    }
  },
  async fill(first, end) {
    const success = [];
    for (let place = Number(first); place < Number(end); place++) {
      const key = rangeKey(place);
      success.push(await client.put(key).value(key.repeat(100)).op());
    }
    await client.kv.txn({ success });
  },
  async range() {
    const found = Object.entries(await client.getAll().prefix("ann/r/"));
    const right = found.filter(
      ([key, value], place) =>
        key === rangeKey(place) && value === key.repeat(100),
    );
    return `${right.length} of ${found.length} right`;
  },
  async watch(revision) {
    const watch = client.watch().prefix("ann/w/").startRevision(revision);
    const watcher = watch.watcher();
    responses = on(watcher, "data");
    await on(watcher, "connected").next();
  },
  async events() {
    const [response] = (await responses.next()).value;
    return response.events
      .map(({ type, kv }) => `${type.toUpperCase()} ${kv.key}=${kv.value}`)
      .join(", ");
  },
  async lease(key, seconds) {
    leaseSeconds = Number(seconds);
    lease = client.lease(leaseSeconds);
    await lease.put(key).value("leased");
  },
  async revoke() {
    await lease.revoke();
  },
  async abandon(key, seconds) {
    const brief = client.lease(Number(seconds), { autoKeepAlive: false });
    await brief.put(key).value("leased");
  },
  async lock() {
    lock = await newLock().acquire();
  },
  // This library's lock does not wait. So the rival tries again in `unlock`.
  async contend() {
    try {
      await newLock().acquire();
    } catch (error) {
      if (error instanceof EtcdLockFailedError) return "kept out";
      throw error;
    }
  },
  async unlock() {
    await lock.release();
    await newLock().acquire();
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...words] = line.split(" ");
  try {
    console.log((await steps[name](...words)) ?? "ok");
  } catch (error) {
    console.log(`error: ${error.message}`);
  }
}
client.close();
