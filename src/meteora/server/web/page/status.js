// The status page, which polls /status.json every two seconds. Data from nodes is rendered as text, never as HTML.
"use strict";

const POLL_INTERVAL_MS = 2000;
const TIMEOUT_MS = 5000;
const SVG = "http://www.w3.org/2000/svg";
// The numbers of a sample, in the order in which they are sent.
const AT = 0, REQUESTS = 1, WRITES = 2, REQUEST_P50 = 3, REQUEST_P99 = 4, DISK_P99 = 5;
const PLOTS = [
  { title: "Throughput", unit: "per second", series: [["requests here", REQUESTS], ["writes applied", WRITES]] },
  { title: "Request latency", unit: "ms", series: [["median", REQUEST_P50], ["99 %", REQUEST_P99]] },
  { title: "Log write latency", unit: "ms", series: [["99 %", DISK_P99]] },
];
const CLASSES = ["first", "second"];

const PLOT_MINUTES = 5;
let heardAt = null;
let shownVersion = null;
let wake = () => {};
// The displayed data, by section.
const shown = {};

// Skip unchanged text, so that it keeps its selection and focus, and screen readers don't repeat it.
function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

function isNew(part, value) {
  const text = JSON.stringify(value);
  if (shown[part] === text) return false;
  shown[part] = text;
  return true;
}

function short(value) {
  if (value === null || value === undefined) return "–";
  if (value >= 10000) return `${(value / 1000).toFixed(value >= 100000 ? 0 : 1)}k`;
  return value >= 100 ? value.toFixed(0) : value >= 10 ? value.toFixed(1) : value.toFixed(value ? 2 : 0);
}

// Return the URL of a member's page. A wildcard address is replaced by this page's host.
function pageOf(address) {
  const port = address.slice(address.lastIndexOf(":") + 1), host = address.slice(0, address.lastIndexOf(":"));
  const nowhere = ["0.0.0.0", "[::]", "::", ""].includes(host);
  return `${location.protocol}//${nowhere ? location.hostname : host}:${port}/`;
}

function linkTo(member, text) {
  const link = element("a", text);
  link.href = pageOf(member.kv_address);
  return link;
}

function showPlace(status) {
  const leader = status.members.find((each) => each.id === status.leader_id);
  setText(byId("node"), `node ${status.node_id}`);
  setText(byId("version"), `Version ${status.version}`);
  if (!isNew("place", [status.cluster_id, status.term, status.node_id, status.leader_id, leader?.kv_address])) return;
  const parts = [`Cluster ${status.cluster_id}, term ${status.term}, `];
  if (status.leader_id === "0") parts.push("no leader");
  else if (status.leader_id === status.node_id) parts.push("led by this node");
  else if (leader && leader.kv_address) parts.push("led by ", linkTo(leader, `node ${leader.id}`));
  else parts.push(`led by node ${status.leader_id}`);
  byId("where").replaceChildren(...parts);
}

function showAlarms(alarms) {
  const list = byId("alarms"), wanted = alarms.length ? alarms : ["None"];
  while (list.children.length > wanted.length) list.lastChild.remove();
  while (list.children.length < wanted.length) list.append(element("li"));
  wanted.forEach((text, at) => {
    setText(list.children[at], text);
    list.children[at].className = alarms.length ? "alarm" : "none";
  });
}

function showStore(store) {
  const quota = store.quota_bytes;
  const figures = {
    revision: store.revision,
    keys: count(store.keys),
    stored: size(store.stored_bytes),
    quota: quota ? `of ${size(quota)}` : "no quota",
    watches: count(store.watches),
    behind: store.watches_behind ? `${count(store.watches_behind)} behind` : "",
    leases: count(store.leases),
  };
  for (const [id, text] of Object.entries(figures)) setText(byId(id), text);
  Object.assign(byId("usage"), { hidden: !quota, value: quota && store.stored_bytes / quota });
}

function makeRow(id) {
  const row = element("tr"), name = element("th");
  // Roles are explicit, because the mobile layout removes the implicit table semantics.
  row.role = "row";
  row.dataset.node = id;
  name.scope = "row";
  name.role = "rowheader";
  name.dataset.label = "Node";
  row.append(name);
  return row;
}

function fillRow(row, member, ownId) {
  row.className = `${member.role === "leader" ? "leader" : ""} ${member.state === "ok" ? "" : "wrong"}`.trim();
  const isOwn = member.id === ownId, page = isOwn || !member.kv_address ? "" : pageOf(member.kv_address);
  if (row.dataset.page !== page) {
    row.dataset.page = page;
    row.firstChild.replaceChildren(page ? linkTo(member, member.id) : member.id);
    if (isOwn) row.firstChild.append(element("small", " this node"));
  }
  const rtt = member.round_trip_seconds;
  const cells = [
    ["Role", member.role, "role"],
    ["State", member.state, "state"],
    ["KV address", member.kv_address || "–", "address"],
    ["Raft address", member.raft_address || "–", "address"],
    ["Applied", count(member.applied_index), "number"],
    ["Committed", count(member.commit_index), "number"],
    ["Lag", count(member.lag), "number"],
    ["Round trip", rtt === null ? "–" : `${short(rtt * 1000)} ms`, "number"],
  ];
  cells.forEach(([label, text, className], at) => {
    if (!row.cells[at + 1]) {
      const cell = element("td", undefined, className);
      cell.role = "cell";
      cell.dataset.label = label;
      row.append(cell);
    }
    setText(row.cells[at + 1], text);
  });
}

