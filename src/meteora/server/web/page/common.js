// Helpers of both pages. Rule: data becomes text, never HTML.
"use strict";

const byId = (id) => document.getElementById(id);

function element(name, text, className) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (className) made.className = className;
  return made;
}

// Return an element with children. Strings among them become text.
function box(name, className, ...children) {
  const made = element(name, undefined, className);
  made.append(...children);
  return made;
}

function count(value) {
  return value === null ? "–" : value.toLocaleString("en");
}

function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

function size(bytes) {
  if (bytes < 1024) return plural(bytes, "byte");
  const power = Math.floor(Math.log2(bytes) / 10);
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${"KMGTPE"[power - 1]}iB`;
}

function moment(seconds) {
  const at = new Date(seconds * 1000), two = (number) => String(number).padStart(2, "0");
  const day = `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`;
  return `${day} ${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
}
