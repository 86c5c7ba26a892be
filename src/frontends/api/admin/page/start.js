// The entry point: shows the view that the URL fragment selects, and polls while the page is visible.
import { drainNode, forgetNode } from "./acts.js";
import { call, fetchJson, rights } from "./calls.js";
import { knownNodes, showCluster, showEvents } from "./cluster.js";
import { byId, html, patchChildren } from "./dom.js";
import { checkPorts, showFindings, showMissing } from "./findings.js";
import { addSamples, showGraphs } from "./graphs.js";
import { showLists } from "./lists.js";
import { search } from "./search.js";
/** @import { ClusterEvent, Overview } from "./calls.js" */

const VIEWS = ["cluster", "find", "top", "events"];
const CLUSTER_POLL_INTERVAL_MS = 1000;
const TIMELINE_POLL_INTERVAL_MS = 5000;
const TOP_POLL_INTERVAL_MS = 2500;

/** Parses the URL fragment into the name of a view and its argument. */
function currentView() {
  const [name, argument = ""] = location.hash.slice(1).split("/", 2);
  try {
    return { name: VIEWS.includes(name) ? name : "cluster", argument: decodeURIComponent(argument) };
  } catch {
    // The percent-encoding is invalid, for example because the URL was truncated.
    return { name: "find", argument: "" };
  }
}

function showCurrentView() {
  const { name, argument } = currentView();
  for (const each of VIEWS) byId(each).hidden = each !== name;
  for (const link of document.querySelectorAll("nav a")) {
    if (link.getAttribute("href") === `#${name}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  if (name === "find") search(argument);
  refreshNow();
}

/** Cancels the request in flight. */
let inFlight = new AbortController();
let pollTimer = 0;
/** The cursor of the last response. With it, the node waits for a change before it responds (long polling). @type {string | undefined} */
let cursor;
/** @type {ClusterEvent[]} */
let events = [];
/** The first sample that the page needs, by the nodes' clocks, and the time of the last call by its own. */
const timeline = { sinceMs: 0, polledAt: -Infinity };

async function pollTimeline() {
  if (performance.now() - timeline.polledAt < TIMELINE_POLL_INTERVAL_MS) return;
  timeline.polledAt = performance.now();
  // `overview` reports a node that is unreachable.
  const result = await call("timeline", { since_ms: timeline.sinceMs }).catch(() => undefined);
  if (result) timeline.sinceMs = addSamples(result);
  showGraphs(events);
}

/** @param {AbortSignal} signal */
async function pollCluster(signal) {
  /** @type {Overview} */
  const overview = await call("overview", { mark: cursor }, signal);
  cursor = overview.mark;
  events = overview.events ?? events;
  showCluster(overview.nodes, overview.warnings, events);
  showMissing(overview.nodes, events);
  showFindings(overview.findings);
  showEvents(events);
  showGraphs(events);
  pollTimeline();
}

async function refresh() {
  clearTimeout(pollTimer);
  inFlight.abort();
  const { name } = currentView();
  if (document.hidden || name === "find") return;
  inFlight = new AbortController();
  const { signal } = inFlight;
  try {
    if (name === "top") showLists(await call("top", {}, signal));
    else await pollCluster(signal);
    byId("unreachable").hidden = true;
  } catch {
    if (signal.aborted) return;
    cursor = undefined;
    showUnreachable();
  }
  pollTimer = window.setTimeout(refresh, name === "top" ? TOP_POLL_INTERVAL_MS : CLUSTER_POLL_INTERVAL_MS);
}

/** Fetches the current state without waiting for a change. */
function refreshNow() {
  cursor = undefined;
  refresh();
}

/** Reports that the node that served this page is unreachable, and links to the other nodes. */
function showUnreachable() {
  const others = [...knownNodes.values()].map(({ node }) => node).filter((node) => {
    // Nodes may serve this page on a separate admin address. They don't report it, so the page can't link to it.
    const servedOnClientUrl = [...knownNodes.values()].some(({ node }) => new URL(node.client_url).origin === location.origin);
    return servedOnClientUrl && new URL(node.client_url).origin !== location.origin && node.state === "up";
  });
  const links = others.flatMap((node) => [" ", html("a", { href: new URL("/admin", node.client_url).href }, node.name)]);
  byId("verdict").dataset.severity = "";
  patchChildren(byId("verdict"), html("h1", {}, "The state of the cluster is unknown."));
  patchChildren(byId("unreachable"), "The node that served this page doesn't respond. Retrying…", ...(links.length ? [" Other nodes:", ...links] : []));
  byId("unreachable").hidden = false;
}

byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  const name = /** @type {HTMLInputElement} */ (byId("name")).value.trim();
  const hash = `#find/${encodeURIComponent(name)}`;
  if (location.hash === hash) search(name);
  else location.hash = hash;
});
byId("nodes").addEventListener("click", (event) => {
  const node = event.target instanceof HTMLElement && event.target.dataset.drain;
  if (node) drainNode(node);
});
byId("missing-nodes").addEventListener("click", (event) => {
  const node = event.target instanceof HTMLElement && event.target.dataset.forget;
  if (node) forgetNode(node);
});
byId("check-ports").addEventListener("click", checkPorts);
window.addEventListener("hashchange", showCurrentView);
document.addEventListener("visibilitychange", () => { if (!document.hidden) refreshNow(); });

fetchJson("admin/key").then((key) => {
  for (const right of key.rights) rights.add(right);
  byId("key-name").textContent = key.name;
}, () => {}).then(showCurrentView);
