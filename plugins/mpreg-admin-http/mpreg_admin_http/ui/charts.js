// Request rate and latency, since the first request or for the last hour. A line above them has the latest figures.

import { byId, clock, el } from "./dom.js";

const { uPlot } = globalThis; // a vendored script of the page
const HEIGHT = 120;
const LEAST_SHOWN = 30; // steps
const DAY_S = 86400; // the clock of a simulated run begins with 0, and has minutes and seconds

export class Charts {
  #rate = null;
  #latency = null;

  constructor() {
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
      for (const chart of [this.#rate, this.#latency]) chart?.redraw(false, true);
    });
    new ResizeObserver(() => {
      for (const chart of [this.#rate, this.#latency]) chart?.setSize(size());
    }).observe(byId("traffic-charts"));
  }

  draw({ begin, step, ok, failed, half_ms: p50, most_ms: p99 }, me) {
    const first = ok.findIndex((number, at) => number + failed[at] > 0);
    byId("traffic").hidden = first < 0;
    if (first < 0) return;
    const shown = ok.length - Math.max(0, Math.min(first, ok.length - LEAST_SHOWN));
    const times = ok.map((_, at) => begin + at * step).slice(-shown);
    const perSecond = (numbers) => numbers.slice(-shown).map((number) => number / step);
    byId("traffic-title").textContent = `Requests from ${me}`;
    byId("traffic-now").textContent = inWords(ok.at(-1), failed.at(-1), p50.at(-1), p99.at(-1), step);
    this.#rate ??= chart("Rate", rate, ["ok", "--fast"], ["errors", "--failed"]);
    this.#latency ??= chart("Latency", latency, ["p50", "--fast"], ["p99", "--slow"]);
    this.#rate.setData([times, perSecond(ok), perSecond(failed)]);
    this.#latency.setData([times, p50.slice(-shown), p99.slice(-shown)]);
  }
}

function inWords(ok, failed, p50, p99, step) {
  const all = ok + failed;
  if (!all) return `No requests in the last ${step} s.`;
  const errors = failed ? `${((100 * failed) / all).toFixed(1)} % errors` : "no errors";
  return `${rate(all / step)}, ${errors}, p50 ${latency(p50)}, p99 ${latency(p99)}`;
}

const number = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });
const rate = (value) => `${number(value)} req/s`;
const latency = (ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`);

const size = () => ({ width: Math.max(byId("traffic-charts").clientWidth, 100), height: HEIGHT });

const colour = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(name);

/** The legend shows the values under the pointer, and otherwise the latest ones. */
const legend = (format) => (plot, value, series, index) => {
  const shown = index == null ? plot.data?.[series]?.at(-1) : value;
  return shown == null ? "–" : format(shown);
};

function chart(title, format, ...lines) {
  const axis = { stroke: colour("--quiet"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false } };
  const place = el("div", { "aria-hidden": "true" }, el("h3", { class: "quiet" }, title));
  byId("traffic-charts").append(place);
  const time = (_, times, __, ___, step) => times.map((at) => (at < DAY_S ? clock(at).slice(3) : clock(at).slice(0, step < 60 ? 8 : 5)));
  return new uPlot(
    {
      ...size(),
      tzDate: (at) => uPlot.tzDate(new Date(at * 1000), "Etc/UTC"),
      scales: { y: { range: (_, __, most) => [0, (most || 1) * 1.1] } },
      axes: [
        { ...axis, size: 28, space: 58, values: time },
        { ...axis, size: 80, values: (_, values) => values.map(format) },
      ],
      series: [
        { label: "time", value: legend(clock) },
        ...lines.map(([label, stroke]) => ({ label, value: legend(format), stroke: colour(stroke), width: 1.5, points: { show: false } })),
      ],
    },
    null,
    place,
  );
}
