// The start of the page: the login, the choice of the view by the address, and when to draw.
//
//   session.js     requests and tokens          trouble.js       the headline
//   cluster.js     the state of the nodes       overview.js      topics and consumers
//   usage.js       sizes, rates and lags        replication.js   nodes and partition groups
//   reader.js      positions in a topic         topic.js         one topic
//   format.js      numbers and text             messages.js      its messages
//   dom.js         elements                     payload.js       one message
//                                               chart.js         lines over time

import { announce, cluster, news, repeat, watchNodes } from "./cluster.js";
import { byId, name, show } from "./dom.js";
import { clock } from "./format.js";
import { setUpMessages } from "./messages.js";
import { drawOverview, refreshOverview, setUpOverview } from "./overview.js";
import { drawReplication, refreshGroups, setUpReplication } from "./replication.js";
import { isLoggedIn, logIn, logOut, request, takeFarewell } from "./session.js";
import { closeTopic, drawTopic, openTopic, refreshTopic } from "./topic.js";
import { drawTrouble, explain } from "./trouble.js";
import { watchWorstLags } from "./usage.js";

/** Answers that arrive within this many milliseconds are drawn together. */
const DRAW_DELAY = 100;
/** An answer that does not come is news too. */
const DRAW_PERIOD = 1_000;

let isTopicOpen = false;
let isDrawDue = false;

function draw() {
  isDrawDue = false;
  drawTrouble();
  if (document.hidden) return;
  show(byId("name"), name(cluster.name ?? "Biplane"));
  show(byId("age"), cluster.answeredAt && `as of ${clock(cluster.answeredAt)}`);
  byId("overview").hidden = isTopicOpen;
  byId("topic").hidden = !isTopicOpen;
  if (isTopicOpen) {
    drawTopic();
  } else {
    drawOverview();
    drawReplication();
  }
}

function drawSoon() {
  if (!isDrawDue) setTimeout(draw, DRAW_DELAY);
  isDrawDue = true;
}

/** The stream and the topic of `#/topics/STREAM/TOPIC`; null for any other address. */
function addressedTopic() {
  try {
    return location.hash.match(/^#\/topics\/([^/]+)\/([^/]+)$/).slice(1).map(decodeURIComponent);
  } catch {
    return null;
  }
}

function followAddress() {
  const topic = addressedTopic();
  isTopicOpen = topic !== null;
  if (topic) openTopic(...topic);
  else closeTopic();
  draw();
}

async function start() {
  byId("login").hidden = true;
  byId("cluster").hidden = false;
  byId("leave").addEventListener("click", () => logOut());
  news.addEventListener("change", drawSoon);
  setInterval(announce, DRAW_PERIOD);
  draw();
  await watchNodes();
  setUpOverview();
  setUpReplication();
  setUpMessages();
  addEventListener("hashchange", () => {
    followAddress();
    scrollTo(0, 0);
  });
  followAddress();
  repeat(watchWorstLags);
  repeat(async () => isTopicOpen || refreshOverview());
  repeat(async () => isTopicOpen || refreshGroups());
  repeat(refreshTopic);
}

async function whyRefused(refusal) {
  if (!refusal.status) return "This node cannot be reached";
  if (refusal.status === 400 || refusal.status === 401) return "Wrong user or password";
  const health = await request("/health/ready").catch((unready) => unready.body);
  const reasons = (health?.reasons ?? []).map(explain);
  return ["This node does not answer logins now; try again", ...reasons].join(". ");
}

async function submitLogin(event) {
  event.preventDefault();
  const button = byId("login").querySelector("button");
  show(byId("refusal"));
  button.disabled = true;
  try {
    await logIn(byId("user").value, byId("password").value);
    byId("password").value = "";
    start();
  } catch (refusal) {
    show(byId("refusal"), await whyRefused(refusal));
    button.disabled = false;
  }
}

if (isLoggedIn()) {
  start();
} else {
  byId("login").addEventListener("submit", submitLogin);
  byId("login").hidden = false;
  show(byId("refusal"), takeFarewell());
}
