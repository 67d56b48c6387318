// What the page knows of the nodes. Each is asked at its own pace, so a slow one delays no other.

import { parseSize } from "./format.js";
import { HOME, Refusal, ask, relayTo, request } from "./session.js";

/** Time between two questions of one kind, in milliseconds like all times here. */
export const PERIOD = 2_000;
/** How far the charts look back. */
export const HISTORY = 300_000;
const DISK_PERIOD = 10_000;
/** An answer that takes this long is slow. */
const SLOW = 1_500;
/** A healthy node is unready for a moment when a topic is created. This long, it is news. */
const UNREADY_GRACE = 3_500;
const EVENTS_MAX = 8;
const CATCH_UP_CODES = ["refilling", "transferring", "lagging", "diverged", "damaged"];

export const cluster = {
  name: null,
  /** By replica id. */
  nodes: [],
  /** `{ at, node, text, tone }`, the latest first. */
  events: [],
  /** The user may read servers; null until a node has said. */
  mayInspect: null,
  /** Why the roster is not known yet. */
  rosterRefusal: null,
  answeredAt: null,
};

/** Fires `change` when there is something new to draw. */
export const news = new EventTarget();

export function announce() {
  news.dispatchEvent(new Event("change"));
}

export function sleep(millis) {
  return new Promise((resolve) => setTimeout(resolve, millis));
}

/** Does `work` once a period, and never twice at a time. */
export async function repeat(work, period = PERIOD) {
  for (;;) {
    const pause = sleep(period);
    await work().catch(reportError);
    announce();
    await pause;
  }
}

/** The name of the node at HOME; null if that is a balancer, or not known. */
let homeName = null;
/** Of the cluster at HOME. */
let identity = null;

class Member {
  /** `unknown`, `answers`, `silent`, or `refuses` this login. */
  presence = "unknown";
  /** Its last answer to `/status`; null if it gave none. */
  report = null;
  /** Why it is not ready. */
  reasons = [];
  /** `none`, `unready` or `catching up`, without what passes in a moment. */
  ailment = "none";
  /** `{ free, total }` in bytes. */
  disk = null;
  /** `{ at, lag, commit, received, rate, traffic }`, with only `at` while there is no report. */
  samples = [];
  #ailingSince = null;
  #askedAt = null;
  /** It answers only through HOME, as behind one forwarded port. */
  isRelayed = false;
  /** Its address has shown the cluster's identity, and has answered ever since. */
  #isRecognized = false;
  /** How long its last two answers took. */
  #delays = [0, 0];

  constructor(entry, id) {
    const host = entry.ip.includes(":") ? `[${entry.ip}]` : entry.ip;
    this.id = id;
    this.name = entry.name;
    this.origin = `${location.protocol}//${host}:${entry.endpoints.http}`;
  }

  get base() {
    if (this.isRelayed) return relayTo(this.id);
    return this.name === homeName || cluster.nodes.length === 1 ? HOME : this.origin;
  }

