// The diff and undo commands for one change to a key. The page never runs the commands.
"use strict";

const CONTEXT_LINES = 2, CONTEXT_CHARACTERS = 60;
const CHANGED_LINES = 200, CHANGED_CHARACTERS = 500;
// Maximum combined size of two values whose diff opens automatically.
const UNASKED_BYTES = 256 * 1024;

// Diffs

// Return the lines of two values in one form: formatted JSON if that differs, else text, else rows of bytes.
function comparedLines(before, after) {
  const texts = [before, after].map(valueText);
  if (texts.includes(null)) return [before, after].map((value) => hexDump(value).split("\n"));
  const formatted = texts.map(formattedJson);
  return (formatted.includes(null) || formatted[0] === formatted[1] ? texts : formatted).map((text) => text.split("\n"));
}

// Return a line that `other` has replaced or was replaced by, with a mark on the part in which they differ.
function changedLine(tag, line, other) {
  if (other === undefined) return element(tag, clipped(line, CHANGED_CHARACTERS));
  let [start, end] = sharedEnds(line, other);
  // A mark must not split a pair of surrogates.
  if (/[\ud800-\udbff]/.test(line.charAt(start - 1))) start -= 1;
  if (/[\udc00-\udfff]/.test(line.charAt(line.length - end))) end -= 1;
  const head = (start > CONTEXT_CHARACTERS ? "…" : "") + line.slice(Math.max(start - CONTEXT_CHARACTERS, 0), start);
  const marked = element("mark", clipped(line.slice(start, line.length - end), CHANGED_CHARACTERS));
  return box(tag, "", head, marked, clipped(line.slice(line.length - end), CONTEXT_CHARACTERS));
}

// Yield an element for each changed line, and for a few lines around them.
function* differenceRows(parts) {
  const sameLine = (line) => element("span", clipped(line, NAME_CHARACTERS));
  for (const part of parts) {
    const { same, removed, added } = part, isPaired = removed.length === added.length;
    const [first, last] = [part === parts[0] ? 0 : CONTEXT_LINES, removed.length + added.length ? CONTEXT_LINES : 0];
    const hidden = same.length - first - last;
    if (hidden > 1) {
      yield* same.slice(0, first).map(sameLine);
      yield element("small", `${count(hidden)} equal lines`);
    }
    yield* same.slice(hidden > 1 ? first + hidden : 0).map(sameLine);
    for (const [at, line] of removed.entries()) yield changedLine("del", line, isPaired ? added[at] : undefined);
    for (const [at, line] of added.entries()) yield changedLine("ins", line, isPaired ? removed[at] : undefined);
  }
}

function differenceElement(before, after) {
  if (before === after) return note("The value is the same as before.");
  const parts = differences(...comparedLines(before, after)), block = box("div", "difference");
  if (parts === null) return note(`More than ${count(DIFFERING_LINES)} lines differ.`);
  block.tabIndex = 0;
  for (const row of differenceRows(parts)) {
    if (block.childElementCount === CHANGED_LINES) return box("div", "", block, note("More lines have changed."));
    block.append(row);
  }
  return block;
}

// Undo

// Quote bytes as one shell word. Bytes outside printable ASCII need the $'…' of bash and zsh. So do ' and \: shells
// differ in which of them end a quote, and fish would run the rest of such a key.
function shellWord(bytes) {
  if (/^[\w./:-]+$/.test(bytes)) return bytes;
  if (!/[^ -~]|['\\]/.test(bytes)) return `'${bytes}'`;
  return `$'${bytes.replace(/[^\w./:-]/g, (byte) => `\\x${hex(byte)}`)}'`;
}

// The command always names this node: the default one may belong to another cluster.
function undoCommand(...words) {
  const isSecure = location.protocol === "https:";
  const address = `${isSecure ? "https://" : ""}${location.hostname}:${location.port || (isSecure ? 443 : 80)}`;
  const user = login.user === null ? [] : ["--user", utf8(login.user)];
  return element("code", ["meteora", "undo", ...words, "-a", address, ...user].map(shellWord).join(" "), "command");
}

// Return the commands that undo a key's change, each after a note that says what else it does.
async function undoElements(store, key, revision) {
  const whole = undoCommand(`${revision}`), steps = await store.undoPlan(revision);
  if (steps === null) return [note("You may not undo this revision. With another user, run:"), whole];
  if (steps.some((step) => step.key === key && step.action === "LEASED")) {
    return [note("This key has a lease, or had one, so an undo skips it.")];
  }
  const isPossible = steps.length > 0 && steps.every((step) => step.action !== "CHANGED");
  const others = steps.filter((step) => step.key !== key && step.action !== "LEASED").length;
  const offers = isPossible ? [note(`To undo this revision${others ? `, also for ${plural(others, "other key")}` : ""}:`), whole] : [];
  // No argument of a command can have a NUL.
  if ((!isPossible || others) && !key.includes("\0")) {
    const effect = "To return this key, and all keys that begin with it, to their state before this revision:";
    offers.push(note(effect), undoCommand("--prefix", key, "--to", `${revision - 1n}`));
  }
  if (!offers.length) return [note("No command can undo this revision for this key alone.")];
  const tls = location.protocol === "https:" ? " Add --cacert, and --cert and --key if the node needs them." : "";
  return [...offers, note(`The command lists its changes, and asks before it makes them.${tls}`)];
}

// Return a collapsed section that calls `draw` for its elements when it is first opened.
function folded(store, title, draw) {
  const made = box("details", "", element("summary", title));
  made.addEventListener("toggle", () => busy(store, made, async () => made.append(...(await draw()))), { once: true });
  return made;
}

// Return the parts below a version. `previous` is the one before it, if the history has that.
function changeElements(store, key, version, previous, { isOpen = false } = {}) {
  const undo = folded(store, "Undo", () => undoElements(store, key, version.revision));
  if (!previous || previous.isDeletion || version.isDeletion) return [undo];
  const title = `Changes since revision ${previous.revision}`;
  const changes = folded(store, title, () => [differenceElement(previous.value, version.value)]);
  changes.open = isOpen && previous.value.length + version.value.length <= UNASKED_BYTES;
  return [changes, undo];
}
