// Reads the store through the node's ordinary API, with the viewer's login. Nothing here writes a key.
// Keys and values are bytes (bytes.js); revisions and lease ids are BigInts.
"use strict";

// Sorts after every key: the end of a range without one.
const NO_END = "\u0100";
const SCAN_KEYS = 100;
const WINDOW_FACTOR = 4n;
// Bytes after a prefix that place a key for `extrapolated`.
const PLACE_BYTES = 32;
const QUEUE_KEYS = 100;
const LEASES_AT_ONCE = 20;
// Pages of the history after which a search waits for the viewer.
const SEARCHED_PAGES = 5;
// A marker that a generator yields when it has more items, but the user must request them.
const PAUSE = Symbol("pause");
const HISTORY = "/meteora.history.HistoryService/History";

// The token lasts as long as the tab. The password is never kept.
const login = {
  get user() { return sessionStorage.getItem("user"); },
  get token() { return sessionStorage.getItem("token"); },
  async begin(user, password) {
    login.end();
    const { token } = await new Store().call("/v3/auth/authenticate", { name: user, password });
    sessionStorage.setItem("user", user);
    sessionStorage.setItem("token", token);
  },
  end() { sessionStorage.clear(); },
};

class Refusal extends Error {
  constructor(message, status = 0) {
    super(message.replace(/^etcdserver: /, ""));
    this.status = status;
  }

  get needsLogin() { return this.status === 401 || this.message === "user name is empty"; }
  get isDenied() { return this.status === 403; }
  get isCompacted() { return this.message.endsWith("has been compacted"); }
}

const least = (a, b) => (a < b ? a : b);
const greatest = (a, b) => (a > b ? a : b);

function endOfPrefix(prefix) {
  const kept = prefix.replace(/\xff+$/, "");
  return kept ? kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1) : NO_END;
}

// Return a key that is `factor` times as far after `key` as that is after `previous`. Both have the prefix.
function extrapolated(prefix, previous, key, factor) {
  const place = (each) => BigInt(`0x${Array.from(each.substr(prefix.length, PLACE_BYTES).padEnd(PLACE_BYTES, "\0"), hex).join("")}`);
  const digits = (place(key) + factor * (place(key) - place(previous) + 1n)).toString(16).padStart(2 * PLACE_BYTES, "0");
  return digits.length > 2 * PLACE_BYTES ? NO_END : prefix + digits.replace(/../g, byteOf);
}

const boundsOf = ([lower, upper]) => ({ key: btoa(lower || "\0"), range_end: btoa(upper === NO_END ? "\0" : upper) });

function entryOf(pair) {
  return {
    key: atob(pair.key),
    value: atob(pair.value ?? ""),
    revision: BigInt(pair.mod_revision),
    createRevision: BigInt(pair.create_revision),
    version: Number(pair.version),
    lease: BigInt(pair.lease ?? 0),
  };
}

// Return the name of the lock in whose queue a key is, or null. Such a key is NAME/LEASE, on that lease.
function lockOf({ key, lease }) {
  const suffix = `/${lease.toString(16)}`;
  return lease && key.endsWith(suffix) ? key.slice(0, -suffix.length) : null;
}

// Return the folder below `prefix` that holds a key, or null. A slash at the start of a key ends no folder.
function folderOf(key, prefix) {
  const slash = key.indexOf("/", Math.max(prefix.length, 1));
  return slash < 0 ? null : key.slice(0, slash + 1);
}

// The reads of one view. `close` aborts those in flight.
class Store {
  #aborter = new AbortController();
  #readable = null;

