// What the page knows of topics and consumers: sizes, rates, and each lag with its history.
// Counts and lags are the server's. Offsets may have gaps, so none is ever subtracted here.

import { HISTORY, askAny, bestNodes, cluster } from "./cluster.js";
import { parseSize } from "./format.js";
import { PATIENCE, ask } from "./session.js";

/** Messages from which a lag is large, as for the alert BiplaneConsumerLags. */
const LAG_LARGE = 10_000;
/** Seconds from which a group has stalled, as for the alert BiplaneGroupStalled. */
const STALL_LONG = 300;
/** A lag grows if its low point has risen through this many milliseconds, by so many messages. */
const GROWTH_WINDOW = 24_000;
export const GROWTH_MIN = 100;
/** Consumers whose lag is watched, the worst first. */
const WATCHED_MAX = 200;
/** The most rows that a node gives at once. */
export const ROWS_MAX = 2_000;
/** For a user who may not read servers, each stream that is listed and each lag is a request. */
const STREAMS_MAX = 50;
const OWN_TOPICS_WATCHED_MAX = 10;
const OWN_TOPICS_PERIOD = 5_000;
const DENIED = Symbol("denied");

/** By consumer: `{ at, lag }`. */
const histories = new Map();
/** By base: its last answer on topics, from which the next one gives rates. */
const lastCounts = new Map();
/** `{ askedAt, listed }`: the last listing of the topics that the user has rights to. */
let ownTopics = null;

function keyOf(row) {
  return [row.stream_id, row.topic_id, row.kind, row.id, row.consumer].join("/");
}

export function historyOf(row) {
  return histories.get(keyOf(row)) ?? [];
}

function record(rows) {
  const at = Date.now();
  for (const row of rows) {
    const recent = historyOf(row).filter((sample) => at - sample.at < HISTORY);
    histories.set(keyOf(row), [...recent, { at, lag: Number(row.lag) }]);
  }
  for (const [key, samples] of histories) {
    if (at - samples.at(-1).at > HISTORY) histories.delete(key);
  }
}

/** Low points ignore the teeth that batched commits give a lag. */
export function isGrowing(row) {
  const samples = historyOf(row);
  const last = samples.at(-1);
  const third = GROWTH_WINDOW / 3;
  const [late, middle, early] = [0, 1, 2].map((age) => {
    const part = samples.filter((sample) => Math.floor((last.at - sample.at) / third) === age);
    return Math.min(...part.map((sample) => sample.lag));
  });
  return early < middle && middle < late && late - early >= GROWTH_MIN;
}

export function isStalled(row) {
  return Number(row.stalled_seconds ?? 0) >= STALL_LONG;
}

/** `bad` for a large lag, `warn` for one that grows or stands still, else nothing. */
export function toneOf(row) {
  return Number(row.lag) >= LAG_LARGE ? "bad" : isGrowing(row) || isStalled(row) ? "warn" : "";
}

/** A page of consumers from a node whose figures are current; else DENIED, or null. */
async function fetchLags(query) {
  const path = `/status/consumers?${new URLSearchParams({ top: true, ...query })}`;
  const absence = (refusal) => refusal.status === 403 ? DENIED : null;
  let best = null;
  for (const node of bestNodes().filter((node) => node.isCurrent)) {
    const page = await ask(node.base, path).catch(absence);
    if (page === DENIED) return DENIED;
    if (!page || page.stale || page.rows.some((row) => (row.lag ?? null) === null)) continue;
    if (!best || page.partitions_unknown < best.partitions_unknown) best = page;
    if (!best.partitions_unknown) break;
  }
  if (best && !best.partitions_unknown) record(best.rows);
  return best;
}

function joined(pages) {
  const sum = (key) => pages.reduce((total, page) => total + page[key], 0);
  return {
    rows: pages.flatMap((page) => page.rows).sort((one, other) => other.lag - one.lag),
    matched: sum("matched"),
    partitions_unknown: sum("partitions_unknown"),
  };
}

/** The consumers that some queries select. */
export class Lags {
  /** The user lacks the right to them. */
  isDenied = false;
  #page = null;
  #answeredAt = Date.now();
  #isAsked = false;

  /** `{ rows, matched, partitions_unknown }`; null unless a current node has just told it. */
  get page() {
    return this.#isOverdue ? null : this.#page;
  }

  /** The first answer is still to come. */
  get isPending() {
    return !this.#isAsked && !this.#isOverdue;
  }

  /** Browsers run a hidden page's timers once a minute, and nobody reads its figures then. */
  get #isOverdue() {
    return !document.hidden && Date.now() - this.#answeredAt > PATIENCE;
  }

  /** Queries that the user has no right to are left out. */
  async refresh(...queries) {
    const answers = [];
    for (const query of queries) answers.push(await fetchLags(query));
    const pages = answers.filter((answer) => answer !== DENIED);
    this.isDenied = pages.length === 0;
    this.#page = this.isDenied || pages.includes(null) ? null : joined(pages);
    this.#answeredAt = Date.now();
    this.#isAsked = true;
  }
}

