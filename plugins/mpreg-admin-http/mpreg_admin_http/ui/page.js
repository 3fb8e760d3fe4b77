// The page: one source, one model, several views. `main.js` shows a running node, `run.js` a simulated run.

import { urlOf } from "./address.js";
import { drawRun } from "./charts.js";
import { Details } from "./details.js";
import { ago, byId, clock, count, now, setNow, tick } from "./dom.js";
import { Feed } from "./feed.js";
import { drawFindings } from "./findings.js";
import { modelOf, SUMMED_UP, tally } from "./model.js";
import { WorldMap } from "./map.js";
import { drawPools } from "./pools.js";
import { Store } from "./store.js";
import { drawProposals } from "./proposals.js";
import { drawTolerance } from "./tolerance.js";
import { Traffic } from "./traffic.js";
import { inWords, Tree } from "./tree.js";

let source;
const choose = (id) => details.open(id, model);
const details = new Details(choose);
const tree = new Tree(choose);
const map = new WorldMap(choose);
const feed = new Feed();
const traffic = new Traffic(map, (names) => {
  failing = names;
  if (!byId("main").classList.contains("stale")) drawVerdict();
});
const store = new Store();
let model;
let failing = []; // the services whose requests fail
let lostAt = 0;

function draw() {
  setNow(model.now, source.isPast);
  byId("name").textContent = model.federation;
  byId("seen").textContent = `as seen from ${model.me}`;
  drawVerdict();
  drawFindings(model, choose, source.read && ((name) => (location.hash = name === SUMMED_UP ? "#services" : urlOf(name))));
  tree.draw(model);
  map.draw(model);
  details.draw(model);
}

/** One line that says whether to worry. It is in the title too, for a tab in the background. */
function drawVerdict() {
  const critical = model.causes.filter((finding) => finding.severity === "critical").length;
  const warnings = model.causes.length - critical;
  const parts = [critical && count(critical, "critical problem"), warnings && count(warnings, "warning"), failing.length && `${count(failing.length, "service")} with errors`];
  const verdict = [model.hidesFindings && !model.causes.length && "Problems are hidden from your role", ...parts].filter(Boolean).join(", ") || "Nothing is wrong";
  const nodes = model.nodes.size + model.unlisted;
  const text = `${verdict}. ${count(nodes, "node")}: ${inWords(tally(model.nodes.values(), "state"))}.`;
  const element = byId("verdict");
  if (element.textContent !== text) element.textContent = text; // a screen reader reads each change aloud
  byId("to-findings").hidden = !model.causes.length;
  element.className = critical ? "critical" : warnings || failing.length ? "warning" : model.hidesFindings ? "" : "good";
  document.title = `${model.causes.length ? `(${model.causes.length}) ` : ""}${model.federation} · mpreg`;
}

function onTrouble(trouble) {
  const wantsToken = trouble?.kind === "token";
  byId("login").hidden = !wantsToken;
  byId("login-why").textContent = wantsToken ? trouble.text : "";
  byId("main").classList.toggle("stale", trouble !== null);
  if (trouble) Object.assign(byId("verdict"), { textContent: "Status unknown.", className: "" });
  if (trouble && model) document.title = `(?) ${model.federation} · mpreg`;
  const element = byId("trouble");
  if (!trouble || wantsToken) {
    lostAt = 0;
    element.hidden = true;
    return;
  }
  if (!lostAt) lostAt = now();
  if (!element.hidden && element.dataset.kind === trouble.kind) return;
  element.dataset.kind = trouble.kind;
  element.hidden = false;
  const who = model?.me ?? location.host;
  if (trouble.kind === "unreachable") {
    const old = model ? " The data below is stale." : "";
    element.replaceChildren(`This page cannot reach ${who} since ${clock(lostAt)} UTC (`, ago(lostAt), `).${old} It retries every few seconds.`);
  } else element.replaceChildren(`${who} refused the request: ${trouble.text}`);
}

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  source.login(byId("token").value.trim());
  byId("token").value = "";
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  byId("search").focus();
});

/** Show what a source tells, from now on. */
export function show(from) {
  source = from;
  setInterval(tick, 1000);
  source.follow({
    picture(picture) {
      model = modelOf(picture);
      byId("main").hidden = false;
      draw();
      const read = source.read?.bind(source);
      if (read) traffic.draw(model, read);
      else drawRun(picture.traffic);
      store.draw(model, read);
      drawTolerance(model, read);
      drawProposals(picture.proposals.proposals);
      drawPools(picture.federation.pools);
    },
    event: (event) => feed.add(event),
    events: (events) => feed.show(events),
    remoteEvents: (events) => feed.showRemote(events),
    trouble: onTrouble,
  });
}