  close() { this.#aborter.abort(); }
  get isClosed() { return this.#aborter.signal.aborted; }

  async call(path, request) {
    const response = await fetch(path, {
      method: "POST",
      headers: { "content-type": "application/json", ...(login.token && { authorization: `Bearer ${login.token}` }) },
      body: JSON.stringify(request, (_, value) => (typeof value === "bigint" ? `${value}` : value)),
      signal: this.#aborter.signal,
    }).catch(() => { throw new Refusal("this node is not responding"); });
    if (response.ok) return response.json();
    const { message = `HTTP status ${response.status}` } = await response.json().catch(() => ({}));
    throw new Refusal(message, response.status);
  }

  async #range(range, options) {
    const reply = await this.call("/v3/kv/range", { ...boundsOf(range), ...options });
    const entries = (reply.kvs ?? []).map(entryOf);
    return { entries, count: Number(reply.count ?? 0), hasMore: !!reply.more, revision: BigInt(reply.header.revision) };
  }

  // Return the ranges that the viewer may read, ascending and disjoint. A node refuses a range that exceeds them.
  async #permitted() {
    const isKnown = login.user !== null && (await this.call("/v3/auth/status", {})).enabled;
    const { roles = [] } = isKnown ? await this.call("/v3/auth/user/get", { name: login.user }) : {};
    if (!isKnown || roles.includes("root")) return [["", NO_END]];
    const granted = await Promise.all(roles.map((role) => this.call("/v3/auth/role/get", { role })));
    const ranges = granted.flatMap(({ perm = [] }) => perm).filter((each) => each.permType !== "WRITE").map((each) => {
      const key = atob(each.key ?? ""), end = atob(each.range_end ?? "");
      return [key, end === "\0" ? NO_END : end || `${key}\0`];
    });
    const merged = [];
    for (const [lower, upper] of ranges.sort(([a], [b]) => (a < b ? -1 : +(a > b)))) {
      const last = merged.at(-1);
      if (last && lower <= last[1]) last[1] = greatest(upper, last[1]);
      else merged.push([lower, upper]);
    }
    return merged;
  }

