// The views of keys and locks. The URL fragment holds their state: #prefix=P&key=K, that with &deleted, or #locks.
"use strict";

const PAGE_ROWS = 100, PAGE_VERSIONS = 10, PAGE_LOCKS = 20;
const NAME_CHARACTERS = 120, VALUE_CHARACTERS = 2048, HEX_BYTES = 256;

// The `Store` that fills each part of the page.
const readers = new Map();
// The address of the list that is shown.
let shownList = null;
let listsDeleted = false;
// The promise of the first row in the list.
let firstChild = null;

// Parts

const note = (text) => element("p", text, "hint");
const clipped = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);
const keyName = (key) => clipped(keyText(key), NAME_CHARACTERS);
const parentOf = (key) => key.slice(0, key.lastIndexOf("/") > 0 ? key.lastIndexOf("/") + 1 : 0);

function link(prefix, key, ...children) {
  const made = box("a", "", ...children);
  made.href = `#prefix=${toUrl(prefix)}${key ? `&key=${toUrl(key)}` : ""}${listsDeleted ? "&deleted" : ""}`;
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
  const stored = valueText(value), isBinary = stored === null, formatted = isBinary ? null : formattedJson(stored);
  const block = element("pre", "", isBinary ? "binary" : "");
  let isWhole = false, isFormatted = formatted !== null;
  const all = button(`Show all ${size(value.length)}`, () => { isWhole = true; draw(); });
  const layout = button("", () => { isFormatted = !isFormatted; draw(); });
  const made = box("div", "value");
  function draw() {
    const text = isFormatted ? formatted : stored;
    const isCut = !isWhole && (isBinary ? value.length > HEX_BYTES : text.length > VALUE_CHARACTERS);
    if (isBinary) block.textContent = hexDump(isCut ? value.slice(0, HEX_BYTES) : value);
    else block.textContent = isCut ? clipped(text, VALUE_CHARACTERS) : text;
    layout.textContent = isFormatted ? "Show as stored" : "Format JSON";
    all.hidden = !isCut;
  }
  block.tabIndex = 0;
  made.append(block, all, ...(isFormatted && formatted !== stored ? [layout] : []));
  draw();
  return made;
}

// Loading

// Clear a section of the page, and fill it with `draw`.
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
    if (error.needsLogin) return askForLogin(login.user === null ? "" : "Your session has expired.");
    part.append(Object.assign(element("p", errorText(error), "error"), { role: "alert" }));
    if (!(error instanceof Refusal)) reportError(error);
  } finally {
    part.ariaBusy = "false";
  }
}

function errorText(error) {
  return `${error.message[0].toUpperCase()}${error.message.slice(1)}.`;
}

// Append `length` items of a generator to `part`, or those before a `PAUSE`, and then a button for the next ones.
// Return whether there were none at all.
async function appendPage(store, part, items, length, draw, next = null) {
  for (let shown = 0; ; shown += 1, next = null) {
    next ??= await items.next();
    if (next.done) return shown === 0;
    if (next.value === PAUSE) next = null;
    if (next === null || shown === length) break;
    part.append(await draw(next.value));
  }
  const more = button(next ? "Show more" : "Search further back", () => {
    more.remove();
    busy(store, part, () => appendPage(store, part, items, length, draw, next));
  });
  part.append(more);
  return false;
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
  const isEmpty = await appendPage(store, part, children, PAGE_ROWS, (child) => childRow(prefix, child), first);
  const { isWhole } = await store.readable(prefix);
  if (isEmpty) part.append(note(isWhole ? "No key has this prefix." : "No key that you may read has this prefix."));
  else total.textContent = `${plural(await store.count(prefix), "key")}${isWhole ? "" : " that you may read"}`;
}

function deletionRow(prefix, { key, revision, seconds }) {
  const name = element("code", keyName(key.slice(parentOf(prefix).length) || key));
  const row = link(prefix, key, name, element("small", seconds ? moment(seconds) : `revision ${revision}`));
  row.className = "row";
  row.ariaCurrent = row.hash === location.hash ? "true" : null;
  return row;
}

