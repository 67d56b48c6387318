// Reads a topic's messages forwards, backwards and as they arrive, and stores no offset.
//
// Offsets are BigInts, and may have gaps of any size: a poll from an offset that does not exist
// gives the next that does, and there is no poll backwards.

import { askAny } from "./cluster.js";

/** Messages of one step. */
const STEP = 20;
/** Bytes after which a node ends its answer; one message may be larger. */
const ANSWER_BYTES = 512 * 1024;
/** Bytes of a partition after which a step backwards asks for no more. */
const STEP_BYTES = 2 * ANSWER_BYTES;
/** A browser has six connections to a node, and the status must not wait behind polls. */
const POLLS_AT_ONCE = 3;

/** The partition was purged or replaced, so its offsets mean other messages now. */
export class Replaced extends Error {}

class Partition {
  /** The offsets from `low` up to before `high` have been handed out. */
  low = 0n;
  high = 0n;
  #path;
  #incarnation = null;

  constructor(topicPath, id) {
    this.#path = `${topicPath}/messages`;
    this.id = id;
  }

  /** `{ messages, newest }`, where `newest` is the partition's last offset. */
  async poll(kind, value, count) {
    const query = new URLSearchParams({ partition_id: this.id, kind, value, count });
    // Only this route bounds its bytes; it is refused while a node lacks protocol 0.12.
    const bounded = `${this.#path}/deferred?${query}&wait_us=0&max_bytes=${ANSWER_BYTES}`;
    const polled = await askAny(bounded).catch((refusal) => {
      if (refusal.status !== 400) throw refusal;
      return askAny(`${this.#path}?${query}`);
    });
    this.#incarnation ??= polled.context.incarnation;
    if (polled.context.incarnation !== this.#incarnation) throw new Replaced();
    const messages = polled.messages.map((message) =>
      ({ ...message, partition: this.id, offset: BigInt(message.header.offset) }));
    return { messages, newest: BigInt(polled.current_offset) };
  }

  async #firstFrom(offset) {
    return (await this.poll("offset", offset, 1)).messages[0]?.offset ?? null;
  }

  /** The greatest offset below `limit` that has a message, or null. */
  async #lastBelow(limit) {
    const isBelow = (offset) => offset !== null && offset < limit;
    if (limit === 0n) return null;
    if (isBelow(await this.#firstFrom(limit - 1n))) return limit - 1n;
    let found = await this.#firstFrom(0n);
    if (!isBelow(found)) return null;
    let empty = limit - 1n;
    while (found + 1n < empty) {
      const middle = (found + empty) / 2n;
      const next = await this.#firstFrom(middle);
      if (isBelow(next)) found = next;
      else empty = middle;
    }
    return found;
  }

  /** Up to a step of messages that end at `last`; fewer if an answer cannot hold them. */
  async endingAt(last) {
    for (let count = STEP; count > 0; count >>= 1) {
      const start = last >= count ? last - BigInt(count - 1) : 0n;
      const { messages } = await this.poll("offset", start, count);
      const wanted = messages.filter((message) => message.offset <= last);
      if (wanted.at(-1)?.offset === last) return wanted;
    }
    return [];
  }

  /** A step or so of the messages before `low`, across gaps; fewer if they are large. */
  async older() {
    let found = [];
    const size = () => found.reduce((sum, message) => sum + message.header.payload_length, 0);
    while (found.length < STEP && size() < STEP_BYTES) {
      const last = await this.#lastBelow(found[0]?.offset ?? this.low);
      const more = last === null ? [] : await this.endingAt(last);
      if (!more.length) break;
      found = [...more, ...found];
    }
    return found;
  }

  /** Stands before the first message of a poll, or at the end if that finds none. */
  async seek(kind, value) {
    const first = kind === "end" ? null : (await this.poll(kind, value, 1)).messages[0];
    const last = first ? null : (await this.poll("last", 0, 1)).messages[0];
    this.low = first?.offset ?? (last ? last.offset + 1n : 0n);
    this.high = this.low;
  }
}

function byTime(one, other) {
  return Number(one.header.timestamp) - Number(other.header.timestamp)
    || one.partition - other.partition || Number(one.offset - other.offset);
}

/** One list of several, each of which keeps its order. `direction` is 1, or -1 for newest first. */
function merge(lists, direction, count) {
  const sooner = (one, other) => direction * byTime(one[0], other[0]) < 0 ? one : other;
  const merged = [];
  while (merged.length < count) {
    const open = lists.filter((list) => list.length);
    if (!open.length) break;
    merged.push(open.reduce(sooner).shift());
  }
  return merged;
}

/** A position in some partitions of a topic. A step that fails moves nothing. */
export class Reader {
  #partitions;

  constructor(topicPath, ids) {
    this.#partitions = new Map(ids.map((id) => [id, new Partition(topicPath, id)]));
  }

  async #each(work) {
    const waiting = [...this.#partitions.values()];
    const results = [];
    const worker = async () => {
      while (waiting.length) results.push(await work(waiting.shift()));
    };
    await Promise.all(Array.from({ length: POLLS_AT_ONCE }, worker));
    return results;
  }

  #handOut(messages) {
    for (const { partition: id, offset } of messages) {
      const partition = this.#partitions.get(id);
      if (offset < partition.low) partition.low = offset;
      if (offset >= partition.high) partition.high = offset + 1n;
    }
    return messages;
  }

  /** There can be nothing older than what was handed out. */
  get isAtStart() {
    return [...this.#partitions.values()].every((partition) => partition.low === 0n);
  }

  /** `kind` is `first`, `offset`, `timestamp` or `end`. */
  async seek(kind, value = 0) {
    await this.#each((partition) => partition.seek(kind, value));
  }

  /** The step before all that was handed out, the newest first. */
  async older() {
    const lists = await this.#each(async (partition) => (await partition.older()).reverse());
    return this.#handOut(merge(lists, -1, STEP));
  }

  /** The step after it, the oldest first. */
  async newer() {
    const lists = await this.#each(async (partition) =>
      (await partition.poll("offset", partition.high, STEP)).messages);
    return this.#handOut(merge(lists, 1, STEP));
  }

  /** What has arrived, the newest first. Of more than a step in a partition, only the last step. */
  async arrivals() {
    let hasSkipped = false;
    const lists = await this.#each(async (partition) => {
      const { messages, newest } = await partition.poll("offset", partition.high, STEP);
      const reached = messages.at(-1)?.offset;
      if (reached === undefined || reached >= newest) return messages.reverse();
      const latest = (await partition.endingAt(newest)).filter(({ offset }) => offset > reached);
      hasSkipped ||= latest[0]?.offset > reached + 1n;
      return [...messages, ...latest].reverse();
    });
    return { messages: this.#handOut(merge(lists, -1, Infinity)), hasSkipped };
  }
}
