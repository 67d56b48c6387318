// The list of a topic's messages, and the form that chooses them.

import { sleep } from "./cluster.js";
import { byId, el, show } from "./dom.js";
import { counted, moment } from "./format.js";
import { digest, messageElement } from "./payload.js";
import { Reader, Replaced } from "./reader.js";
import { Refusal } from "./session.js";

/** Partitions that can be read as one list; each costs its own polls. */
const MERGED_MAX = 16;
/** Messages in the list; beyond that, those at its other end are dropped. */
const LISTED_MAX = 200;
const LIVE_PERIOD = 1_000;
const OFFSET_MAX = 2n ** 64n - 1n;
const PARTITION_MAX = 2n ** 32n - 1n;

let topicPath = null;
/** The ids of the topic's partitions; null for a user who may not read the topic. */
let partitionIds = null;
/** What the form has asked for last. An earlier listing finds itself replaced, and ends. */
let listing = null;

class BadInput extends Error {}

function say(tone, text) {
  show(byId("reading"), text && el("span", tone, text));
}

function sayProblem(problem) {
  if (problem instanceof BadInput) return say("bad", problem.message);
  if (!(problem instanceof Refusal)) throw problem;
  if (problem.status === 403) return say("warn", "Looking needs the right poll_messages.");
  if (problem.status === 404) return say("warn", "There is no such topic or partition.");
  return say("bad", `The messages cannot be read now. ${problem.message}`);
}

function wholeNumber(id, noun, max) {
  const digits = byId(id).value.trim().replaceAll(",", "");
  if (/^\d+$/.test(digits) && BigInt(digits) <= max) return BigInt(digits);
  throw new BadInput(`The ${noun} must be a whole number from 0 to ${max}.`);
}

function chosenPartitions() {
  if (!partitionIds) return [Number(wholeNumber("partition-number", "partition", PARTITION_MAX))];
  const chosen = byId("partition").value;
  return chosen === "all" ? partitionIds : [Number(chosen)];
}

/** The arguments of `Reader.seek`. */
function chosenStart() {
  const from = byId("from").value;
  if (from === "offset") return ["offset", wholeNumber("offset", "offset", OFFSET_MAX)];
  if (from !== "time") return [from === "oldest" ? "first" : "end"];
  const millis = new Date(byId("time").value).getTime();
  if (Number.isNaN(millis)) throw new BadInput("The time needs a date and a time of day.");
  return ["timestamp", BigInt(Math.max(0, millis)) * 1000n];
}

class Listing {
  /** `{ message, element }`, as they stand on the page. */
  #entries = [];
  #reader = new Reader(topicPath, chosenPartitions());
  #start = chosenStart();
  #isNewestFirst = this.#start[0] === "end";
  #isLive = byId("live").checked;
  #isPlaced = false;
  #hasSkipped = false;

