// Line charts over time, and those of a simulated run.

import { byId, clock, el } from "./dom.js";
import { duration, latency, percent, rate } from "./figures.js";

const { uPlot } = globalThis; // a vendored script of the page
const HEIGHT = 140;
const LEAST_SHOWN = 30; // steps
const DAY_S = 86400; // the clock of a simulated run begins with 0, and has minutes and seconds

const colour = (name, alpha = "") => () => getComputedStyle(document.documentElement).getPropertyValue(name) + alpha;
const times = (_, all, __, ___, step) => all.map((at) => (at < DAY_S ? clock(at).slice(3) : clock(at).slice(0, step < 60 ? 8 : 5)));

/** A chart in the element `parent`. A line is `[label, colour, dashes]`. The legend has the values under the pointer. */
export class Chart {
  #place = el("div");
  #options;
  #plot = null;

  constructor(parent, title, format, ...lines) {
    byId(parent).append(el("figure", {}, el("figcaption", {}, title), this.#place));
    const axis = { stroke: colour("--quiet"), font: "11px system-ui", grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false } };
    const tick = format === latency ? duration : format; // a grid line is exact
    const value = (_, it) => (it == null ? "" : format(it));
    const line = ([label, name, dash], at) => ({ label, value, dash, stroke: colour(name), fill: at ? null : colour(name, "22"), width: 2 });
    this.#options = {
      tzDate: (at) => uPlot.tzDate(new Date(at * 1000), "Etc/UTC"),
      cursor: { y: false, drag: { x: false }, sync: { key: parent } },
      scales: { y: { range: (_, __, most) => [0, (most || 1) * 1.1] } },
      axes: [
        { ...axis, size: 24, space: 62, values: times, grid: { show: false } },
        { ...axis, size: (_, labels) => 10 + 6.5 * Math.max(4, ...(labels ?? []).map((it) => it.length)), values: (_, all) => all.map(tick) },
      ],
      series: [{}, ...lines.map(line).map((it) => ({ ...it, points: { show: false, filter: lonePoints } }))],
    };
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#plot?.redraw(false, true));
    new ResizeObserver(() => this.#plot?.setSize(this.#size())).observe(this.#place);
  }

  /** The times, and the values of each line. */
  draw(...data) {
    this.#plot ??= new uPlot({ ...this.#options, ...this.#size() }, null, this.#place);
    this.#plot.setData(data);
  }

  #size() {
    return { width: Math.max(this.#place.clientWidth, 100), height: HEIGHT };
  }
}

/** A value between two gaps has no line, so it gets a dot. */
function lonePoints(plot, series) {
  return plot.data[series].flatMap((value, at, all) => (value != null && all[at - 1] == null && all[at + 1] == null ? [at] : []));
}

const runRate = new Chart("traffic-charts", "Rate", rate, ["ok", "--fast"], ["errors", "--failed"]);
const runLatency = new Chart("traffic-charts", "Latency", latency, ["p50", "--fast"], ["p99", "--slow"]);

export function drawRun({ begin, step, ok, failed, half_ms: p50, most_ms: p99 }) {
  const first = ok.findIndex((number, at) => number + failed[at] > 0);
  byId("traffic").hidden = first < 0;
  if (first < 0) return;
  const shown = ok.length - Math.max(0, Math.min(first, ok.length - LEAST_SHOWN));
  const moments = ok.map((_, at) => begin + at * step).slice(-shown);
  const perSecond = (numbers) => numbers.slice(-shown).map((number) => number / step);
  const all = ok.at(-1) + failed.at(-1);
  const latest = `${rate(all / step)}, ${percent(failed.at(-1), all)} errors, p50 ${latency(p50.at(-1))}, p99 ${latency(p99.at(-1))}`;
  byId("traffic-now").textContent = all ? latest : `No requests in the last ${step} s.`;
  runRate.draw(moments, perSecond(ok), perSecond(failed));
  runLatency.draw(moments, p50.slice(-shown), p99.slice(-shown));
}
