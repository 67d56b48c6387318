// The nodes, their links, repairs and events, and the list of partition groups.

import { chart, seriesTone } from "./chart.js";
import { announce, askAny, cluster } from "./cluster.js";
import { byId, el, name, rows, show } from "./dom.js";
import { bytes, clip, clock, exact, short, span } from "./format.js";
import { isFrozen, isShortOfSpace } from "./trouble.js";

const GROUPS_ON_PAGE = 25;
const JOBS_SHOWN_MAX = 12;

/** The page of groups that is shown, and the first row of the one that is wanted. */
let groups = null;
let firstGroup = 0;
/** An answer that a later question has overtaken is not shown. */
let latestQuestion = 0;

const words = (code) => code.replaceAll("_", " ");
const reporting = () => cluster.nodes.filter((node) => node.report);

/** Its tone, and a word or two. */
function stateOf(node) {
  if (node.presence === "unknown") return ["dim", "asking"];
  if (node.presence === "silent") return ["bad", "no answer"];
  if (node.presence === "refuses") return ["warn", "other keys"];
  if (node.ailment === "unready") return ["warn", "not ready"];
  if (node.ailment === "catching up") return ["warn", "catching up"];
  if (isFrozen(node)) return ["warn", "frozen"];
  return ["good", node.report?.drained ? "drained" : "serves"];
}

function roleOf(group) {
  return group.leads ? "primary" : group.status === "normal" ? "backup" : words(group.status);
}

function drawMap() {
  const nodes = cluster.nodes;
  const placeOf = (node) => {
    const angle = 2 * Math.PI * node.id / nodes.length;
    const lowest = Math.cos(2 * Math.PI * Math.floor(nodes.length / 2) / nodes.length);
    const y = nodes.length === 1 ? 105 : 38 + 134 * (1 - Math.cos(angle)) / (1 - lowest);
    return [170 + 118 * Math.sin(angle), y];
  };
  const sees = (one, other) => one.report?.links.some((link) => link.node === other.id && link.up);
  const lines = nodes.flatMap((one) => nodes.slice(one.id + 1).map((other) => {
    const [x1, y1] = placeOf(one);
    const [x2, y2] = placeOf(other);
    const [tone, state] = sees(one, other) || sees(other, one) ? ["good", "up"]
      : one.report || other.report ? ["bad", "down"] : ["dim", "unknown"];
    return el("line", { class: tone, x1, y1, x2, y2 },
      el("title", {}, `${one.name} to ${other.name}: ${state}`));
  }));
  const circles = nodes.map((node) => {
    const [x, y] = placeOf(node);
    const [tone, state] = stateOf(node);
    const metadata = node.report?.metadata;
    return el("g", metadata?.leads ? `${tone} primary` : tone,
      el("circle", { cx: x, cy: y, r: 34 }),
      el("text", { x, y: y - 1 }, clip(node.name, 9)),
      el("text", { x, y: y + 13, class: "small" }, metadata ? roleOf(metadata) : state),
      el("title", {}, `${node.name}: ${state}`));
  });
  show(byId("map"), lines, circles);
}

function linkFacts(link) {
  const lost = link.dropped.filter(([, count]) => count)
    .map(([reason, count]) => `${short(count)} ${words(reason)}`);
  const isMeasured = link.up && link.round_trip_micros !== null;
  return [
    link.up ? "up" : "down",
    isMeasured && `${short(link.round_trip_micros / 1000)} ms, ${bytes(link.sent_per_second)}/s`,
    link.up && link.queued_bytes && `${bytes(link.queued_bytes)} queued`,
    lost.length && `frames dropped: ${lost.join(", ")}`,
  ].filter(Boolean).join("; ");
}

function drawLinks() {
  const links = reporting().flatMap((node) => node.report.links.map((link) =>
    el("li", link.up ? "dim" : "bad", name(node.name), " to ", name(link.name), ": ",
      linkFacts(link))));
  show(byId("links"), links);
  byId("links").parentElement.hidden = cluster.nodes.length === 1;
}

