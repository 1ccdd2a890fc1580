// The views of keys and locks. The address has their state: #prefix=P&key=K, or #locks.
"use strict";

const PAGE_ROWS = 100, PAGE_VERSIONS = 10, PAGE_LOCKS = 20;
const NAME_CHARACTERS = 120, VALUE_CHARACTERS = 2048, HEX_BYTES = 256;

// The `Store` that fills each part of the page.
const readers = new Map();
let shownPrefix = null;
// The promise of the first row in the list.
let firstChild = null;

// Parts

const note = (text) => element("p", text, "hint");
const clipped = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);
const keyName = (key) => clipped(keyText(key), NAME_CHARACTERS);
const parentOf = (key) => key.slice(0, key.lastIndexOf("/") > 0 ? key.lastIndexOf("/") + 1 : 0);

function link(prefix, key, ...children) {
  const made = box("a", "", ...children);
  made.href = `#prefix=${toUrl(prefix)}${key ? `&key=${toUrl(key)}` : ""}`;
  return made;
}

function button(text, onClick) {
  return Object.assign(element("button", text), { type: "button", onclick: onClick });
}

function timeElement(store, revision) {
  const made = element("time");
  store.timeOf(revision).then((seconds) => { if (seconds) made.textContent = moment(seconds); });
  return made;
}

async function leaseFacts(store, id) {
  const lease = id && (await store.lease(id));
  return [id && `lease ${id.toString(16)}`, lease && `${count(lease.left)} of ${count(lease.granted)} s left`].filter(Boolean);
}

function valueElement(value) {
  if (!value) return note("Empty value");
  const text = valueText(value), isBinary = text === null;
  const isLong = isBinary ? value.length > HEX_BYTES : text.length > VALUE_CHARACTERS;
  const start = isBinary ? hexDump(value.slice(0, HEX_BYTES)) : clipped(text, VALUE_CHARACTERS);
  const block = element("pre", start, isBinary ? "binary" : "");
  const all = button(`Show all ${size(value.length)}`, () => {
    block.textContent = text ?? hexDump(value);
    all.remove();
  });
  block.tabIndex = 0;
  return box("div", "value", block, ...(isLong ? [all] : []));
}

// Loading

// Replace a part of the page by what `draw` adds to it.
function fill(id, draw) {
  readers.get(id)?.close();
  const store = new Store(), part = box("div", "panel");
  readers.set(id, store);
  byId(id).replaceChildren(part);
  return busy(store, part, () => draw(store, part));
}

async function busy(store, part, work) {
  part.ariaBusy = "true";
  try {
    await work();
  } catch (error) {
    if (store.isClosed) return;
    if (error.needsLogin) return askForLogin(login.user === null ? "" : "The login has ended.");
    part.append(Object.assign(element("p", errorText(error), "error"), { role: "alert" }));
    if (!(error instanceof Refusal)) reportError(error);
  } finally {
    part.ariaBusy = "false";
  }
}

function errorText(error) {
  return `${error.message[0].toUpperCase()}${error.message.slice(1)}.`;
}

// Append `length` items of a generator to `part`, and then a button for the next ones. Return how many there were.
async function appendPage(store, part, items, length, draw, next = null) {
  for (let shown = 0; ; shown += 1, next = null) {
    next ??= await items.next();
    if (next.done) return shown;
    if (shown === length) break;
    part.append(await draw(next.value));
  }
  const more = button("Show more", () => {
    more.remove();
    busy(store, part, () => appendPage(store, part, items, length, draw, next));
  });
  part.append(more);
  return length;
}

// Keys

function crumbs(prefix) {
  const trail = [link("", "", "All keys")];
  for (let at = ""; at !== prefix;) {
    const next = folderOf(prefix, at) ?? prefix;
    trail.push(link(next, "", element("code", keyName(next.slice(at.length)))));
    at = next;
  }
  return box("nav", "crumbs", ...trail);
}

function childRow(prefix, child) {
  const { folder, key } = child, name = element("code", keyName((folder ?? key).slice(parentOf(prefix).length) || key));
  const tag = child.isLock ? "lock" : child.lease ? "lease" : "", tags = tag ? [element("span", tag, "tag")] : [];
  const fact = element("small", folder ? plural(child.keys, "key") : `revision ${child.revision}`);
  const row = link(folder ?? prefix, key, name, ...tags, fact);
  row.className = folder ? "row folder" : "row";
  row.ariaCurrent = row.hash === location.hash ? "true" : null;
  return row;
}

async function drawList(prefix, store, part) {
  const total = element("small");
  part.append(box("div", "head", crumbs(prefix), total));
  const children = store.children(prefix), first = await (firstChild = children.next());
  const shown = await appendPage(store, part, children, PAGE_ROWS, (child) => childRow(prefix, child), first);
  const { isWhole } = await store.readable(prefix);
  if (!shown) part.append(note(isWhole ? "No key has this prefix." : "No key that you may read has this prefix."));
  else total.textContent = `${plural(await store.count(prefix), "key")}${isWhole ? "" : " that you may read"}`;
}

function versionRow(store, version) {
  const what = version.isDeletion ? "deleted" : version.version === 1 ? "created" : "changed";
  const title = [element("b", what, what), element("span", `revision ${version.revision}`)];
  const head = box("div", "facts", ...title, timeElement(store, version.revision));
  return box("div", "version", head, ...(version.isDeletion ? [] : [valueElement(version.value)]));
}

