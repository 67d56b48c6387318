// Sends the JSON lines of standard input to the topic at TOPIC_URL, keyed by "customer".
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const url = `${process.env.TOPIC_URL}/ingest?split=lines&key_field=/customer`;
const headers = { Authorization: `Bearer ${process.env.TOKEN}` };

// Repeats a send while the cluster is unavailable. For a higher rate, pass many lines at once.
async function send(body) {
  for (;;) {
    const signal = AbortSignal.timeout(30_000);
    const answer = await fetch(url, { method: "POST", headers, body, signal })
      .then(async (it) => ({ status: it.status, text: await it.text() }))
      .catch((error) => ({ status: 503, text: error.cause?.message ?? error.message }));
    if (answer.status === 200) return;
    if (answer.status < 500) throw new Error(answer.text);
    console.error(`retrying: ${answer.text}`);
    await sleep(1000);
  }
}

for await (const line of createInterface({ input: process.stdin })) await send(line);
