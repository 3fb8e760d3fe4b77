// mpreg's own keys in words. Their values are records that mean nothing to a reader. Pure.

const strategyOf = (pick) => pick?.use || "the configured strategy";
const family = (name) => String(name).replace("_", " ");

function strategies({ runs, swap, undone, engine }) {
  if (swap) return `${swap.shadow ? "shadow run" : "swap"} of ${family(swap.family)} to ${strategyOf(swap.to)} started`;
  if (undone) return `swap rolled back: ${undone}`;
  const running = Object.entries({ ...runs, ...(engine && { consensus: engine.pick }) });
  return running.map(([name, pick]) => `${family(name)} is ${strategyOf(pick)}`).join(", ") || "as configured";
}

const setting = ([name, value]) => (typeof value === "object" ? `${name} set` : `${name} ${value}`);
const policy = (value) => Object.entries(value).map(setting).join(", ") || "removed";
const lease = (verb) => (value) => (value.holder ? `${verb} ${value.holder}` : "released");

/** The part of a key before its `/` -> a title, and a function that describes a value. */
const KINDS = new Map([
  ["mpreg.strategies", ["Strategies", strategies]],
  ["mpreg.lead", ["Pool leader", ({ hub, instead_of: of }) => `${hub}${of ? `, standing in for ${of}` : ""}`]],
  ["mpreg.restored", ["Backup", () => "restored"]],
  ["mpreg.policy", ["Service policy", policy]],
  ["mpreg.failover", ["Failover policy", policy]],
  ["mpreg.locks", ["Lock", lease("acquired by")]],
  ["mpreg.leaders", ["Election", lease("won by")]],
  ["mpreg.semaphores", ["Semaphore", lease("acquired by")]],
  ["mpreg.barriers", ["Barrier", (value) => (Array.isArray(value) ? "opened" : lease("reached by")(value))]],
]);

/** `{title, text}` for a key of mpreg itself, or null for a key of a user. */
export function describeInternal(key, value) {
  if (!key.startsWith("mpreg.")) return null;
  const [prefix, ...name] = key.split("/");
  const [title, describe] = KINDS.get(prefix) ?? [prefix, () => "internal record"];
  const part = prefix === "mpreg.semaphores" || prefix === "mpreg.barriers" ? name.pop() : ""; // a permit, a waiter or the queue
  return { title: `${title} ${name.join("/")}${part === "line" ? " (wait queue)" : ""}`.trim(), text: describe(value ?? {}) };
}
