// The first view: whether all is well, and each node as it is now.
import { rights } from "./calls.js";
import { at, bytes, count, duration, keep, make, roundTrip, show, things } from "./dom.js";
import { drawRing, toneOf } from "./ring.js";
/** @import { ClusterEvent, Report } from "./calls.js" */
/** @import { Tone } from "./dom.js" */
/** @import { Member } from "./ring.js" */

const GONE_MS = 60_000; // How long a node that has vanished is still shown.
const DISK_BEHIND_S = 10; // A node that has written nothing for so long can't write.

/** Nodes that were there, by incarnation, with the time at which they were seen last. @type {Map<string, { node: Report, seen: number }>} */
export const known = new Map();

/**
 * The nodes of now, and those that have vanished a moment ago. A node that has left or come back isn't missed.
 * @param {Report[]} nodes
 * @param {ClusterEvent[]} events
 * @returns {Member[]}
 */
function withGone(nodes, events) {
  const now = Date.now();
  const left = new Set(events.filter((event) => !event.alarming).map((event) => event.about));
  for (const node of nodes) known.set(node.incarnation, { node, seen: now });
  const names = new Set(nodes.map((node) => node.name));
  for (const [key, { node, seen }] of known) {
    const expected = names.has(node.name) || node.state === "leaving" || left.has(`gone ${key}`);
    if ((seen < now && expected) || now - seen > GONE_MS) known.delete(key);
  }
  const all = [...known.values()].map(({ node, seen }) =>
    seen === now ? node : { ...node, gone: true, slots_owned: 0, connections: 0 });
  return all.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

/**
 * The faults of the cluster, the worst first.
 * @param {Member[]} nodes
 * @returns {{ tone: Tone, text: string }[]}
 */
function faults(nodes) {
  const there = nodes.filter((node) => !node.gone && node.state !== "silent");
  /** @type {{ tone: Tone, text: string }[]} */
  const found = [];
  for (const node of nodes) {
    if (node.gone) found.push({ tone: "bad", text: `${node.name} is gone. Its clients and channels move to other nodes.` });
    else if (node.state === "silent") found.push({ tone: "bad", text: `${node.name} doesn't answer.` });
    else if (node.serving === "no" && node.state === "up") found.push({ tone: "bad", text: `${node.name} refuses clients, because it sees too few nodes.` });
    else if (node.state === "joining") found.push({ tone: "warn", text: `${node.name} joins and copies what it will own.` });
    else if (node.state === "leaving") found.push({ tone: "warn", text: `${node.name} leaves and hands its slots over.` });
    if (node.slots_astray) found.push({ tone: "bad", text: `${node.name} may hold the only copy of some data: don't stop it now.` });
    if (node.memory_max_bytes && (node.memory_bytes ?? 0) > 0.9 * node.memory_max_bytes) found.push({ tone: "warn", text: `${node.name} is almost out of memory.` });
  }
  for (const node of there) {
    const behind = node.data_behind_s ?? 0;
    if (behind >= DISK_BEHIND_S) found.push({ tone: "bad", text: `${node.name} has written nothing to its disk for ${duration(behind)}: see its log.` });
    for (const unreached of node.checkup?.unreached ?? []) found.push({ tone: "warn", text: `Seen from ${node.name}: ${unreached}.` });
  }
  const degraded = there.filter((node) => node.serving === "degraded").map((node) => node.name);
  if (degraded.length) found.push({ tone: "warn", text: `Too few nodes are there, so new data has fewer copies than configured: ${degraded.join(", ")}.` });
  if (new Set(there.flatMap((node) => node.copies_set ?? [])).size > 1) {
    found.push({ tone: "warn", text: "Nodes are set to different numbers of copies: all go by the least." });
  }
  const moving = there.reduce((sum, node) => sum + node.slots_claiming, 0);
  if (moving) found.push({ tone: "warn", text: `New owners take over ${things(moving, "slot")}.` });
  const lacking = there.reduce((sum, node) => sum + node.slots_under_replicated, 0);
  const repairable = there.reduce((sum, node) => sum + node.slots_unrepaired, 0);
  if (lacking) {
    const next = repairable ? "copies are being made" : "start more nodes";
    found.push({ tone: "warn", text: `There are too few copies of ${things(lacking, "slot")}: ${next}.` });
  }
  if (new Set(there.filter((node) => node.state === "up").map((node) => node.view_hash)).size > 1) {
    found.push({ tone: "warn", text: "The nodes disagree about who is there. If this stays, look at the network between them." });
  }
  return found.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
}

/** @param {Member[]} nodes */
function showVerdict(nodes) {
  const alone = nodes.length === 1 && nodes[0].serving === "standalone";
  const fine = alone ? "One node serves alone, so there are no copies." : "All is well: every node serves, and all data has its copies.";
  const [worst, ...others] = faults(nodes);
  const verdict = at("verdict");
  verdict.dataset.tone = worst?.tone ?? "good";
  show(verdict, make("h1", {}, worst?.text ?? fine), make("ul", {}, ...others.map(({ text }) => make("li", {}, text))));
}

/** @param {Member[]} nodes */
function showTotals(nodes) {
  /** @param {(node: Member) => number | undefined} of */
  const sum = (of) => nodes.reduce((all, node) => all + (node.gone ? 0 : of(node) ?? 0), 0);
  const totals = [
    ["nodes", sum((node) => Number(node.state !== "silent"))],
    ["clients", sum((node) => node.connections)],
    ["messages/s to clients", sum((node) => node.messages_per_s)],
    ["commands/s from clients", sum((node) => node.commands_per_s)],
  ];
  show(at("totals"), ...totals.map(([label, number]) =>
    make("div", {}, make("dt", {}, String(label)), make("dd", {}, count(Number(number))))));
}

/**
 * @param {Member} node
 * @param {Element} [before]
 */
function showNode(node, before) {
  const card = before ?? make("article", { class: "card node" });
  const tone = toneOf(node);
  card.setAttribute("data-tone", tone);
  const state = node.gone ? "gone" : node.state === "silent" ? "doesn't answer" : node.serving === "no" && node.state === "up" ? "refuses clients" : node.state;
  const title = make("h3", {}, node.name, make("small", { class: tone }, state));
  if (node.gone || node.state === "silent") {
    show(card, title);
    return card;
  }
  const drain = make("button", { class: "quiet", "data-drain": node.name, "aria-label": `Drain ${node.name}` }, "Drain…");
  const work = make("p", { class: "work" });
  work.append(
    make("span", {}, make("b", {}, count(node.connections)), node.connections === 1 ? " client" : " clients"),
    make("span", {}, make("b", {}, count(node.messages_per_s ?? 0)), " messages/s"),
    make("span", {}, make("b", {}, count(node.slots_owned)), " slots"),
  );
  for (const [protocol, connections] of Object.entries(node.ports ?? {})) {
    work.append(make("span", {}, make("b", {}, count(connections)), ` by ${protocol}`));
  }
  if (node.memory_max_bytes !== undefined) {
    const used = node.memory_bytes ?? 0;
    const max = node.memory_max_bytes;
    work.append(make("span", {}, make("b", {}, bytes(used)), ` of ${bytes(max)}`));
  }
  const trips = Object.entries(node.round_trips_us ?? {}).sort(([, a], [, b]) => b - a);
  const far = trips.slice(0, 3).map(([name, us]) => `${roundTrip(us)} to ${name}`);
  const more = [`up for ${duration(node.uptime_s)}`, `version ${node.version}`, ...far].join(" · ");
  const parts = [title, work, make("p", { class: "more" }, more)];
  if (rights.has("manage") && node.state === "up") parts.splice(1, 0, drain);
  show(card, ...parts);
  return card;
}

/**
 * @param {Report[]} reports
 * @param {ClusterEvent[]} events
 */
export function showCluster(reports, events) {
  const nodes = withGone(reports, events);
  showVerdict(nodes);
  showTotals(nodes);
  show(at("ring"), drawRing(nodes));
  keep(at("nodes"), nodes, (node) => node.incarnation, showNode);
}

/** @param {ClusterEvent} event */
function showEvent(event) {
  const when = new Date(event.time_ms);
  const today = when.toDateString() === new Date().toDateString();
  const clock = when.toLocaleTimeString("en-GB");
  const day = when.toLocaleDateString("en-GB", { day: "numeric", month: "short" });
  const time = make("time", { datetime: when.toISOString() }, today ? clock : `${day}, ${clock}`);
  return make("li", { "data-tone": event.alarming ? "bad" : "good" }, time, make("span", {}, event.text));
}

/** @param {ClusterEvent[]} events */
export function showEvents(events) {
  const none = make("li", {}, make("span", { class: "faint" }, "Nothing has happened yet."));
  const rows = events.map(showEvent);
  show(at("latest"), ...(rows.length ? rows.slice(0, 8).map((row) => row.cloneNode(true)) : [none.cloneNode(true)]));
  show(at("all-events"), ...(rows.length ? rows : [none]));
}