async function drawKey(key, store, part) {
  part.append(box("div", "head", element("code", clipped(keyText(key), VALUE_CHARACTERS), "name")));
  const versions = store.versions(key), { value: entry } = await versions.next();
  if (entry) {
    const facts = [size(entry.value.length), `version ${count(entry.version)}`, `revision ${entry.revision}`];
    facts.push(...(await leaseFacts(store, entry.lease)));
    const head = box("div", "facts", ...facts.map((each) => element("span", each)), timeElement(store, entry.revision));
    part.append(box("div", "version", head, valueElement(entry.value)));
  } else part.append(note("This key does not exist."));
  part.append(element("h3", "History"));
  const shown = await appendPage(store, part, versions, PAGE_VERSIONS, (each) => versionRow(store, each));
  if (!shown) part.append(note("The history has no earlier version."));
}

// Without a chosen key: the lock that the prefix is the queue of, or a hint.
async function drawOverview(prefix, store, part) {
  const first = await firstChild.then(({ value }) => value, () => null);
  if (first?.key && `${lockOf(first)}/` === prefix) return part.append(await lockElement(store, lockOf(first)));
  part.append(note("Choose a key to see its value and its history."));
  if (prefix && !prefix.endsWith("/")) {
    part.append(box("p", "hint", "Deleted keys have one, too: ", link(prefix, prefix, element("code", keyName(prefix)))));
  }
}

// Locks

async function claimRow(store, entry, place) {
  const role = element("b", place ? `waiter ${place}` : "holder", place ? "" : "holder");
  const value = element("code", clipped(valueText(entry.value) ?? keyText(entry.value), NAME_CHARACTERS));
  const facts = [`fence ${entry.createRevision}`, ...(await leaseFacts(store, entry.lease))];
  const more = box("div", "facts", ...facts.map((each) => element("span", each)), timeElement(store, entry.createRevision));
  const row = link(parentOf(entry.key), entry.key, role, value, more);
  row.className = "row claim";
  return row;
}

async function lockElement(store, name) {
  const { entries, count: claims } = await store.queue(name);
  const state = element("small", claims ? `held, ${count(claims - 1)} waiting` : "free");
  const rows = await Promise.all(entries.map((entry, place) => claimRow(store, entry, place)));
  const rest = claims > rows.length ? [note(`${count(claims - rows.length)} more are waiting.`)] : [];
  return box("section", "lock", box("div", "head", element("code", keyName(name), "name"), state), ...rows, ...rest);
}

async function drawLocks(store, part) {
  const shown = await appendPage(store, part, store.locks(), PAGE_LOCKS, (name) => lockElement(store, name));
  if (!shown) part.append(note(login.user === null ? "No lock is held." : "No lock that you may read is held."));
}

// The page

function showView(view) {
  for (const each of ["login", "browser", "locks"]) byId(each).hidden = each !== view;
  byId("user").textContent = login.user;
  byId("account").hidden = login.user === null;
  // Hidden data must not outlast its login.
  for (const [id, store] of readers) {
    if (!byId(id).closest("[hidden]")) continue;
    store.close();
    byId(id).replaceChildren();
  }
  if (view !== "browser") shownPrefix = null;
}

function askForLogin(reason) {
  login.end();
  showView("login");
  byId("refusal").textContent = reason;
  byId("login").elements.user.focus();
}

function route() {
  const place = new Map(location.hash.slice(1).split("&").map((each) => each.split(/=(.*)/, 2)));
  const [prefix, key] = ["prefix", "key"].map((name) => fromUrl(place.get(name) ?? "")), isLocks = place.has("locks");
  byId("to-keys").ariaCurrent = isLocks ? null : "page";
  byId("to-locks").ariaCurrent = isLocks ? "page" : null;
  document.title = `Meteora ${isLocks ? "locks" : "keys"}`;
  showView(isLocks ? "locks" : "browser");
  if (isLocks) return fill("locks", drawLocks);
  if (prefix !== shownPrefix) fill("list", (...to) => drawList(prefix, ...to));
  shownPrefix = prefix;
  byId("prefix").value = keyText(prefix);
  for (const row of byId("list").querySelectorAll(".row")) row.ariaCurrent = row.hash === location.hash ? "true" : null;
  fill("detail", (...to) => (key ? drawKey(key, ...to) : drawOverview(prefix, ...to)));
  // In a narrow window the key is above the list.
  byId("browser").classList.toggle("has-key", key !== "");
  if (!key || getComputedStyle(byId("detail")).position !== "sticky") scrollTo(0, 0);
}

function reload() {
  shownPrefix = null;
  route();
}

byId("search").onsubmit = (event) => {
  event.preventDefault();
  history.pushState(null, "", link(typedKey(byId("prefix").value), "").href);
  reload();
};
byId("login").onsubmit = (event) => {
  event.preventDefault();
  const { user, password } = event.target.elements;
  login.begin(user.value, password.value).then(reload, (error) => { byId("refusal").textContent = errorText(error); });
  password.value = "";
};
byId("log-out").onclick = () => askForLogin("");
byId("reload").onclick = reload;
addEventListener("hashchange", route);
route();