  /** How long its answers take, if that is too long; one slow answer says nothing. */
  get slowness() {
    const waiting = this.#askedAt === null ? 0 : Date.now() - this.#askedAt;
    const usual = Math.min(...this.#delays);
    if (this.presence === "silent") return null;
    return waiting > usual + 2 * SLOW ? waiting : usual > SLOW ? usual : null;
  }

  /** Its figures of topics and consumers are the cluster's: it is not cut off, nor behind. */
  get isCurrent() {
    if (!this.report) return cluster.mayInspect === false && this.reasons.length === 0;
    return this.report.serving && (this.report.ready || this.report.metadata.leads);
  }

  async look() {
    const before = { presence: this.presence, report: this.report, ailment: this.ailment };
    this.#askedAt = Date.now();
    Object.assign(this, await this.#findState());
    const isSilent = this.presence === "silent";
    const delay = isSilent ? 0 : Date.now() - this.#askedAt;
    this.#delays = [before.presence === "unknown" ? delay : this.#delays[1], delay];
    this.#askedAt = null;
    if (!isSilent) cluster.answeredAt = Date.now();
    this.#diagnose(before);
    this.#noteEvents(before);
    this.#sample();
  }

  async lookAtDisk() {
    const stats = cluster.mayInspect && await ask(this.base, "/stats").catch(() => null);
    this.disk = stats
      ? { free: parseSize(stats.free_disk_space), total: parseSize(stats.total_disk_space) }
      : null;
  }

  /** Tries the way that worked last, and then the other one. */
  async #findState() {
    const wasRelayed = this.isRelayed;
    const relayed = wasRelayed && await this.#fetchRelayed();
    if (relayed) return relayed;
    const state = await this.#fetchState();
    if (state.presence !== "answers") this.#isRecognized = false;
    if (state.presence !== "silent" || wasRelayed || this.base === HOME) return state;
    // A node that has fallen silent is shown so without a second long wait.
    const found = await Promise.race([this.#fetchRelayed(), sleep(SLOW)]);
    // The wait at its own address does not make it slow.
    if (found) this.#askedAt = Date.now();
    return found ?? state;
  }

  async #fetchRelayed() {
    const get = (path) => ask(relayTo(this.id), path);
    const report = await get("/status").catch(() => null);
    const reasons = cluster.mayInspect === false
      ? await get("/health/ready").then(() => [], (unready) => unready.body?.reasons)
      : report?.reasons;
    this.isRelayed = Boolean(reasons) && (!report || report.name === this.name);
    return this.isRelayed ? { presence: "answers", report, reasons } : null;
  }

  /** Behind a forwarded port, the node's address may be that of a local cluster. */
  async #isStranger() {
    if (this.base === HOME || !identity || this.#isRecognized) return false;
    const told = await request(`${this.base}/health/node`);
    this.#isRecognized = told.identity === identity;
    // A node that has yet to join knows none.
    return !this.#isRecognized && told.identity !== null;
  }

  async #fetchState() {
    const silent = { presence: "silent", report: null, reasons: [] };
    let refusal;
    try {
      if (await this.#isStranger()) return silent;
      const report = await ask(this.base, "/status", { priority: "high" });
      if (report.name !== this.name && this.base === HOME && homeName !== null) {
        homeName = null;
        return await this.#fetchState();
      }
      cluster.mayInspect = true;
      return { presence: "answers", report, reasons: report.reasons };
    } catch (caught) {
      refusal = caught;
    }
    if (!refusal.status) return silent;
    if (refusal.status === 403) cluster.mayInspect = false;
    // This needs neither a login nor a right. What has no reasons is some proxy's answer.
    const reasons = await request(`${this.base}/health/ready`)
      .then(() => [], (unready) => unready.body?.reasons);
    const presence = refusal.status === 401 ? "refuses" : "answers";
    return reasons ? { presence, report: null, reasons } : silent;
  }

  #diagnose(before) {
    const report = this.report;
    const isRepairing = report && [report.metadata, ...report.groups].some((group) => group.work);
    const lacksData = this.reasons.some((reason) => CATCH_UP_CODES.includes(reason.code))
      || report?.partitions.transferring > 0
      || (isRepairing && (before.ailment === "catching up" || before.presence === "silent"));
    const found = lacksData ? "catching up" : this.reasons.length ? "unready" : "none";
    this.#ailingSince = found === "none" ? null : this.#ailingSince ?? Date.now();
    const isCertain = before.presence === "silent" || before.ailment !== "none"
      || report?.serving === false || this.reasons.some((reason) => reason.needs_operator)
      || Date.now() - this.#ailingSince >= UNREADY_GRACE;
    this.ailment = isCertain || before.presence === "unknown" ? found : "none";
  }

  #noteEvents(before) {
    const say = (text, tone) => {
      cluster.events.unshift({ at: Date.now(), node: this.name, text, tone });
      cluster.events.length = Math.min(cluster.events.length, EVENTS_MAX);
    };
    if (before.presence === "unknown") return;
    if (this.presence === "silent") {
      if (before.presence !== "silent") say("does not answer", "bad");
      return;
    }
    if (before.presence === "silent") say("answers again", "good");
    const metadata = this.report?.metadata;
    if (metadata?.leads && before.report && !before.report.metadata.leads) {
      say(`leads the metadata group in view ${metadata.view}`, "warn");
    }
    if (this.ailment === before.ailment) return;
    if (this.ailment === "catching up") say("is catching up", "warn");
    else if (this.ailment === "unready") say("is not ready", "warn");
    else say(before.ailment === "unready" ? "is ready" : "has what the others have", "good");
  }