function showMembers(status) {
  const body = byId("members"), rows = new Map([...body.rows].map((row) => [row.dataset.node, row]));
  const wanted = status.members.map((each) => rows.get(each.id) || makeRow(each.id));
  wanted.forEach((row, at) => fillRow(row, status.members[at], status.node_id));
  if (isNew("members", status.members.map((each) => each.id))) body.replaceChildren(...wanted);
}

// Round up to a convenient axis limit.
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((each) => each * power >= value * 0.999);
}

function line(samples, which, top, now, seconds) {
  const x = (at) => (100 * (1 - (now - at) / seconds)).toFixed(2);
  let path = "", isDrawing = false;
  for (const sample of samples) {
    const value = sample[which];
    if (value === null) { isDrawing = false; continue; }
    path += `${isDrawing ? "L" : "M"}${x(sample[AT])} ${(98 - 96 * value / top).toFixed(2)}`;
    // Draw an isolated sample as a dot.
    if (!isDrawing) path += "h0.3";
    isDrawing = true;
  }
  return path;
}

function svgElement(name, attributes) {
  const made = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}

function drawPlot(figure, plot, samples, now, seconds) {
  const values = plot.series.flatMap(([, which]) => samples.map((each) => each[which]).filter((each) => each !== null));
  const top = roundUp(Math.max(...values, plot.unit === "ms" ? 1 : 10));
  const last = samples.at(-1) || [];
  const [caption, scale, svg, axis] = figure.children;
  const legend = plot.series.map(([name, which], at) => element("span", `${name} ${short(last[which])}`, CLASSES[at]));
  caption.lastChild.replaceChildren(...legend);
  figure.classList.toggle("empty", !values.length);
  setText(scale, top.toLocaleString("en"));
  setText(axis.firstChild, `${seconds / 60} min ago`);
  svg.setAttribute("aria-label", `${plot.title}, ${plot.unit}: now ${legend.map((each) => each.textContent).join(", ")}`);
  const grid = [2, 50, 98].map((y) => svgElement("path", { d: `M0 ${y}H100`, class: "grid" }));
  const lines = plot.series.map(([, which], at) =>
    svgElement("path", { d: line(samples, which, top, now, seconds), class: CLASSES[at] }));
  svg.replaceChildren(...grid, ...lines);
}

function makePlot(plot) {
  const figure = element("figure"), caption = element("figcaption");
  caption.append(element("b", plot.title), element("span", plot.unit, "unit"), element("span", "", "legend"));
  const svg = svgElement("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img" });
  const axis = element("div", undefined, "axis");
  axis.append(element("span"), element("span", "now"));
  figure.append(caption, element("div", undefined, "scale"), svg, axis);
  return figure;
}

function showPlots(status) {
  const plots = byId("plots");
  if (!plots.children.length) plots.append(...PLOTS.map(makePlot));
  // Cover the available samples, in whole minutes.
  const age = status.samples.length ? status.now - status.samples[0][AT] - status.sample_seconds : 0;
  const seconds = 60 * Math.min(Math.max(Math.ceil(age / 60), 1), PLOT_MINUTES);
  PLOTS.forEach((plot, at) => drawPlot(plots.children[at], plot, status.samples, status.now, seconds));
}

function showEvents(events) {
  if (!isNew("events", events)) return;
  const rows = events.map((event) => {
    const row = element("li"), time = element("time", moment(event.at));
    time.dateTime = new Date(event.at * 1000).toISOString();
    row.append(time, element("span", event.text));
    return row;
  });
  byId("events").replaceChildren(...(rows.length ? rows : [element("li", "None yet", "none")]));
}

function show(status) {
  // Another version may use a different JSON format.
  if (shownVersion !== null && status.version !== shownVersion) return location.reload();
  shownVersion = status.version;
  showPlace(status);
  showAlarms(status.alarms);
  showStore(status.store);
  showMembers(status);
  showPlots(status);
  showEvents(status.events);
  byId("main").hidden = false;
  showTitle(status.alarms.length > 0);
}

function showTitle(isWrong) {
  document.title = `Meteora ${byId("node").textContent}${isWrong ? " (!)" : ""}`;
}

// Show the connection state. After a failed poll, the last data remains and is marked as stale.
function showLive(status) {
  const isHeard = status !== null, isLive = isHeard && status.has_majority;
  const lost = heardAt === null ? "is not responding" : `has not responded since ${moment(heardAt / 1000).slice(11)}`;
  byId("live").className = isLive ? "" : "lost";
  byId("main").classList.toggle("old", !isHeard);
  setText(byId("live"), isLive ? "Live" : isHeard ? "No leader with a quorum" : `This node ${lost}; retrying`);
  if (!isHeard) showTitle(true);
}

async function fetchStatus() {
  try {
    const response = await fetch("/status.json", { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    return response.ok ? await response.json() : null;
  } catch {
    return null;
  }
}

async function poll() {
  const status = await fetchStatus();
  if (status !== null) heardAt = Date.now();
  showLive(status);
  if (status !== null) show(status);
}

// Send one request at a time, and none while the page is hidden.
async function pollForever() {
  for (;;) {
    if (!document.hidden) await poll().catch(reportError);
    await new Promise((resolve) => {
      wake = resolve;
      setTimeout(resolve, POLL_INTERVAL_MS);
    });
  }
}

document.addEventListener("visibilitychange", () => wake());
pollForever();
