// The headline, and what needs attention: first on every view of the page.

import { cluster } from "./cluster.js";
import { byId, el, name, show } from "./dom.js";
import { bytes, counted, exact, short, span, visible } from "./format.js";
import { topicLink } from "./overview.js";
import { isGrowing, isStalled, toneOf, worstLags } from "./usage.js";

/** The part of a disk below which its free space is a warning. */
const FREE_SHARE_MIN = 0.05;
/** Lines on lagging consumers, and on all else, before "and more". */
const LAGS_SHOWN_MAX = 3;
const LINES_SHOWN_MAX = 12;
const TONES = ["bad", "warn", "dim"];

export function explain(reason) {
  const unnamed = reason.count - reason.groups.length;
  const groups = reason.groups.join(", ") + (unnamed > 0 ? ` and ${unnamed} more` : "");
  const subject = reason.scope === "partitions" ? `partitions ${groups}` : reason.scope;
  return `${subject}: ${reason.message}` + (reason.advice ? `. What to do: ${reason.advice}` : "");
}

export function isShortOfSpace(node) {
  // Sends cannot use what a node keeps free for compression.
  const kept = node.report?.compression?.room_bytes ?? 0;
  return node.disk !== null && node.disk.free - kept < node.disk.total * FREE_SHARE_MIN;
}

export function isFrozen(node) {
  return (node.report?.freeze?.state ?? "open") !== "open";
}

function line(tone, ...content) {
  return { tone, content };
}

/** A finding is a `headline` with its `tone`, and `lines` that say more. */
function ofNodes(isMeant, tone, [one, many], linesOf) {
  const nodes = cluster.nodes.filter(isMeant);
  const verb = nodes.length === 1 ? one : many;
  const total = cluster.nodes.length;
  const headline = total === 1 ? `the node ${one}` : `${nodes.length} of ${total} nodes ${verb}`;
  return nodes.length ? { tone, headline, lines: nodes.flatMap(linesOf) } : null;
}

function silenceLines(node) {
  const isLinked = cluster.nodes.some((other) =>
    other.report?.links.some((link) => link.name === node.name && link.up));
  const hint = isLinked ? ", though another node has a link to it" : "";
  const address = node.base ? node.origin : location.origin;
  return [line("bad", name(node.name), ` does not answer at ${address}${hint}`)];
}

function reasonLines(node) {
  return node.reasons.map((reason) =>
    line(reason.needs_operator ? "bad" : "warn", name(node.name), `, ${explain(reason)}`));
}

function warningsOf(node) {
  const said = node.reasons.map((reason) => reason.message);
  return (node.report?.warnings ?? []).filter((warning) => !said.includes(warning.message));
}

function warningLines(node) {
  return warningsOf(node).map((warning) =>
    line("warn", name(node.name), `: ${warning.message}. What to do: ${warning.advice}`));
}

/** Links to a node that does not answer are down as a matter of course. */
function brokenLinks(node) {
  return (node.report?.links ?? []).filter((link) => !link.up && cluster.nodes[link.node]?.report);
}

function nodeFindings() {
  const nodes = cluster.nodes;
  const ofSilence = ofNodes((node) => node.presence === "silent", "bad",
    ["does not answer", "do not answer"], silenceLines);
  if (nodes.every((node) => node.presence === "silent")) ofSilence.headline = "no node answers";
  const isGrave = nodes.some((node) => node.ailment === "unready"
    && (node.report?.serving === false || node.reasons.some((reason) => reason.needs_operator)));
  return [
    ofSilence,
    ofNodes((node) => node.ailment === "unready", isGrave ? "bad" : "warn",
      ["is not ready", "are not ready"], reasonLines),
    ofNodes((node) => node.ailment === "catching up", "warn",
      ["is catching up", "are catching up"], reasonLines),
    ofNodes((node) => node.presence === "refuses", "warn",
      ["refuses this login", "refuse this login"],
      (node) => [line("warn", name(node.name), " has a token key of its own: log in again")]),
    ofNodes((node) => brokenLinks(node).length, "warn", ["lacks a link", "lack a link"],
      (node) => brokenLinks(node).map((link) =>
        line("warn", name(node.name), " has no link to ", name(link.name)))),
    ofNodes(isShortOfSpace, "warn", ["is short of disk space", "are short of disk space"],
      (node) => [line("warn", name(node.name), ` has ${bytes(node.disk.free)} free`)]),
    ofNodes((node) => warningsOf(node).length, "warn", ["has a warning", "have a warning"],
      warningLines),
    ofNodes((node) => node.slowness !== null, "warn", ["answers slowly", "answer slowly"],
      (node) => [line("warn", name(node.name), ` takes ${short(node.slowness / 1000)} s`)]),
  ];
}

