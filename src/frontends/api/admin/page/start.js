// Shows the view that the address names, and keeps it fresh while somebody sees it.
import { drainNode } from "./acts.js";
import { ask, call, rights } from "./calls.js";
import { known, showCluster, showEvents } from "./cluster.js";
import { at, make, show } from "./dom.js";
import { showLists } from "./lists.js";
import { search } from "./search.js";
/** @import { ClusterEvent, Overview } from "./calls.js" */

const VIEWS = ["cluster", "find", "top", "events"];
const CLUSTER_EVERY_MS = 1000;
const LISTS_EVERY_MS = 2500;

/** The view that the address names, and what to find there. */
function view() {
  const [name, argument = ""] = location.hash.slice(1).split("/", 2);
  try {
    return { name: VIEWS.includes(name) ? name : "cluster", argument: decodeURIComponent(argument) };
  } catch {
    // Somebody has cut the address.
    return { name: "find", argument: "" };
  }
}

function enter() {
  const { name, argument } = view();
  for (const each of VIEWS) at(each).hidden = each !== name;
  for (const link of document.querySelectorAll("nav a")) {
    if (link.getAttribute("href") === `#${name}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  if (name === "find") search(argument);
  refreshNow();
}

/** Ends the question whose answer is awaited. */
let awaited = new AbortController();
let next = 0;
/** The mark of the last answer. With it, the node waits for news before it answers. @type {string | undefined} */
let mark;
/** @type {ClusterEvent[]} */
let events = [];

/** @param {AbortSignal} signal */
async function askForCluster(signal) {
  /** @type {Overview} */
  const told = await call("overview", { mark }, signal);
  mark = told.mark;
  events = told.events ?? events;
  showCluster(told.nodes, events);
  showEvents(events);
}

async function refresh() {
  clearTimeout(next);
  awaited.abort();
  const { name } = view();
  if (document.hidden || name === "find") return;
  awaited = new AbortController();
  const { signal } = awaited;
  try {
    if (name === "top") showLists(await call("top", {}, signal));
    else await askForCluster(signal);
    at("lost").hidden = true;
  } catch {
    if (signal.aborted) return;
    mark = undefined;
    showLost();
  }
  next = window.setTimeout(refresh, name === "top" ? LISTS_EVERY_MS : CLUSTER_EVERY_MS);
}

/** Shows everything as it is now, without waiting for news. */
function refreshNow() {
  mark = undefined;
  refresh();
}

/** Says that the page's own node is away, and where others are. */
function showLost() {
  const others = [...known.values()].map(({ node }) => node).filter((node) => {
    // Nodes may serve this page at an address that only operators reach. That address isn't known.
    const own = [...known.values()].some(({ node }) => new URL(node.client_url).origin === location.origin);
    return own && new URL(node.client_url).origin !== location.origin && node.state === "up";
  });
  const links = others.flatMap((node) => [" ", make("a", { href: new URL("/admin", node.client_url).href }, node.name)]);
  at("verdict").dataset.tone = "";
  show(at("verdict"), make("h1", {}, "Nobody knows here how the cluster is now."));
  show(at("lost"), "The node of this page doesn't answer. The page tries again.", ...(links.length ? [" Other nodes:", ...links] : []));
  at("lost").hidden = false;
}

at("search").addEventListener("submit", (event) => {
  event.preventDefault();
  const name = /** @type {HTMLInputElement} */ (at("name")).value.trim();
  const hash = `#find/${encodeURIComponent(name)}`;
  if (location.hash === hash) search(name);
  else location.hash = hash;
});
at("nodes").addEventListener("click", (event) => {
  const node = event.target instanceof HTMLElement && event.target.dataset.drain;
  if (node) drainNode(node);
});
window.addEventListener("hashchange", enter);
document.addEventListener("visibilitychange", () => { if (!document.hidden) refreshNow(); });

ask("admin/key").then((key) => {
  for (const right of key.rights) rights.add(right);
  at("who").textContent = key.name;
}, () => {}).then(enter);
