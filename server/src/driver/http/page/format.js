// Numbers, sizes, times and users' text as the page writes them.
// An integer beyond 2^53 arrives as a string of digits (see session.js).

/** Controls, direction marks and other invisible characters; joiners are part of words. */
const HIDDEN = /(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

function codePoint(character) {
  return `<U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}>`;
}

/** Text in which nothing is hidden or reorders its neighbours, but for the characters in `kept`. */
export function visible(text, kept = "") {
  return String(text).replace(HIDDEN, (found) => kept.includes(found) ? found : codePoint(found));
}

export function clip(text, length) {
  const characters = [...text];
  return characters.length > length ? characters.slice(0, length - 1).join("") + "\u2026" : text;
}

/** Every digit of an integer. */
export function exact(integer) {
  return BigInt(integer).toLocaleString("en");
}

export function counted(count, one, many = one + "s") {
  return `${exact(count)} ${Number(count) === 1 ? one : many}`;
}

/** About three digits. */
export function short(number) {
  const value = Number(number);
  for (const [size, letter] of [[1e12, "T"], [1e9, "G"], [1e6, "M"], [1e3, "k"]]) {
    if (value >= size) return Number((value / size).toPrecision(3)) + letter;
  }
  return String(Number(value.toFixed(value < 10 ? 1 : 0)));
}

/** As the commands write a size: see `ConfigSize::rounded`. */
export function bytes(count) {
  const value = Number(count);
  const power = Math.max(0, SIZE_UNITS.findLastIndex((_, index) => value >= 1024 ** index));
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${SIZE_UNITS[power]}`;
}

/** The bytes of a size of the HTTP API, like `1.5 GiB`. */
export function parseSize(text) {
  const [number, unit] = text.split(" ");
  const base = unit.includes("i") ? 1024 : 1000;
  return Number(number) * base ** "BKMGTPE".indexOf(unit[0]);
}

/** As the commands write a duration: see `words::span`. */
export function span(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** An amount in the largest of `units`, as `[name, size]`, that it is a whole number of. */
function inWholeUnits(amount, units) {
  const [unit, size] = units.find(([, size]) => BigInt(amount) % BigInt(size) === 0n);
  return `${exact(BigInt(amount) / BigInt(size))} ${unit}`;
}

export function exactSize(count) {
  const units = [["TiB", 2 ** 40], ["TB", 1e12], ["GiB", 2 ** 30], ["GB", 1e9], ["MiB", 2 ** 20],
    ["MB", 1e6], ["KiB", 2 ** 10], ["kB", 1e3], ["B", 1]];
  return inWholeUnits(count, units);
}

export function exactSpan(micros) {
  const units = [["d", 864e8], ["h", 36e8], ["min", 6e7], ["s", 1e6], ["ms", 1e3], ["\u00b5s", 1]];
  return inWholeUnits(micros, units);
}

/** Local date and time to the millisecond, like `2026-03-01 17:04:05.120`. */
export function moment(millis) {
  const local = new Date(millis - new Date(millis).getTimezoneOffset() * 60_000);
  return Number.isNaN(local.getTime()) ? "?" : local.toISOString().replace("T", " ").slice(0, -1);
}

export function clock(millis) {
  return moment(millis).slice(11, 19);
}