function freezeFinding() {
  const freeze = cluster.nodes.find(isFrozen)?.report.freeze;
  if (!freeze) return null;
  const since = new Date(freeze.since / 1000).toLocaleString();
  const lines = [line("bad", `Applications are refused since ${since}. `,
    "Move them to the successor, or run biplane freeze --undo")];
  if (freeze.waits_for) lines.push(line("dim", `Waiting for ${freeze.waits_for}`));
  return { tone: "bad", headline: `the cluster is ${freeze.state}`, lines };
}

function lagLine(row) {
  return line(toneOf(row), `${row.kind} `, name(row.consumer), " of ", topicLink(row), " is ",
    el("b", toneOf(row), counted(row.lag, "message")), " behind",
    isGrowing(row) ? ", and the lag grows" : "",
    isStalled(row) ? `; it has not moved for ${span(Number(row.stalled_seconds))}` : "",
    row.members === 0 ? "; it has no members" : "");
}

function lagFinding() {
  if (worstLags.isDenied || worstLags.isPending) return null;
  if (!worstLags.page) {
    const why = "The lag of consumers is unknown: no node with current figures tells it";
    return { tone: "warn", headline: "the lag is unknown", lines: [line("warn", why)] };
  }
  const lagging = worstLags.page.rows.filter(toneOf);
  if (!lagging.length) return null;
  const tone = toneOf(lagging[0]);
  const lines = lagging.slice(0, LAGS_SHOWN_MAX).map(lagLine);
  const unnamed = lagging.length - lines.length;
  if (unnamed) lines.push(line("dim", `and ${counted(unnamed, "more consumer")}`));
  const state = tone === "bad" ? `${exact(lagging[0].lag)} messages behind` : "falling behind";
  const headline = lagging.length === 1 ? `a consumer is ${state}`
    : `${lagging.length} consumers are behind`;
  return { tone, headline, lines };
}

function rosterFinding() {
  const refusal = cluster.rosterRefusal;
  if (!refusal) return { tone: "dim", headline: "asking the nodes\u2026", lines: [] };
  const lines = refusal.reasons.map((reason) => line("warn", explain(reason)));
  const headline = refusal.status ? "this node is not ready" : "this node does not answer";
  return { tone: "bad", headline, lines };
}

/** The gravest first. */
function findings() {
  if (!cluster.nodes.length) return [rosterFinding()];
  const found = [freezeFinding(), ...nodeFindings(), lagFinding()].filter(Boolean);
  found.sort((one, other) => TONES.indexOf(one.tone) - TONES.indexOf(other.tone));
  if (found.length) return found;
  const isPending = cluster.nodes.some((node) => node.presence === "unknown")
    || worstLags.isPending;
  if (isPending) return [{ tone: "dim", headline: "asking the nodes\u2026", lines: [] }];
  const headline = cluster.nodes.length === 1 ? "the node serves" : "all nodes serve";
  return [{ tone: "good", headline, lines: [] }];
}

export function drawTrouble() {
  const found = findings();
  const { tone, headline } = found[0];
  const lines = found.flatMap((finding) => finding.lines);
  const unshown = lines.splice(LINES_SHOWN_MAX).length;
  if (unshown) lines.push(line("dim", `and ${unshown} more; biplane status lists all`));
  byId("trouble").className = tone;
  show(byId("summary"), headline);
  show(byId("reasons"), lines.map((shown) => el("li", shown.tone, shown.content)));
  document.title = visible(`${cluster.name ?? "Biplane"}: ${headline}`);
}
