// The page of one service: its charts, errors, instances, versions and callers.

import { errorsOf } from "./address.js";
import { Chart } from "./charts.js";
import { byId, count, el, listed } from "./dom.js";
import { badge, DELAYED, drawTable, figureColumns, latency, NO_CALLS, number, percent, quiet, rate, statusWith, update } from "./figures.js";
import { SUMMED_UP } from "./model.js";

const MEANINGS = {
  handler_failed: "The instance answered with an error, such as an exception or an HTTP 500.",
  overloaded: "No instance that the balancer allows had room.",
  timeout: "No reply came before the deadline.",
  no_route: "No instance could be reached.",
  unavailable: "An instance or a node on the way was lost or not ready.",
};

const charts = {
  rate: new Chart("charts", "Requests", rate, ["all", "--fast"]),
  errors: new Chart("charts", "Errors", rate, ["failed", "--failed"]),
  latency: new Chart("charts", "Latency", latency, ["p50", "--fast"], ["p99", "--slow"]),
  load: new Chart("charts", "Queue and limit", number, ["running", "--fast"], ["queued", "--suspect"], ["limit", "--quiet", [5, 4]]),
};

/** `traffic` is a response of `/api/federation/traffic`, and `catalog` one of `/api/services`. */
export function drawService(name, traffic, catalog) {
  const service = catalog.services?.[0];
  const instances = service?.instances ?? [];
  const figures = figureColumns(() => errorsOf(name));
  const balancer = traffic.balancers.length ? ` · balancer ${listed(traffic.balancers)}` : "";
  update(byId("service-status"), ...(service ? [badge(statusWith(service.status, traffic.total)), ` ${service.available} of ${count(service.total, "instance")} available`, balancer] : []));
  const silent = catalog.unreachable?.length ? `${listed(catalog.unreachable)} did not respond, so instances may be missing.` : "";
  byId("instances-note").textContent = catalog.error ? `No instances are listed: ${catalog.error}` : [silent, catalog.delayed && DELAYED].filter(Boolean).join(" ");
  drawCharts(traffic);
  drawErrors(traffic, instances);
  drawInstances(instances, traffic, figures);
  drawVersions(instances, traffic, figures);
  drawCallers(traffic, figures);
}

function drawCharts({ history, step }) {
  byId("charts").hidden = history.length === 0;
  if (!history.length) return;
  const first = history.findIndex(({ requests, running, waiting }) => requests || running || waiting);
  const steps = history.slice(Math.max(0, Math.min(first, history.length - 12)));
  const of = (field, per = 1) => steps.map((each) => each[field] && each[field] / per);
  charts.rate.draw(of("at"), of("requests", step));
  charts.errors.draw(of("at"), of("errors", step));
  charts.latency.draw(of("at"), of("p50_ms"), of("p99_ms"));
  charts.load.draw(of("at"), of("running"), of("waiting"), of("limit"));
}

const keyOf = (...parts) => JSON.stringify(parts);
const nameOf = (name) => (name === SUMMED_UP ? "all others" : name);

function drawErrors({ errors, total, history }, instances) {
  const hasEarlier = history.reduce((sum, step) => sum + step.errors, 0) > total.errors;
  const failing = instances.filter(({ traffic }) => traffic.error_rate).map(({ id }) => id);
  const hintOf = ({ instance, code }) => !instance && code !== "overloaded" && failing.length && `Attempts failed at ${listed(failing)}.`;
  byId("errors").hidden = !(errors.length || hasEarlier);
  byId("errors-earlier").hidden = !hasEarlier;
  const columns = [
    ["Error", ({ code }) => [code, quiet(MEANINGS[code])]],
    ["Instance", ({ instance, hint }) => [nameOf(instance) || "none answered", quiet(hint)]],
    ["Reported by", ({ node }) => node],
    ["Requests", ({ requests }) => number(requests), "number"],
    ["Share of all", ({ requests, all }) => percent(requests, all), "number critical"],
  ];
  drawTable("errors-table", columns, errors.map((it) => ({ ...it, all: total.requests, hint: hintOf(it), key: keyOf(it.code, it.node, it.instance) })));
}