async function drawDeletions(prefix, store, part) {
  part.append(box("div", "head", crumbs(prefix), element("small", "deleted, newest first")));
  const isEmpty = await appendPage(store, part, store.deletions(prefix), PAGE_ROWS, (each) => deletionRow(prefix, each));
  const { isWhole } = await store.readable(prefix);
  if (isEmpty) part.append(note(`The history has no deleted key here${isWhole ? "" : " that you may read"}.`));
}

// Yield each item of a generator with the one after it; the last one with undefined.
async function* withNext(items) {
  for (let item = await items.next(); !item.done;) {
    const next = await items.next();
    yield [item.value, next.value];
    item = next;
  }
}

function versionRow(store, key, version, previous) {
  const what = version.isDeletion ? "deleted" : version.version === 1 ? "created" : "changed";
  const title = [element("b", what, what), element("span", `revision ${version.revision}`)];
  const head = box("div", "facts", ...title, timeElement(store, version.revision));
  const value = version.isDeletion ? [] : [valueElement(version.value)];
  return box("div", "version", head, ...value, ...changeElements(store, key, version, previous));
}

async function drawKey(key, store, part) {
  part.append(box("div", "head", element("code", clipped(keyText(key), VALUE_CHARACTERS), "name")));
  const versions = withNext(store.versions(key)), { value: [entry, previous] } = await versions.next();
  if (entry) {
    const facts = [size(entry.value.length), `version ${count(entry.version)}`, `revision ${entry.revision}`];
    facts.push(...(await leaseFacts(store, entry.lease)));
    const head = box("div", "facts", ...facts.map((each) => element("span", each)), timeElement(store, entry.revision));
    const change = changeElements(store, key, entry, previous, { isOpen: true });
    part.append(box("div", "version", head, valueElement(entry.value), ...change));
  } else part.append(note("This key does not exist."));
  part.append(element("h3", "History"));
  const isEmpty = await appendPage(store, part, versions, PAGE_VERSIONS, (pair) => versionRow(store, key, ...pair));
  if (isEmpty) part.append(note("The history has no earlier version."));
}

// With no key selected, show the lock whose queue is at the prefix, or a hint.
async function drawOverview(prefix, store, part) {
  if (listsDeleted) return part.append(note("Choose a key to see its last value, and how to restore it."));
  const first = await firstChild.then(({ value }) => value, () => null);
  if (first?.key && `${lockOf(first)}/` === prefix) return part.append(await lockElement(store, lockOf(first)));
  part.append(note("Choose a key to see its value and its history."));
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
  const isEmpty = await appendPage(store, part, store.locks(), PAGE_LOCKS, (name) => lockElement(store, name));
  if (isEmpty) part.append(note(login.user === null ? "No lock is held." : "No lock that you may read is held."));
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
  if (view !== "browser") shownList = null;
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
  const view = isLocks ? "locks" : place.has("deleted") ? "deleted" : "keys";
  for (const each of ["keys", "deleted", "locks"]) byId(`to-${each}`).ariaCurrent = each === view ? "page" : null;
  byId("to-keys").hash = `prefix=${toUrl(prefix)}`;
  byId("to-deleted").hash = `prefix=${toUrl(prefix)}&deleted`;
  listsDeleted = view === "deleted";
  document.title = `Meteora ${listsDeleted ? "deleted keys" : view}`;
  showView(isLocks ? "locks" : "browser");
  if (isLocks) return fill("locks", drawLocks);
  const list = link(prefix, "").hash;
  if (list !== shownList) fill("list", (...to) => (listsDeleted ? drawDeletions : drawList)(prefix, ...to));
  shownList = list;
  byId("prefix").value = keyText(prefix);
  for (const row of byId("list").querySelectorAll(".row")) row.ariaCurrent = row.hash === location.hash ? "true" : null;
  fill("detail", (...to) => (key ? drawKey(key, ...to) : drawOverview(prefix, ...to)));
  // In a narrow window the key is above the list.
  byId("browser").classList.toggle("has-key", key !== "");
  if (!key || getComputedStyle(byId("detail")).position !== "sticky") scrollTo(0, 0);
}

function reload() {
  shownList = null;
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