  #sample() {
    const last = this.samples.at(-1);
    const sample = { at: Date.now() };
    if (this.report) {
      const { metadata, partitions, links } = this.report;
      const perSecond = (key) => last?.[key] === undefined ? undefined
        : Math.max(0, (sample[key] - last[key]) * 1000 / (sample.at - last.at));
      sample.lag = partitions.lag + metadata.lag;
      sample.commit = partitions.commit + metadata.commit;
      sample.received = links.flatMap((link) => link.received)
        .reduce((sum, flow) => sum + flow.bytes, 0);
      sample.rate = perSecond("commit");
      sample.traffic = perSecond("received");
    }
    this.samples = [...this.samples.filter((old) => sample.at - old.at < HISTORY), sample];
  }
}

/** The nodes that answer, first those that know most: in the latest view, and leading it. */
export function bestNodes() {
  const merits = (node) => [
    node.slowness === null,
    node.isCurrent,
    node.reasons.length === 0,
    node.report?.metadata.view ?? 0,
    node.report?.metadata.leads ?? false,
    node.base === HOME,
  ];
  const compare = (one, other) =>
    merits(other).map((merit, index) => merit - merits(one)[index]).find(Boolean) ?? 0;
  return cluster.nodes.filter((node) => node.presence === "answers").sort(compare);
}

/** GETs a path from the best node that serves it. What is wrong with the request ends it. */
export async function askAny(path) {
  const bases = bestNodes().map((node) => node.base);
  let refusal = new Refusal(0, null);
  for (const base of bases.length ? bases : [HOME]) {
    try {
      return await ask(base, path);
    } catch (caught) {
      if ([400, 403, 404].includes(caught.status)) throw caught;
      refusal = caught;
    }
  }
  throw refusal;
}

async function learnRoster() {
  const ownName = (report) => report.name;
  const [roster, name] = await Promise.all([
    ask(HOME, "/cluster/metadata"),
    ask(HOME, "/status").then(ownName, (refusal) => {
      if (refusal.status !== 403) throw refusal;
      return null;
    }),
  ]);
  homeName = name;
  identity = (await request(`${HOME}/health/node`).catch(() => null))?.identity;
  cluster.mayInspect = name !== null;
  cluster.name = roster.name;
  cluster.nodes = roster.nodes.map((entry, id) => new Member(entry, id));
}

/** Starts to watch the nodes, and returns once one of them has been looked at. */
export async function watchNodes() {
  while (!cluster.nodes.length) {
    try {
      await learnRoster();
    } catch (refusal) {
      const health = await request("/health/ready").catch((unready) => unready.body);
      cluster.rosterRefusal = { status: refusal.status, reasons: health?.reasons ?? [] };
      await sleep(PERIOD);
    }
  }
  const firstLooks = cluster.nodes.map((node) => new Promise((looked) => {
    repeat(() => node.look().finally(looked));
    repeat(() => node.lookAtDisk(), DISK_PERIOD);
  }));
  await Promise.race([Promise.all(firstLooks), Promise.race(firstLooks).then(() => sleep(SLOW))]);
}
