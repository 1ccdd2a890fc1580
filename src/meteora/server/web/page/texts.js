// JSON formatting and text diffs. Nothing here touches the page.
"use strict";

// A longer or deeper value stays as it is stored: each level indents all lines within it.
const JSON_CHARACTERS = 256 * 1024, JSON_DEPTH = 32;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
// Removed and added lines after which a comparison gives up. Its work grows with their square.
const DIFFERING_LINES = 1000;

// Format a JSON object or array with one item per line; null for any other text.
// Only white space changes. `JSON.stringify` would round numbers, reorder and drop keys, and rewrite escapes.
function formattedJson(text) {
  if (text.length > JSON_CHARACTERS || !/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0, formatted = "";
  const newLine = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of text.matchAll(JSON_TOKEN)) {
    const opens = token === "{" || token === "[", closes = token === "}" || token === "]";
    depth += opens - closes;
    if (depth > JSON_DEPTH) return null;
    if (opens || token === ",") formatted += token + newLine();
    else if (closes) formatted += newLine() + token;
    else formatted += token === ":" ? ": " : token;
  }
  return formatted;
}

// Return how many characters two strings share at their start, and then at their end.
function sharedEnds(before, after) {
  const most = Math.min(before.length, after.length);
  let start = 0, end = 0;
  while (start < most && before[start] === after[start]) start += 1;
  while (start + end < most && before.at(-1 - end) === after.at(-1 - end)) end += 1;
  return [start, end];
}

// Return two lists of lines as parts {same, removed, added}: lines that stay, and then those that differ.
// Return null if too many differ. This is Myers's search: each round removes or adds one more line.
function differences(before, after) {
  // A path has reached line `i` of `before` and line `j` of `after`: by one edit, and then over `equal` lines.
  function path(i, j, previous) {
    let equal = 0;
    while (i + equal < before.length && before[i + equal] === after[j + equal]) equal += 1;
    return { i: i + equal, j: j + equal, equal, previous };
  }
  let paths = [path(0, 0, null)];
  while (paths.length <= DIFFERING_LINES + 1) {
    const whole = paths.find(({ i, j }) => i === before.length && j === after.length);
    if (whole) return partsOf(whole, before, after);
    // The paths are in the order of i - j. Each new one continues the further of its two neighbours.
    paths = [...paths, null].map((adding, at) => {
      const removing = paths[at - 1], removes = !adding || removing?.i >= adding.i;
      return removes ? path(removing.i + 1, removing.j, removing) : path(adding.i, adding.j + 1, adding);
    });
  }
  return null;
}

function partsOf(whole, before, after) {
  const steps = [], parts = [];
  for (let step = whole; step; step = step.previous) steps.unshift(step);
  for (const { i, equal, previous } of steps) {
    if (previous && i - equal > previous.i) parts.at(-1).removed.push(before[previous.i]);
    else if (previous) parts.at(-1).added.push(after[previous.j]);
    if (equal || !previous) parts.push({ same: before.slice(i - equal, i), removed: [], added: [] });
  }
  return parts;
}
