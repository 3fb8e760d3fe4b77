// A candidate in the election `scheduler`, with nothing but `fetch`:  node leader.mjs URL...
import { call, sleep } from "./mpreg.mjs";

const TTL = 5;
const now = () => performance.now() / 1000;

// Send `token` with each write, so that the resource can refuse an earlier leader that was paused.
async function lead(token, signal) {
  console.log(`leading with token ${token}`);
  while (!signal.aborted) await sleep(0.1);
  console.log("no longer leading");
}

async function acquire() {
  const candidate = { holder: `node-${process.pid}`, id: crypto.randomUUID(), ttl: TTL, wait: 20 };
  for (;;) {
    const sent = now();
    try {
      const { token, valid_for } = await call("leaders/scheduler/acquire", candidate);
      if (now() < sent + valid_for) return { token, until: sent + valid_for }; // else the response came too late
    } catch (error) {
      if (error.code === "exists") continue;
      if (!error.retryable) throw error;
      await sleep(0.2);
    }
  }
}

// Renew until the lease has ended, or may have.
async function renew(token, until) {
  while (now() < until) {
    const sent = now();
    try {
      await call("leaders/scheduler/renew", { token }, Math.min(TTL / 5, until - sent));
      until = sent + 0.9 * TTL;
      await sleep(TTL / 3);
    } catch (error) {
      if (!error.retryable) return;
      await sleep(Math.min(0.2, until - now()));
    }
  }
}

for (;;) {
  const { token, until } = await acquire();
  const lost = new AbortController();
  await Promise.all([lead(token, lost.signal), renew(token, until).then(() => lost.abort())]);
}
