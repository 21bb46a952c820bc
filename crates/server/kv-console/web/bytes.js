// Keys and values are bytes. Here they are strings with one character for each byte, so that they
// can be compared, sliced and used in maps, and `atob` and `btoa` convert them for calls.

/** @typedef {string} Bytes */

// Without `ignoreBOM`, an edit would silently drop a byte order mark.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Returns null unless the bytes are UTF-8. @param {Bytes} bytes */
export function toText(bytes) {
  const array = new Uint8Array(bytes.length).map((_, at) => bytes.charCodeAt(at));
  try {
    return decoder.decode(array);
  } catch {
    return null;
  }
}

/** @param {string} text @returns {Bytes} */
export function fromText(text) {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}

/** @param {string} byte */
export function hex(byte) {
  return byte.charCodeAt(0).toString(16).padStart(2, "0");
}

/** @param {Bytes} bytes */
function rows(bytes) {
  return bytes.match(/[^]{1,16}/g) ?? [];
}

/** @param {Bytes} bytes */
export function toHex(bytes) {
  return rows(bytes)
    .map((row) => Array.from(row, hex).join(" "))
    .join("\n");
}

/** Returns null unless the text is pairs of digits. @param {string} text @returns {Bytes | null} */
export function fromHex(text) {
  if (/[^0-9a-f\s]/i.test(text) || text.split(/\s+/).some((word) => word.length % 2)) return null;
  const pairs = text.match(/\S\S/g) ?? [];
  return pairs.map((pair) => String.fromCharCode(parseInt(pair, 16))).join("");
}

/** Returns offsets, digits and characters side by side. @param {Bytes} bytes */
export function hexDump(bytes) {
  const line = (/** @type {Bytes} */ row, /** @type {number} */ at) => {
    const offset = (16 * at).toString(16).padStart(6, "0");
    return `${offset}  ${toHex(row).padEnd(47)}  ${row.replace(/[^ -~]/g, ".")}`;
  };
  return rows(bytes).map(line).join("\n");
}

/** Writes a key as a part of a URL. @param {Bytes} bytes */
export function toPath(bytes) {
  return bytes.replace(/[^\w./~-]/g, (byte) => `%${hex(byte)}`);
}

/** @param {string} path @returns {Bytes} */
export function fromPath(path) {
  return fromText(path).replace(/%([0-9a-f]{2})/gi, (_, digits) => fromHex(digits) ?? "");
}

/** Writes a key as one argument for Bash or Zsh. @param {Bytes} bytes */
export function toShell(bytes) {
  const escaped = bytes.replace(/[^\w./-]/g, (byte) => `\\x${hex(byte)}`);
  return escaped === bytes ? bytes : `$'${escaped}'`;
}

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Splits valid JSON, or its beginning, into indented tokens. Parsing and printing it would round large numbers, and
 * hide duplicate names.
 * @param {string} json
 */
export function indentJson(json) {
  const tokens = json.match(JSON_TOKEN) ?? [];
  let depth = 0;
  // The limit keeps the output of deeply nested input linear.
  const newline = () => `\n${"  ".repeat(Math.min(depth, 32))}`;
  return tokens.map((token) => {
    if (token === "}" || token === "]") {
      depth -= 1;
      return newline() + token;
    }
    if (token === "{" || token === "[") depth += 1;
    if (token === "{" || token === "[" || token === ",") return token + newline();
    return token === ":" ? ": " : token;
  });
}

/** @typedef {{ path: string, start: number, end: number }} JsonField */

/** Deeper JSON would have paths that nobody can read. */
const MAX_DEPTH = 32;

/**
 * Finds the innermost values of valid JSON, with paths as in `src/document`. Returns null if there
 * are more than `limit`, or they are nested too deeply.
 * @param {string} json @param {number} limit
 */
export function jsonFields(json, limit) {
  /** @type {JsonField[]} */
  const fields = [];
  /** The index in each open array, and the name in each open object. @type {(number | string | null)[]} */
  const steps = [];
  const write = (/** @type {number | string | null} */ step) =>
    typeof step === "string" && /^[\w-]+$/.test(step) ? `.${step}` : `[${JSON.stringify(step)}]`;
  for (const { 0: token, index: start } of json.matchAll(JSON_TOKEN)) {
    const last = steps.length - 1;
    const step = steps[last];
    if (token === "{" || token === "[") steps.push(token === "[" ? 0 : null);
    else if (token === "}" || token === "]") steps.pop();
    else if (token === ",") steps[last] = typeof step === "number" ? step + 1 : null;
    else if (step === null) steps[last] = JSON.parse(token).slice(0, 300);
    // An input cannot hold the line break of an empty `{ }`.
    else if (token !== ":" && last >= 0 && !token.includes("\n")) {
      const path = steps.map(write).join("").replace(/^\./, "");
      fields.push({ path, start, end: start + token.length });
    }
    if (fields.length > limit || steps.length > MAX_DEPTH) return null;
  }
  return fields;
}
