// The lists of topics and consumers.

import { spark } from "./chart.js";
import { announce, cluster } from "./cluster.js";
import { byId, el, name, rows, show } from "./dom.js";
import { bytes, counted, exact, short, span } from "./format.js";
import {
  GROWTH_MIN, Lags, ROWS_MAX, historyOf, largestTopics, permittedTopics, toneOf, worstLags,
} from "./usage.js";

/** Rows of a list at first; "Show more" multiplies them. */
const ROWS_FIRST = 10;
const ROWS_FACTOR = 5;

const wanted = { topics: ROWS_FIRST, consumers: ROWS_FIRST };
/** `undefined` before the first answer, null without one. */
let topics;
/** The consumers of a search or a long list. Without either, those of `worstLags` serve. */
let listedLags = null;
/** An answer that a later question has overtaken is not shown. */
let latestQuestion = 0;

export function topicAddress(stream, topic) {
  return `#/topics/${encodeURIComponent(stream)}/${encodeURIComponent(topic)}`;
}

export function topicLink(row) {
  const href = topicAddress(row.stream_id, row.topic_id);
  return el("a", { href }, name(row.stream), "/", name(row.topic));
}

export function lagFigure(row) {
  return el(toneOf(row) ? "b" : "span", toneOf(row), exact(row.lag));
}

/** A column for the time without moving, if any of these groups has stood still. */
export function stallColumns(listed) {
  const seconds = (row) => Number(row.stalled_seconds ?? 0);
  const figure = (row) => seconds(row) ? span(seconds(row)) : null;
  return listed.some(seconds) ? [["Stalled", "number wide", figure]] : [];
}

/** Why there are no lags to show, or what they lack. */
export function lagCaveat(lags) {
  if (lags.isDenied) return "This needs the right read_servers.";
  if (lags.isPending) return "Asking\u2026";
  if (!lags.page) return el("span", "warn", "Unknown: no node with current figures tells the lag.");
  const lacking = lags.page.partitions_unknown;
  const caveat = `The lags leave out ${counted(lacking, "partition")}, and may be larger.`;
  return lacking ? el("span", "warn", caveat) : null;
}

export async function refreshOverview() {
  const question = ++latestQuestion;
  const search = byId("seek").value.trim();
  const needsOwnLags = cluster.mayInspect && (search || wanted.consumers > ROWS_FIRST);
  const lags = needsOwnLags ? new Lags() : null;
  const listTopics = cluster.mayInspect ? largestTopics : permittedTopics;
  const [found] = await Promise.all([
    listTopics(search, wanted.topics).catch(() => null),
    lags?.refresh({ name: search, count: wanted.consumers }),
  ]);
  if (question !== latestQuestion) return;
  topics = found;
  listedLags = lags;
}

function shownOf(shown, matched, noun) {
  if (!matched) return byId("seek").value.trim() ? `No ${noun} matches.` : `No ${noun}s.`;
  return shown < matched ? `${shown} of ${counted(matched, noun)}` : counted(matched, noun);
}

function rate(rates) {
  if (!rates.requests) return el("span", "dim", "0");
  const title = `${short(rates.micros / rates.requests / 1000)} ms a request`;
  return el("span", { title }, short(rates.messages));
}

function drawTopics() {
  const unknown = () => el("span", "dim", "unknown");
  const listed = topics?.rows ?? [];
  const rateColumns = [
    ["Sent/s", "number wide", (row) => rate(row.sends)],
    ["Polled/s", "number wide", (row) => rate(row.polls)],
  ];
  show(byId("topics"), rows(listed, [
    ["Topic", "", topicLink],
    ["Messages", "number", (row) => row.messages === null ? unknown() : exact(row.messages)],
    ["Size", "number", (row) => row.bytes === null ? unknown() : bytes(row.bytes)],
    ...listed[0]?.sends ? rateColumns : [],
  ]));
  const omitted = topics?.streamsOmitted ? `, without ${topics.streamsOmitted} streams` : "";
  show(byId("sizes"), topics === undefined ? "Asking\u2026"
    : topics === null ? el("span", "warn", "No node tells its topics.")
    : shownOf(listed.length, topics.matched, "topic") + omitted);
  byId("more-topics").hidden = !(listed.length < Math.min(topics?.matched, ROWS_MAX));
  // The right to poll alone lists nothing.
  byId("open").hidden = cluster.mayInspect !== false;
}

function drawConsumers() {
  const lags = listedLags ?? worstLags;
  const listed = lags.page?.rows.slice(0, wanted.consumers) ?? [];
  const trend = (row) =>
    spark({ tone: toneOf(row) || "dim", samples: historyOf(row) }, "lag", GROWTH_MIN);
  show(byId("consumers"), rows(listed, [
    ["Topic", "", topicLink],
    ["Consumer", "", (row) => [el("span", "dim", `${row.kind} `), name(row.consumer)]],
    ["Members", "number wide", (row) => row.members],
    ["Lag", "number", lagFigure],
    ...stallColumns(listed),
    ["Trend", "wide", trend],
  ]));
  show(byId("readers"), lagCaveat(lags) ?? shownOf(listed.length, lags.page.matched, "consumer"));
  byId("more-consumers").hidden = !(listed.length < Math.min(lags.page?.matched, ROWS_MAX));
}

export function drawOverview() {
  drawTopics();
  drawConsumers();
}

export function setUpOverview() {
  const askAgain = () => refreshOverview().then(announce);
  byId("seek").addEventListener("input", askAgain);
  for (const list of Object.keys(wanted)) {
    byId(`more-${list}`).addEventListener("click", () => {
      wanted[list] = Math.min(wanted[list] * ROWS_FACTOR, ROWS_MAX);
      askAgain();
    });
  }
  byId("open").addEventListener("submit", (event) => {
    event.preventDefault();
    location.hash = topicAddress(byId("open-stream").value, byId("open-topic").value);
  });
}
