// Requests to a node, and the login that they carry. A `base` is a node's origin, HOME, or a relay.
//
// Nodes without a common key refuse each other's tokens, so each may have its own. Tokens survive a
// reload and are renewed while the page is open; the password stays in memory only.

/** The origin that served the page. */
export const HOME = "";
/** How long an answer may take, in milliseconds like all times here. */
export const PATIENCE = 10_000;
const LOGIN_PATIENCE = 25_000;
/** Time between two attempts to get a token from a node. */
const RETRY_PERIOD = 5_000;
/** A JSON string, or a number. */
const LITERAL = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;

/** By base: `{ text, issuedAt, renewAt }`, by this browser's clock. */
const tokens = JSON.parse(sessionStorage.getItem("logins") ?? "{}");
/** By purpose and base: the last attempt to get a token, as `{ retryAt, done }`. */
const attempts = new Map();
/** By path: the 403 that it got under `knownRights`. Repeats would raise an alert. */
const forbidden = new Map();
let knownRights = null;
let credentials = null;

/** An answer that is no success. The status is 0 where nothing came. */
export class Refusal extends Error {
  constructor(status, body) {
    super(body?.reason ?? (status ? `Status ${status}` : "No answer"));
    this.status = status;
    this.body = body;
  }
}

/** Integers that a JavaScript number cannot hold, like large offsets, become strings. */
function parse(text) {
  const isLarge = (literal) => /^\d{16,}$/.test(literal) && !Number.isSafeInteger(Number(literal));
  try {
    return JSON.parse(text.replace(LITERAL, (found) => isLarge(found) ? `"${found}"` : found));
  } catch {
    return null;
  }
}

export async function request(url, options = {}, patience = PATIENCE) {
  let answer;
  let text;
  try {
    answer = await fetch(url, { ...options, signal: AbortSignal.timeout(patience) });
    text = await answer.text();
  } catch {
    throw new Refusal(0, null);
  }
  const body = parse(text);
  if (!answer.ok || body === null) throw new Refusal(answer.status, body);
  return body;
}

async function obtainToken(base, path, body) {
  const headers = { "content-type": "application/json" };
  const options = { method: "POST", headers, body: JSON.stringify(body) };
  const text = (await request(base + path, options, LOGIN_PATIENCE)).access_token.token;
  // The token's own two times give its life, whatever this browser's clock says.
  const claims = JSON.parse(atob(text.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
  const life = (claims.exp - claims.iat) * 1000;
  tokens[base] = { text, issuedAt: Date.now(), renewAt: Date.now() + life / 2 };
  sessionStorage.setItem("logins", JSON.stringify(tokens));
}

/** Runs `attempt`, unless one for this purpose runs or has just failed: then shares its result. */
function once(purpose, attempt) {
  const last = attempts.get(purpose);
  if (last && Date.now() < last.retryAt) return last.done;
  const next = { retryAt: Infinity, done: attempt() };
  next.done.then(() => attempts.delete(purpose), () => next.retryAt = Date.now() + RETRY_PERIOD);
  attempts.set(purpose, next);
  return next.done;
}

function newestToken() {
  return Object.values(tokens).reduce((one, other) => one.issuedAt > other.issuedAt ? one : other);
}

export function isLoggedIn() {
  return HOME in tokens;
}

export async function logIn(username, password) {
  await obtainToken(HOME, "/users/login", { username, password });
  credentials = { username, password };
}

/** Forgets the login, and with a reload all that the page has learnt. */
export function logOut(reason = "") {
  sessionStorage.removeItem("logins");
  sessionStorage.setItem("farewell", reason);
  location.reload();
}

/** Why the last login ended, once. */
export function takeFarewell() {
  const reason = sessionStorage.getItem("farewell") ?? "";
  sessionStorage.removeItem("farewell");
  return reason;
}

/** Gets a token in place of one that a node has refused. Throws a 401 if there is no way to one. */
async function replaceToken(base) {
  try {
    // After an outage of this node, the others may have kept the login alive.
    await obtainToken(base, "/users/refresh-token", { token: newestToken().text });
  } catch (refusal) {
    if (!credentials) throw refusal;
    await obtainToken(base, "/users/login", credentials).catch((wrong) => {
      throw wrong.status === 400 ? new Refusal(401, wrong.body) : wrong;
    });
  }
}

/** The base at which HOME carries requests to a node that this browser cannot reach. */
export function relayTo(id) {
  return `/cluster/nodes/${id}/http?target=`;
}

/** What was forbidden is asked for again once the user's rights have changed. */
function noteRights(permissions) {
  const rights = JSON.stringify(permissions);
  if (rights !== knownRights) forbidden.clear();
  knownRights = rights;
}

/** GETs a path from one node. */
export async function ask(base, path, options = {}) {
  if (forbidden.has(path)) {
    // Callers also learn from a 403 that the node is there, and takes the login.
    noteRights((await askNode(base, "/users/me", options)).permissions);
    if (forbidden.has(path)) throw forbidden.get(path);
  }
  return askNode(base, path, options).catch((refusal) => {
    if (refusal.status === 403) forbidden.set(path, refusal);
    throw refusal;
  });
}

async function askNode(base, path, options) {
  if (base.startsWith("/")) {
    // A 401 may be the other node's, so it does not end the login at HOME.
    const headers = { authorization: `Bearer ${tokens[HOME].text}` };
    return request(base + encodeURIComponent(path), { ...options, headers });
  }
  const token = () => tokens[base] ?? tokens[HOME];
  const get = () =>
    request(base + path, { ...options, headers: { authorization: `Bearer ${token().text}` } });
  const used = token();
  if (Date.now() >= used.renewAt) {
    const renew = () => obtainToken(base, "/users/refresh-token", { token: used.text });
    // The old token still holds, so a failure only means another attempt later.
    once(`renew ${base}`, renew).catch(() => {});
  }
  try {
    return await get();
  } catch (refusal) {
    if (refusal.status !== 401) throw refusal;
  }
  try {
    if (token() === used) await once(`replace ${base}`, () => replaceToken(base));
  } catch (refusal) {
    // Another node may just have keys of its own.
    if (refusal.status === 401 && base === HOME) logOut("The login has ended");
    throw refusal;
  }
  return get();
}