function freeSpace(node) {
  if (!node.disk || node.presence === "silent") return null;
  return [el("span", isShortOfSpace(node) ? "warn" : "", bytes(node.disk.free)),
    el("span", "dim wide", ` of ${bytes(node.disk.total)}`)];
}

function storedBytes({ compression }) {
  const { plain_bytes: plain, stored_bytes: stored, waiting_bytes: waiting } = compression;
  const rest = ` of ${bytes(plain)} plain${waiting ? `, ${bytes(waiting)} waiting` : ""}`;
  return [el("span", "", bytes(stored)), el("span", "dim wide", rest)];
}

function usesCompression({ report: { compression } }) {
  return compression.enabled || compression.stored_bytes !== compression.plain_bytes;
}

function drawNodes() {
  const reported = (cell) => (node) => node.report && cell(node.report);
  const ofPartitions = (key) => (node) => exact(node.report.partitions[key]);
  const dropped = (node) => node.report.counters.filter(([key]) => key.startsWith("dropped_"))
    .reduce((sum, [, count]) => sum + count, 0);
  show(byId("metadata"), rows(cluster.nodes, [
    ["Node", "word", (node) => name(node.name)],
    ["State", "word", (node) => el("span", ...stateOf(node))],
    ["Metadata", "word wide", reported(({ metadata }) =>
      `${roleOf(metadata)}, view ${metadata.view}`)],
    ["Applied", "number wide", reported(({ metadata }) =>
      exact(metadata.commit) + (metadata.lag ? `, ${exact(metadata.lag)} behind` : ""))],
    ...reporting().some(usesCompression) ? [["Stored", "number", reported(storedBytes)]] : [],
    ["Free disk", "number", freeSpace],
    ["Up for", "number", reported((report) => span(report.run_time / 1e6))],
    ["Version", "word wide", reported((report) => report.version)],
  ]));
  show(byId("partitions"), rows(reporting(), [
    ["Node", "word", (node) => name(node.name)],
    ["Groups", "number", ofPartitions("groups")],
    ["Led here", "number", ofPartitions("led")],
    ["View change", "number wide", ofPartitions("view_change")],
    ["Recovering", "number wide", ofPartitions("recovering")],
    ["Behind", "number", ofPartitions("lagging")],
    ["Messages", "number wide", (node) => exact(node.report.totals.messages)],
    ["Dropped", "number wide", (node) => exact(dropped(node))],
  ]));
}

function job(node, group) {
  const work = group.work;
  const source = cluster.nodes[work ? work.peer : group.primary]?.name ?? "?";
  const percent = work?.total ? Math.min(100, Math.round(100 * work.done / work.total)) : 0;
  const failure = group.trouble ? `; the last attempt: ${group.trouble}` : "";
  const progress = work
    ? `${work.kind}: ${work.phase.toLowerCase()}, ${short(work.done)} of ${short(work.total)} `
      + `${work.unit}, ${short(work.per_second)} a second`
    : `waiting, ${short(group.lag)} operations behind${failure}`;
  const left = work?.seconds_left ? `, about ${span(work.seconds_left)} left` : "";
  const label = `${node.name} \u2190 ${source} ${group.name}`;
  return el("div", "job",
    el("span", {}, name(node.name), " \u2190 ", name(source), "\u2003", name(group.name)),
    el("span", {}, work && `${percent} %${left}`),
    el("span", "dim", progress),
    el("progress", {
      class: "bar", max: 100, value: percent, "aria-valuenow": percent, "aria-label": label,
    }));
}

