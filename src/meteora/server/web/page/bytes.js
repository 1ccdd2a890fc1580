// Display and parsing of keys and values. Bytes are strings with one character per byte, as `atob` returns them.
"use strict";

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const HEX_ROW_BYTES = 16;

const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
const byteOf = (digits) => String.fromCharCode(parseInt(digits, 16));
const utf8 = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

// Return null for bytes that are not UTF-8.
function decoded(bytes) {
  try {
    return UTF8.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

// Escape a key's unprintable bytes as \xNN, so that it cannot imitate another key or reverse the text direction.
function keyText(key) {
  return key.replace(/[\xc0-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf7][\x80-\xbf]{3}|[^ -~]|\\/g, (bytes) => {
    if (bytes === "\\") return "\\\\";
    const text = decoded(bytes);
    return text !== null && !/[\p{C}\p{Z}]/u.test(text) ? text : bytes.replace(/[^]/g, (byte) => `\\x${hex(byte)}`);
  });
}

// The inverse of `keyText`.
function typedKey(text) {
  return utf8(text).replace(/\\x([0-9a-f]{2})|\\\\/gi, (_, digits) => (digits ? byteOf(digits) : "\\"));
}

// Return null for a binary value.
function valueText(value) {
  return /[\x00-\x08\x0b\x0c\x0e-\x1f]/.test(value) ? null : decoded(value);
}

function hexDump(bytes) {
  const rows = [];
  for (let at = 0; at < bytes.length; at += HEX_ROW_BYTES) {
    const row = bytes.slice(at, at + HEX_ROW_BYTES), digits = Array.from(row, hex).join(" ");
    rows.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(3 * HEX_ROW_BYTES)} ${row.replace(/[^ -~]/g, ".")}`);
  }
  return rows.join("\n");
}

const toUrl = (bytes) => bytes.replace(/[^\w./:-]/g, (byte) => `%${hex(byte)}`);
const fromUrl = (text) => text.replace(/%([0-9a-f]{2})/gi, (_, digits) => byteOf(digits));
