// A worker for the queue `mail`, with nothing but `fetch`:  node worker.mjs URL...
import { call, sleep } from "./mpreg.mjs";

const VISIBILITY_TIMEOUT = 30;

async function send(mail) {
  if (!mail?.to) throw new Error("it has no recipient");
  console.log(`sending to ${mail.to}`);
}

async function work({ payload, receipt, attempt }) {
  const extend = () => call("queues/mail/extend", { receipt }).catch(console.error);
  const extending = setInterval(extend, (VISIBILITY_TIMEOUT * 1000) / 3);
  try {
    await send(payload);
    return ["ack", { receipt }];
  } catch (error) {
    console.log(`attempt ${attempt} failed: ${error.message}`);
    return ["nak", { receipt, delay: 2 ** attempt }];
  } finally {
    clearInterval(extending);
  }
}

// If all attempts fail, the job is delivered again after its visibility timeout.
async function settle(verb, body, attempts = 5) {
  try {
    await call(`queues/mail/${verb}`, body);
  } catch (error) {
    if (!error.retryable || attempts === 1) throw error;
    await sleep(0.2);
    await settle(verb, body, attempts - 1);
  }
}

for (;;) {
  try {
    const { jobs } = await call("queues/mail/fetch", { wait: 20, visibility_timeout: VISIBILITY_TIMEOUT });
    for (const job of jobs) await settle(...(await work(job)));
  } catch (error) {
    if (!error.retryable && error.code !== "conflict") throw error;
    await sleep(0.5);
  }
}