/** An instance that has gone keeps its row while it has calls, and so do the calls that none answered. So the rows add up. */
function drawInstances(instances, { instances: served, unanswered, window }, figures) {
  const counted = new Map(served.map((it) => [keyOf(it.name, it.node), it]));
  const rows = instances.map((it, at) => {
    const figures = counted.get(keyOf(it.id, it.node))?.figures ?? NO_CALLS;
    counted.delete(keyOf(it.id, it.node));
    return { ...it, key: at, state: statusWith(stateOf(it), figures), figures, notes: notesOf(it, figures) };
  });
  rows.sort((a, b) => (a.state === "healthy") - (b.state === "healthy") || b.figures.errors - a.figures.errors || a.id.localeCompare(b.id));
  for (const [key, it] of counted) rows.push({ ...it, key, id: nameOf(it.name), state: it.name !== SUMMED_UP && "gone" });
  if (unanswered?.requests) rows.push({ key: "", id: "No instance answered", figures: unanswered });
  const columns = [
    ["Instance", ({ id, notes = [] }) => [id, ...notes.map(quiet)]],
    ["Status", ({ state }) => (state ? badge(state) : null), "plain"],
    ["Region", ({ region }) => region],
    ["Running now", ({ traffic }) => traffic?.concurrency && slots(traffic.concurrency)],
    ...figures,
  ];
  drawTable("instances-table", columns, rows.map((row) => ({ ...row, window })));
}

function stateOf({ status, breaker, is_failing }) {
  if (status !== "healthy") return status;
  if (["open", "half_open"].includes(breaker)) return "ejected";
  return is_failing ? "degraded" : status;
}

/** The instance's own node sees what no caller can assign to it: failures that a retry hid, and most time-outs. */
function notesOf({ kind, node, endpoints, tags, check, output, breaker, breaker_reason: reason, traffic }, figures) {
  return [
    [`${kind === "node" ? "runs in" : "registered at"} node ${node}`, ...endpoints, ...Object.entries(tags).map((tag) => tag.join("="))].join(" · "),
    check && `check ${check}`,
    output,
    breaker !== "closed" && `circuit breaker ${breaker.replace("_", "-")}: ${reason}`,
    traffic.error_rate && !figures.errors && "Attempts failed or timed out here within the last minute.",
    traffic.concurrency?.declined_rate && "It declined requests as overloaded within the last minute.",
  ];
}

const slots = ({ kind, limit, in_flight: running, waiting }) =>
  `${running}${limit ? ` of ${limit}` : ""}${limit && kind === "adaptive" ? " (adaptive)" : ""}${waiting ? `, ${waiting} queued` : ""}`;

function drawVersions(instances, { versions, window }, figures) {
  const counted = new Map(Object.entries(versions));
  const tagged = instances.map(({ tags }) => tags.version ?? "");
  const names = [...new Set([...tagged, ...counted.keys()])].sort();
  byId("versions").hidden = !names.some(Boolean);
  const rows = names.map((key) => ({ key, window, size: tagged.filter((each) => each === key).length, figures: counted.get(key) ?? NO_CALLS }));
  drawTable("versions-table", [["Version", ({ key }) => key || "unknown"], ["Instances", ({ size }) => number(size), "number"], ...figures], rows);
}

function drawCallers({ callers, window }, figures) {
  byId("callers").hidden = callers.length === 0;
  const who = ({ name, node }) => (name ? [nameOf(name), quiet(`at node ${node}`)] : node);
  const rows = callers.map((it) => ({ ...it, window, key: keyOf(it.name, it.node) }));
  drawTable("callers-table", [["Caller", who], ["Region", ({ region }) => region], ...figures], rows, 8);
}
