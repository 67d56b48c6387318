// One message as an element: its place, its headers, and its payload as text, JSON or hex.

import { block, el } from "./dom.js";
import { bytes, moment } from "./format.js";

/** Bytes of a payload that are kept and shown. */
const SHOWN_BYTES_MAX = 64 * 1024;
/** JSON up to this length stays on one line, unless JSON is asked for. */
const ONE_LINE_MAX = 160;
/** Deeper JSON is indented no further, so that its text cannot grow with the square of it. */
const INDENT_MAX = 16;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Controls that text does not have. */
const BINARY = /[\0-\x08\x0e-\x1a\x1c-\x1f]/;

function decodeBase64(text) {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

/** What the page keeps of a polled message. */
export function digest(message) {
  const kept = message.payload.slice(0, Math.ceil(SHOWN_BYTES_MAX / 3) * 4);
  return { ...message, payload: decodeBase64(kept).subarray(0, SHOWN_BYTES_MAX) };
}

/** With `isCut`, a character that the cut has split is left out. Null if `fatal` and no UTF-8. */
function decodeText(data, { fatal, isCut = false }) {
  try {
    return new TextDecoder("utf-8", { fatal, ignoreBOM: true }).decode(data, { stream: isCut });
  } catch {
    return null;
  }
}

function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Indents token by token. Parsing would round large numbers and drop repeated keys. */
function indent(json) {
  let depth = 0;
  const newLine = () => "\n" + "  ".repeat(Math.min(depth, INDENT_MAX));
  return json.match(JSON_TOKEN).map((token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newLine();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newLine() + token;
    }
    return token === "," ? token + newLine() : token === ":" ? ": " : token;
  }).join("");
}

function hexOf(data) {
  return [...data].map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

function hexDump(data) {
  const width = matchMedia("(max-width: 640px)").matches ? 8 : 16;
  const letter = (byte) => byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : ".";
  const lines = [];
  for (let start = 0; start < data.length; start += width) {
    const row = data.subarray(start, start + width);
    const position = start.toString(16).padStart(4, "0");
    lines.push(`${position}  ${hexOf(row).padEnd(3 * width)} ${[...row].map(letter).join("")}`);
  }
  return lines.join("\n");
}

/** `form` is `auto`, `text`, `json` or `hex`. */
function payloadBlock(data, form, isCut) {
  const text = decodeText(data, { fatal: form !== "text", isCut });
  if (form === "text") return block("text", text);
  const isText = text !== null && !BINARY.test(text);
  const isWholeJson = isText && !isCut && isJson(text);
  const remark = form === "json" && !isWholeJson && !isCut && el("p", "dim", "This is not JSON.");
  if (form === "hex" || !isText) return [remark, block("hex", hexDump(data))];
  const isIndented = isWholeJson && (form === "json" || text.length > ONE_LINE_MAX);
  return [remark, isIndented ? block("json", indent(text)) : block("text", text)];
}

/** A header's key or value by its kind. The node has checked the size. */
function fieldText({ kind, value }) {
  const data = decodeBase64(value);
  const view = new DataView(data.buffer);
  const unsigned = () => data.reduceRight((sum, byte) => (sum << 8n) | BigInt(byte), 0n);
  if (kind === "bool") return String(data[0] !== 0);
  if (kind === "float32") return String(Number(view.getFloat32(0, true).toPrecision(7)));
  if (kind === "float64") return String(view.getFloat64(0, true));
  if (kind.startsWith("uint")) return String(unsigned());
  if (kind.startsWith("int")) return String(BigInt.asIntN(8 * data.length, unsigned()));
  const text = decodeText(data, { fatal: true });
  return kind === "string" || (text !== null && !BINARY.test(text)) ? text : hexOf(data);
}

function headerList(headers) {
  // Bytes that are no headers, encrypted by the producer perhaps.
  if (typeof headers === "string") {
    return [el("p", "dim", "Unreadable headers:"), block("hex", hexDump(decodeBase64(headers)))];
  }
  const item = ({ key, value }) => el("li", { title: value.kind },
    el("bdi", "dim", fieldText(key)), ": ", el("bdi", {}, fieldText(value)));
  return headers.length > 0 && el("ul", "headers", headers.map(item));
}

export function messageElement(message, form) {
  const { header, payload } = message;
  const isCut = header.payload_length > payload.length;
  return el("article", "message",
    el("p", { class: "place", title: `id ${header.id}` },
      el("span", {}, "offset ", el("b", {}, message.offset)),
      el("span", {}, `partition ${message.partition}`),
      el("span", {}, moment(Number(header.timestamp) / 1000)),
      el("span", {}, bytes(header.payload_length))),
    headerList(message.user_headers),
    payloadBlock(payload, form, isCut),
    isCut && el("p", "dim", `Only the first ${SHOWN_BYTES_MAX / 1024} KiB are shown.`));
}