  // Return the readable parts of a prefix, and whether they are all of it.
  async readable(prefix) {
    const end = endOfPrefix(prefix), start = prefix || "\0";
    const ranges = (await (this.#readable ??= this.#permitted()))
      .map(([lower, upper]) => [greatest(lower, start), least(upper, end)])
      .filter(([lower, upper]) => lower < upper);
    return { ranges, isWhole: ranges[0]?.[0] === start && ranges[0][1] === end };
  }

  async count(prefix) {
    let total = 0;
    for (const range of (await this.readable(prefix)).ranges) total += (await this.#range(range, { count_only: true })).count;
    return total;
  }

  // Yield the entries directly below a prefix, without values, and {folder, keys, isLock} for each folder.
  // The scan jumps over the rest of a large folder. A node counts all keys of a range whatever its limit, so each read
  // covers only a few times as much as the step before it.
  async *children(prefix) {
    let lastFolder = null;
    for (let [lower, upper] of (await this.readable(prefix)).ranges) {
      for (let previous = null, factor = WINDOW_FACTOR; lower < upper;) {
        const end = previous === null ? upper : least(upper, extrapolated(prefix, previous, lower, factor));
        const { entries, hasMore } = await this.#range([lower, end], { limit: SCAN_KEYS, keys_only: true });
        for (const entry of entries) {
          const folder = folderOf(entry.key, prefix);
          if (folder === null) yield entry;
          if (folder === null || folder === lastFolder) continue;
          lastFolder = folder;
          const seen = entries.filter(({ key }) => key.startsWith(folder));
          const keys = seen.at(-1) === entries.at(-1) ? await this.count(folder) : seen.length;
          yield { folder, keys, isLock: `${lockOf(entry)}/` === folder };
        }
        [previous, lower] = [lower, hasMore ? `${entries.at(-1).key}\0` : end];
        if (lastFolder !== null && lower.startsWith(lastFolder)) lower = endOfPrefix(lastFolder);
        factor = entries.length ? WINDOW_FACTOR : factor * factor;
      }
    }
  }

  // Yield the versions of a key, newest first, and {revision, isDeletion} for each deletion, until the history ends.
  // The first result is null if the key does not exist. Reads at a revision need no search of the history, and also
  // find the version from before its oldest change.
  async *versions(key) {
    let { entries: [entry], revision } = await this.#range([key, ""], {});
    yield entry ?? null;
    for (;;) {
      if (entry) revision = entry.revision;
      else {
        revision = await this.#lastChange(key, revision);
        if (revision === null) return;
        yield { revision, isDeletion: true };
      }
      // Revision 0 would mean the latest.
      if (--revision === 0n) return;
      try {
        [entry] = (await this.#range([key, ""], { revision })).entries;
      } catch (error) {
        if (error.isCompacted) return;
        throw error;
      }
      if (entry) yield entry;
    }
  }

  // Return the revision of a key's last change up to `revision`; null if the history has none.
  async #lastChange(key, revision) {
    for (let before = { revision: revision + 1n }; before;) {
      const { changes, next } = await this.call(HISTORY, { key: btoa(key), limit: 1, before });
      if (changes) return BigInt(changes[0].revision);
      before = next;
    }
    return null;
  }

  // Yield {key, revision, seconds} for each key with a prefix whose last change in the history deletes it, newest first.
  async *deletions(prefix) {
    let searches = (await this.readable(prefix)).ranges.map((range) => ({ range, changes: [], before: null }));
    // Return the highest revision that a search may still yield.
    const newest = ({ changes: [change], before }) => (change || before ? BigInt((change ?? before).revision) : Infinity);
    const seen = new Set();
    for (let pages = 0; searches.length;) {
      const search = searches.reduce((one, other) => (newest(other) > newest(one) ? other : one));
      const change = search.changes.shift();
      if (!change) {
        if (search.before && ++pages % SEARCHED_PAGES === 0) yield PAUSE;
        const { changes = [], next } = await this.call(HISTORY, { ...boundsOf(search.range), before: search.before });
        Object.assign(search, { changes, before: next });
      } else if (!seen.has(change.key)) {
        seen.add(change.key);
        if (change.deleted) yield { key: atob(change.key), revision: BigInt(change.revision), seconds: Number(change.unixMs ?? 0) / 1000 };
      }
      searches = searches.filter((each) => each !== search || each.changes.length || each.before);
    }
  }

  // Return {key, action} for each key that the undo of a revision is about; null if the viewer may not undo it.
  async undoPlan(revision) {
    const reply = await this.call("/meteora.history.HistoryService/PlanUndo", { revision }).catch((error) => {
      if (!error.isDenied) throw error;
    });
    return reply ? (reply.steps ?? []).map(({ key, action }) => ({ key: atob(key), action })) : null;
  }

  // Return the approximate time of a revision in seconds; 0 if the cluster does not know it.
  async timeOf(revision) {
    const path = "/meteora.maintenance.MaintenanceService/RevisionTimes";
    const reply = await this.call(path, { revisions: [revision] }).catch(() => ({}));
    return Number(reply.unixMs?.[0] ?? 0) / 1000;
  }

  // Return the seconds that a lease has left, and those that it was granted; null if it has expired or is hidden.
  async lease(id, { withKeys = false } = {}) {
    const reply = await this.call("/v3/lease/timetolive", { ID: id, keys: withKeys }).catch((error) => {
      if (!error.isDenied) throw error;
    });
    if (!reply?.grantedTTL) return null;
    return { left: Number(reply.TTL ?? 0), granted: Number(reply.grantedTTL), keys: (reply.keys ?? []).map(atob) };
  }

  // Return the first entries in the queue of a lock, the holder first, and the number of all.
  queue(name) {
    return this.#range([`${name}/`, endOfPrefix(`${name}/`)], { limit: QUEUE_KEYS, sort_order: "ASCEND", sort_target: "CREATE" });
  }

  // Yield the name of each lock that has a key on a lease which the viewer may see.
  async *locks() {
    const { leases = [] } = await this.call("/v3/lease/leases", {}), known = new Set();
    while (leases.length) {
      const found = await Promise.all(leases.splice(0, LEASES_AT_ONCE).map(async ({ ID }) => {
        const keys = (await this.lease(ID, { withKeys: true }))?.keys ?? [];
        return keys.map((key) => lockOf({ key, lease: BigInt(ID) }));
      }));
      for (const name of found.flat().sort()) {
        if (name === null || known.has(name)) continue;
        known.add(name);
        if ((await this.readable(`${name}/`)).isWhole) yield name;
      }
    }
  }
}