/** A ready node is always a few operations behind under load, which is not worth a line. */
function drawWork() {
  const ailing = reporting().filter((node) => node.ailment !== "none");
  const estimates = ailing.filter((node) => node.report.catch_up_seconds_left).map((node) =>
    el("p", {}, name(node.name), ` needs about ${span(node.report.catch_up_seconds_left)} more`));
  const jobs = ailing.flatMap((node) => [node.report.metadata, ...node.report.groups]
    .filter((group) => group.work || group.lag).map((group) => job(node, group)));
  const unshown = jobs.splice(JOBS_SHOWN_MAX).length;
  const idle = ailing.length || !reporting().length ? "None at this moment"
    : "None: every node that answers has what the others have";
  show(byId("work"), estimates, jobs, !jobs.length && el("p", "dim", idle),
    unshown > 0 && el("p", "dim", `and ${unshown} more`));
}

function drawEvents() {
  const events = cluster.events.map((event) => el("li", {},
    el("span", "dim", `${clock(event.at)} `),
    el("span", event.tone, name(event.node), ` ${event.text}`)));
  show(byId("events"), events.length ? events : el("li", "dim", "Nothing"));
}

function drawCharts() {
  const series = cluster.nodes.map((node) =>
    ({ tone: seriesTone(node.id), samples: node.samples }));
  for (const key of ["rate", "lag", "traffic"]) show(byId(key), chart(series, key));
  show(byId("legend"), cluster.nodes.map((node) =>
    el("span", {}, el("span", seriesTone(node.id), "\u25cf "), name(node.name))));
}

export async function refreshGroups() {
  if (!cluster.mayInspect) return;
  const question = ++latestQuestion;
  const query = new URLSearchParams({
    from: firstGroup,
    count: GROUPS_ON_PAGE,
    name: byId("find").value.trim(),
    troubled: byId("troubled").checked,
  });
  if (byId("led").value) query.set("primary", byId("led").value);
  const page = await askAny(`/status/groups?${query}`).catch(() => null);
  if (question !== latestQuestion) return;
  groups = page;
  if (page && firstGroup > 0 && firstGroup >= page.matched) await turnTo(0);
}

function groupState(group) {
  if (!group.status) return el("span", "warn", "not open");
  const state = group.transfer === "idle" ? group.status : group.transfer;
  return el("span", state === "normal" ? "good" : "warn", words(state));
}

function drawGroups() {
  const listed = groups?.groups ?? [];
  const figure = (key) => (group) => group.status && exact(group[key]);
  const primary = (group) =>
    group.status === "normal" && name(cluster.nodes[group.primary]?.name ?? "?");
  show(byId("led"), el("option", { value: "" }, "any primary"),
    cluster.nodes.map((node) => el("option", { value: node.id }, `led by ${node.name}`)));
  show(byId("groups"), rows(listed, [
    ["Group", "", (group) => [name(group.stream), "/", name(group.topic), `/${group.partition}`]],
    ["Primary", "word", primary],
    ["State", "word", groupState],
    ["View", "number wide", figure("view")],
    ["Applied", "number wide", figure("commit")],
    ["Behind", "number wide", figure("lag")],
  ]));
  const { from = 0, matched = 0, total = 0 } = groups ?? {};
  const last = from + listed.length;
  show(byId("shown"), !groups ? "No node tells its groups."
    : !total ? "There are no partitions."
    : !matched ? `none of ${total}`
    : `${from + 1} to ${last} of ${matched}` + (matched === total ? "" : ` (${total} in all)`));
  byId("back").disabled = from === 0;
  byId("on").disabled = last >= matched;
}

function turnTo(row) {
  firstGroup = Math.max(0, row);
  return refreshGroups().then(announce);
}

export function drawReplication() {
  byId("replication").hidden = !cluster.mayInspect;
  drawMap();
  drawLinks();
  drawNodes();
  drawWork();
  drawEvents();
  drawCharts();
  drawGroups();
}

export function setUpReplication() {
  byId("back").addEventListener("click", () => turnTo(firstGroup - GROUPS_ON_PAGE));
  byId("on").addEventListener("click", () => turnTo(firstGroup + GROUPS_ON_PAGE));
  for (const id of ["find", "led", "troubled"]) byId(id).addEventListener("input", () => turnTo(0));
}
