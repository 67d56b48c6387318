// Prints the messages of the topic at TOPIC_URL as one of any number of workers of the group "billing".
import { setTimeout as sleep } from "node:timers/promises";

const group = `${process.env.TOPIC_URL}/consumer-groups/billing`;
const headers = { authorization: `Bearer ${process.env.TOKEN}` };

// Repeats a request while the cluster is unavailable. After 409 the batch may come again.
async function post(action) {
  for (;;) {
    let status = 503, body;
    try {
      const signal = AbortSignal.timeout(40_000);
      const answer = await fetch(`${group}/${action}`, { method: "POST", headers, signal });
      [status, body] = [answer.status, await answer.text()];
    } catch (error) {
      console.error(`${action}: ${error.cause?.message ?? error.message}`);
    }
    if (status < 300 || status === 409) return body;
    if (status < 500) throw new Error(`${action}: ${status} ${body}`);
    await sleep(1000);
  }
}

for (;;) {
  const { receipt, messages } = JSON.parse(await post("fetch?wait=20&lease=30"));
  for (const message of messages) {
    console.log(message.partition, message.offset, message.payload ?? message.payload_base64);
  }
  if (receipt) await post(`ack?receipt=${receipt}`);
}