  async run() {
    say("dim", "Reading\u2026");
    await this.extend();
    while (this.#isLive && listing === this) {
      await sleep(LIVE_PERIOD);
      if (listing !== this || !byId("live").checked) break;
      if (document.hidden) continue;
      await (this.#isPlaced ? this.#follow() : this.extend());
    }
  }

  /** Adds a step at the bottom. */
  async extend() {
    byId("more-messages").disabled = true;
    const messages = await this.#attempt(async () => {
      if (!this.#isPlaced) await this.#reader.seek(...this.#start);
      const step = await (this.#isNewestFirst ? this.#reader.older() : this.#reader.newer());
      this.#isPlaced = true;
      return step;
    });
    if (listing === this) byId("more-messages").disabled = false;
    if (!messages) return;
    const added = messages.map((message) => this.#entryOf(message));
    this.#entries.push(...added);
    byId("messages").append(...added.map((entry) => entry.element));
    this.#drop(this.#entries.splice(0, this.#entries.length - LISTED_MAX));
    say("dim", this.#entries.length ? "" : "There are no messages here.");
    this.#drawFoot(added.length === 0 || (this.#isNewestFirst && this.#reader.isAtStart));
  }

  async #follow() {
    const arrived = await this.#attempt(() => this.#reader.arrivals());
    if (!arrived) return;
    const added = arrived.messages.slice(0, LISTED_MAX).map((message) => this.#entryOf(message));
    this.#entries.unshift(...added);
    byId("messages").prepend(...added.map((entry) => entry.element));
    this.#drop(this.#entries.splice(LISTED_MAX));
    this.#hasSkipped ||= arrived.hasSkipped;
    say("dim", this.#hasSkipped ? "Live. Messages came too fast, so this list leaves some out."
      : "Live. New messages appear at the top.");
    this.#drawFoot(false);
  }

  redraw() {
    this.#entries = this.#entries.map(({ message }) =>
      ({ message, element: messageElement(message, byId("form").value) }));
    byId("messages").replaceChildren(...this.#entries.map((entry) => entry.element));
  }

  /** The result of `work`; null if it has failed, or is no longer wanted. */
  async #attempt(work) {
    try {
      const result = await work();
      return listing === this ? result : null;
    } catch (problem) {
      if (listing !== this) return null;
      if (problem instanceof Replaced) list();
      else sayProblem(problem);
      return null;
    }
  }

  #entryOf(polled) {
    const message = digest(polled);
    return { message, element: messageElement(message, byId("form").value) };
  }

  #drop(entries) {
    for (const entry of entries) entry.element.remove();
  }

  #drawFoot(isAtEnd) {
    const count = this.#entries.length;
    const [order, further] = this.#isNewestFirst ? ["newest", "older"] : ["oldest", "newer"];
    const end = isAtEnd ? `; there are no ${further} ones` : "";
    show(byId("read"), count > 0 && `${counted(count, "message")}, the ${order} first${end}`);
    show(byId("more-messages"), `Show ${further}`);
    // A live list drops its oldest messages, so what is older would not join it.
    byId("more-messages").hidden = this.#isLive || (this.#isNewestFirst && isAtEnd);
  }
}

function clear() {
  listing = null;
  for (const id of ["messages", "reading", "read"]) show(byId(id));
  byId("more-messages").hidden = true;
}

function list() {
  clear();
  byId("offset").parentElement.hidden = byId("from").value !== "offset";
  byId("time").parentElement.hidden = byId("from").value !== "time";
  if (!topicPath) return;
  try {
    listing = new Listing();
    listing.run();
  } catch (problem) {
    sayProblem(problem);
  }
}

/** Without `ids`, what was offered stays; at first that is a field for a number. */
export function offerPartitions(ids) {
  if (!ids || String(ids) === String(partitionIds)) return;
  const select = byId("partition");
  const chosen = partitionIds && select.value;
  const choices = ids.length === 1 || ids.length > MERGED_MAX ? ids : ["all", ...ids];
  partitionIds = ids;
  select.replaceChildren(...choices.map((choice) => el("option", { value: choice }, choice)));
  if (choices.map(String).includes(chosen)) select.value = chosen;
  select.hidden = false;
  byId("partition-number").hidden = true;
  list();
}

export function openMessages(path) {
  topicPath = path;
  list();
}

export function closeMessages() {
  topicPath = null;
  partitionIds = null;
  byId("look").reset();
  byId("time").value = moment(Date.now() - 300_000).slice(0, 19).replace(" ", "T");
  byId("partition").hidden = true;
  byId("partition-number").hidden = false;
  list();
}

export function setUpMessages() {
  const on = (id, type, listener) => byId(id).addEventListener(type, listener);
  on("look", "submit", (event) => {
    event.preventDefault();
    list();
  });
  on("partition", "change", list);
  on("from", "change", () => {
    byId("live").checked &&= byId("from").value === "newest";
    list();
  });
  on("live", "change", () => {
    // When it is switched off, the list stays for reading.
    if (!byId("live").checked) return say("dim", "");
    byId("from").value = "newest";
    return list();
  });
  on("form", "change", () => listing?.redraw());
  on("more-messages", "click", () => listing?.extend());
}
