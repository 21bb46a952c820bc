// Numbers and times as people read them.

/** @param {number} value */
export function count(value) {
  return Math.round(value).toLocaleString("en");
}

/** @param {number} value @param {string} one */
export function counted(value, one, many = `${one}s`) {
  return `${count(value)} ${value === 1 ? one : many}`;
}

/** Rounds down, as `kv-cli` does, so that no use looks like its limit. @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][power];
  const tenths = Math.floor((bytes * 10) / 1024 ** power);
  return `${(tenths / 10).toFixed(power === 0 ? 0 : 1)} ${unit}`;
}

/** Keeps every second, as the TTL of a lease needs. @param {number} millis */
export function exactSeconds(millis) {
  return `${count(Math.floor(millis / 1000))} s`;
}

/** @param {number} millis */
export function duration(millis) {
  /** @type {[number, string][]} */
  const units = [
    [86_400_000, "d"],
    [3_600_000, "h"],
    [60_000, "min"],
    [1000, "s"],
  ];
  const [length, unit] = units.find(([it]) => millis >= it) ?? [1, "ms"];
  const value = millis / length;
  return `${value < 10 ? Number(value.toPrecision(2)) : count(value)} ${unit}`;
}

/** Returns a time in the browser's zone, with its date unless that is today. @param {number} millis */
export function time(millis) {
  const date = new Date(millis);
  const isToday = date.toDateString() === new Date().toDateString();
  const day = date.toLocaleDateString("en-GB", { dateStyle: "medium" });
  return `${isToday ? "" : `${day}, `}${date.toLocaleTimeString("en-GB")}`;
}

/** Returns "a", "a and b" or "a, b and c". @param {string[]} words */
export function list(words) {
  return new Intl.ListFormat("en-GB").format(words);
}

/** Turns a message of the server into a sentence. @param {string} text */
export function sentence(text) {
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;
}
