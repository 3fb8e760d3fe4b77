// Calls the HTTP API of the nodes on the command line, with the token in MPREG_TOKEN.
// After a failure, it takes the next node.
const nodes = process.argv.length > 2 ? process.argv.slice(2) : ["http://127.0.0.1:8080"];
const headers = process.env.MPREG_TOKEN ? { authorization: `Bearer ${process.env.MPREG_TOKEN}` } : {};
const exposed = nodes.find((node) => !/^(https:|http:\/\/(localhost|127\.[\d.]+|\[::1\])(:|$))/.test(node));
if (headers.authorization && exposed) throw new Error(`expected https:// for a token to another machine, got ${exposed}`);
let current = 0;

export const sleep = (seconds) => new Promise((resolve) => setTimeout(resolve, Math.max(0, seconds) * 1000));

// Throws an error with `code` and `retryable`.
export async function call(path, body, seconds = (body.wait ?? 0) + 10) {
  let answer;
  try {
    const signal = AbortSignal.timeout(Math.ceil(seconds * 1000));
    const request = { method: "POST", headers, body: JSON.stringify(body), signal };
    answer = await (await fetch(`${nodes[current]}/api/${path}`, request)).json();
  } catch (error) {
    answer = { error: { code: "unreachable", message: error.message, retryable: true } };
  }
  if (!answer.error) return answer;
  if (answer.error.retryable) current = (current + 1) % nodes.length;
  throw Object.assign(new Error(answer.error.message), answer.error);
}