/** The greatest lags of the cluster, whatever is searched for. */
export const worstLags = new Lags();

export async function watchWorstLags() {
  if (cluster.mayInspect) return worstLags.refresh({ count: WATCHED_MAX });
  // Such a user is told the lags of one topic at a time.
  const own = await permittedTopics("", OWN_TOPICS_WATCHED_MAX).catch(() => null);
  const queries = own?.rows.map((row) => ({ stream: row.stream_id, topic: row.topic_id }));
  return queries && worstLags.refresh(...queries);
}

/** Each node counts the requests that it serves, so a rate is the sum of what each has added. */
function ratesOf(row, pages, kind) {
  const isSame = (other) => other.stream_id === row.stream_id && other.topic_id === row.topic_id;
  const rates = { messages: 0, requests: 0, micros: 0 };
  for (const page of pages.filter((page) => page.before)) {
    const now = page.rows.find(isSame)?.[kind];
    const before = page.before.rows.find(isSame)?.[kind];
    for (const key of now && before ? Object.keys(rates) : []) {
      rates[key] += Math.max(0, now[key] - before[key]) * 1000 / (page.at - page.before.at);
    }
  }
  return rates;
}

/** The largest topics with their rates, as `{ rows, matched }`; null if no node tells them. */
export async function largestTopics(name, count) {
  const path = `/status/topics?${new URLSearchParams({ top: true, count, name })}`;
  const fetchPage = async (node) => {
    const page = { ...await ask(node.base, path), at: Date.now() };
    const before = lastCounts.get(node.base);
    lastCounts.set(node.base, page);
    return { ...page, before, isKnown: node.isCurrent && !page.stale && !page.partitions_unknown };
  };
  // A node that hangs would hold up the figures of the others.
  const nodes = bestNodes();
  const prompt = nodes.filter((node) => node.slowness === null);
  const asked = (prompt.length ? prompt : nodes).map((node) => fetchPage(node).catch(() => null));
  const pages = (await Promise.all(asked)).filter(Boolean);
  const best = pages.find((page) => page.isKnown) ?? pages[0];
  if (!best) return null;
  const rows = best.rows.map((row) => ({
    ...row,
    messages: best.isKnown ? row.messages : null,
    bytes: best.isKnown ? row.bytes : null,
    sends: ratesOf(row, pages, "send"),
    polls: ratesOf(row, pages, "poll"),
  }));
  return { rows, matched: best.matched };
}

/** GETs what the user may lack the right to, or what may be gone: that is null. */
function askIfAllowed(path) {
  return askAny(path).catch((refusal) => {
    if (refusal.status !== 403 && refusal.status !== 404) throw refusal;
    return null;
  });
}

async function topicsOfStream(streamId, rights) {
  const path = `/streams/${streamId}`;
  const stream = await askIfAllowed(path);
  const topics = stream?.topics ?? await askIfAllowed(`${path}/topics`) ?? [];
  for (const id of topics.length ? [] : Object.keys(rights?.topics ?? {})) {
    topics.push(await askIfAllowed(`${path}/topics/${id}`) ?? { id, name: `topic ${id}` });
  }
  return topics.map((topic) => ({
    stream: stream?.name ?? `stream ${streamId}`,
    stream_id: streamId,
    topic: topic.name,
    topic_id: topic.id,
    partitions: topic.partitions_count,
    messages: topic.messages_count ?? null,
    bytes: topic.size ? parseSize(topic.size) : null,
  }));
}

async function listOwnTopics() {
  const rights = (await askAny("/users/me")).permissions?.streams ?? {};
  const streams = await askIfAllowed("/streams");
  const ids = streams?.map((stream) => stream.id) ?? Object.keys(rights);
  const all = [];
  for (const id of ids.slice(0, STREAMS_MAX)) all.push(...await topicsOfStream(id, rights[id]));
  return { all, streamsOmitted: Math.max(0, ids.length - STREAMS_MAX) };
}

/** The same without rates, for a user who may not read servers: that user's own topics. */
export async function permittedTopics(name, count) {
  if (!ownTopics || Date.now() - ownTopics.askedAt > OWN_TOPICS_PERIOD) {
    ownTopics = { askedAt: Date.now(), listed: listOwnTopics() };
  }
  const { all, streamsOmitted } = await ownTopics.listed;
  const isMeant = (row) => `${row.stream}/${row.topic}`.toLowerCase().includes(name.toLowerCase());
  const matching = all.filter(isMeant);
  return { rows: matching.slice(0, count), matched: matching.length, streamsOmitted };
}
