// One topic: its consumers with their lag over time, its options and its partitions.

import { SERIES_MAX, chart, seriesTone } from "./chart.js";
import { announce, askAny, cluster } from "./cluster.js";
import { byId, el, name, rows, show } from "./dom.js";
import { bytes, counted, exact, exactSize, exactSpan, parseSize } from "./format.js";
import { closeMessages, offerPartitions, openMessages } from "./messages.js";
import { lagCaveat, lagFigure, stallColumns } from "./overview.js";
import { Lags, historyOf } from "./usage.js";

const CONSUMERS_MAX = 50;
const WORST_PARTITIONS = 3;
const UNLIMITED = "18446744073709551615";
/** The options that people choose, in the order in which they are listed before the others. */
const MAIN_OPTIONS = ["durability", "message_expiry", "max_topic_size", "segment_size"];

/** The open topic, or null. Its `stream` and `topic` are ids or names, as in the address. */
let opened = null;

export function closeTopic() {
  opened = null;
  closeMessages();
}

export async function openTopic(stream, topic) {
  const path = `/streams/${encodeURIComponent(stream)}/topics/${encodeURIComponent(topic)}`;
  const opening = { stream, topic, path, lags: new Lags(), details: null, refusal: null };
  closeMessages();
  opened = opening;
  await Promise.all([refreshDetails(opening), learnNames(opening)]);
  if (opened !== opening) return;
  openMessages(path);
  await refreshLags(opening);
  announce();
}

/** The address has ids, and a user may have the right to one way to their names only. */
async function learnNames(view) {
  const query = new URLSearchParams({ stream: view.stream, topic: view.topic });
  const streamPath = `/streams/${encodeURIComponent(view.stream)}`;
  const asked = cluster.mayInspect
    ? askAny(`/status/topics?${query}`).then((page) => page.rows[0])
    : askAny(streamPath).then((stream) => ({ stream: stream.name }));
  view.names = await asked.catch(() => null);
}

async function refreshDetails(view) {
  try {
    view.details = await askAny(view.path);
    view.refusal = null;
  } catch (refusal) {
    view.details = null;
    view.refusal = refusal;
  }
  if (view === opened) offerPartitions(view.details?.partitions.map((partition) => partition.id));
}

async function refreshLags({ stream, topic, lags }) {
  await lags.refresh({ stream, topic, count: CONSUMERS_MAX, partitions: WORST_PARTITIONS });
}

export async function refreshTopic() {
  if (opened) await Promise.all([refreshDetails(opened), refreshLags(opened)]);
}

function optionText(key, value) {
  if (value === UNLIMITED) return key === "message_expiry" ? "never" : "unlimited";
  if (key === "compression_algorithm" && value === "gzip") {
    return "gzip (no effect; see the node setting partition.compress)";
  }
  // An update of protocol 0.11 stores a value as it was written, like `7d`.
  if (!/^[1-9]\d*$/.test(value)) return value;
  if (key === "message_expiry") return exactSpan(value);
  return key.includes("size") ? exactSize(value) : value;
}

function optionTable(options) {
  const keys = new Set([...MAIN_OPTIONS.filter((key) => key in options), ...Object.keys(options)]);
  const value = (key) => el(options[key].explicit ? "b" : "span", { title: options[key].value },
    optionText(key, options[key].value));
  return [
    el("table", {}, rows([...keys], [
      ["Option", "", (key) => el("span", "key", key)],
      ["Value", "number", value],
    ])),
    el("p", "foot", "Bold values were set; the others are defaults."),
  ];
}

function partitionTable(partitions) {
  const newest = (partition) => Number(partition.messages_count) ? partition.current_offset : "";
  return el("table", {}, rows(partitions, [
    ["Partition", "", (partition) => partition.id],
    ["Messages", "number", (partition) => exact(partition.messages_count)],
    ["Last offset", "number", newest],
    ["Size", "number", (partition) => bytes(parseSize(partition.size))],
  ]));
}

function absence(refusal) {
  if (!refusal) return "Asking\u2026";
  if (refusal.status === 403) return "This needs the right read_topic.";
  return refusal.status === 404 ? "There is no such topic." : "No node tells this.";
}

function drawConsumers(lags) {
  const listed = lags.page?.rows ?? [];
  const charted = listed.slice(0, SERIES_MAX);
  // Colours follow names, so that a line keeps its colour when the order of lags changes.
  charted.sort((one, other) => one.consumer.localeCompare(other.consumer));
  const toneOf = (row) => charted.includes(row) ? seriesTone(charted.indexOf(row)) : "dim";
  const worst = (row) => (row.partitions ?? []).filter((partition) => partition.lag)
    .map((partition) => partition.partition).join(", ");
  const held = (row) => row.held_bytes ? el("span", "warn", bytes(row.held_bytes)) : null;
  const table = el("table", {}, rows(listed, [
    ["Consumer", "", (row) =>
      [el("span", toneOf(row), "\u25cf "), el("span", "dim", `${row.kind} `), name(row.consumer)]],
    ["Members", "number wide", (row) => row.members],
    ["Lag", "number", lagFigure],
    ...stallColumns(listed),
    ["Worst partitions", "number wide", worst],
    ...listed.some((row) => row.held_bytes) ? [["Keeps on disk", "number", held]] : [],
  ]));
  const unlisted = (lags.page?.matched ?? 0) - listed.length;
  const note = lagCaveat(lags) ?? (unlisted ? `and ${exact(unlisted)} with less lag`
    : listed.length ? null : "No group exists, and no consumer has stored an offset.");
  const series = charted.map((row) => ({ tone: toneOf(row), samples: historyOf(row) }));
  show(byId("topic-readers"), table, note && el("p", "dim", note));
  show(byId("topic-lag"), series.length > 0 && chart(series, "lag"));
}

export function drawTopic() {
  const { stream, topic, names, details, refusal, lags } = opened;
  const missing = () => el("p", "dim", absence(refusal));
  const label = (noun, given) => /^\d+$/.test(given) ? `${noun} ${given}` : given;
  show(byId("topic-name"), name(names?.stream ?? label("stream", stream)), "/",
    name(details?.name ?? names?.topic ?? label("topic", topic)));
  show(byId("topic-facts"), details && [
    counted(details.messages_count, "message"),
    bytes(parseSize(details.size)),
    counted(details.partitions_count, "partition"),
  ].join(" \u00b7 "));
  show(byId("topic-options"), details ? optionTable(details.options) : missing());
  show(byId("topic-partitions"), details ? partitionTable(details.partitions) : missing());
  if (refusal?.status === 404) {
    show(byId("topic-readers"), missing());
    show(byId("topic-lag"));
  } else {
    drawConsumers(lags);
  }
}
