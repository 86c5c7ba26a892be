// The Cluster and Events views: the health summary, the current state of each node, and the event log.
import { rights } from "./calls.js";
import { byId, formatBytes, formatCount, formatDuration, formatRtt, html, patchChildren, patchKeyedList, pluralize } from "./dom.js";
import { describeOthers, groupFindings, withCode } from "./findings.js";
import { drawRing, severityOf } from "./ring.js";
/** @import { ClusterEvent, Finding, NodeReport } from "./calls.js" */
/** @import { Severity } from "./dom.js" */
/** @import { Member } from "./ring.js" */

const DOWN_NODE_RETENTION_MS = 60_000; // How long a node that has disappeared is still shown.

/** Recently seen nodes by incarnation, with the time when each was last seen. @type {Map<string, { node: NodeReport, lastSeenMs: number }>} */
export const knownNodes = new Map();

/**
 * Returns the current nodes and those that recently disappeared. A node that left or restarted doesn't count as down.
 * @param {NodeReport[]} nodes
 * @param {ClusterEvent[]} events
 * @returns {Member[]}
 */
function withDownNodes(nodes, events) {
  const now = Date.now();
  const left = new Set(events.filter((event) => !event.alarming).map((event) => event.about));
  for (const node of nodes) knownNodes.set(node.incarnation, { node, lastSeenMs: now });
  const names = new Set(nodes.map((node) => node.name));
  for (const [key, { node, lastSeenMs }] of knownNodes) {
    const expected = names.has(node.name) || node.state === "leaving" || left.has(`gone ${key}`);
    if ((lastSeenMs < now && expected) || now - lastSeenMs > DOWN_NODE_RETENTION_MS) knownNodes.delete(key);
  }
  const all = [...knownNodes.values()].map(({ node, lastSeenMs }) =>
    lastSeenMs === now ? node : { ...node, down: true, slots_owned: 0, connections: 0 });
  return all.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

/**
 * Returns the problems of the cluster, the most severe first. Only the page reports down nodes and takeovers.
 * @param {Member[]} nodes
 * @param {Finding[]} warnings
 */
function findProblems(nodes, warnings) {
  /** @type {{ severity: Severity, text: string }[]} */
  const problems = nodes.filter((node) => node.down).map((node) => ({ severity: "bad", text: `${node.name} is down. Its clients and channels fail over to other nodes.` }));
  const shown = warnings.filter((warning) => warning.severity !== "info" || warning.rule === "joining_or_leaving");
  for (const [first, ...others] of groupFindings(shown)) {
    const isName = nodes.some((node) => first.description.startsWith(node.name)) || first.rule === "missing_nodes";
    const text = isName ? first.text : first.title ?? first.text;
    problems.push({ severity: first.severity === "critical" ? "bad" : "warn", text: `${text}${describeOthers(others)}.` });
  }
  const claiming = nodes.reduce((sum, node) => sum + (node.down ? 0 : node.slots_claiming), 0);
  if (claiming) problems.push({ severity: "warn", text: `New owners are taking over ${pluralize(claiming, "slot")}.` });
  return problems.sort((a, b) => Number(b.severity === "bad") - Number(a.severity === "bad"));
}

/**
 * @param {Member[]} nodes
 * @param {Finding[]} warnings
 */
function showSummary(nodes, warnings) {
  const standalone = nodes.length === 1 && nodes[0].serving === "standalone";
  const healthy = standalone ? "Healthy: one standalone node, so data is not replicated." : "Healthy: all nodes are serving, and all data is fully replicated.";
  const [worst, ...others] = findProblems(nodes, warnings);
  const summary = byId("verdict");
  summary.dataset.severity = worst?.severity ?? "good";
  patchChildren(summary, html("h1", {}, ...withCode(worst?.text ?? healthy)), html("ul", {}, ...others.map(({ text }) => html("li", {}, ...withCode(text)))));
}

/** @param {Member[]} nodes */
function showTotals(nodes) {
  /** @param {(node: Member) => number | undefined} metric */
  const sum = (metric) => nodes.reduce((total, node) => total + (node.down ? 0 : metric(node) ?? 0), 0);
  const totals = [
    ["nodes", sum((node) => Number(node.state !== "silent"))],
    ["clients", sum((node) => node.connections)],
    ["messages/s to clients", sum((node) => node.messages_per_s)],
    ["commands/s from clients", sum((node) => node.commands_per_s)],
  ];
  patchChildren(byId("totals"), ...totals.map(([label, number]) =>
    html("div", {}, html("dt", {}, String(label)), html("dd", {}, formatCount(Number(number))))));
}

/**
 * @param {Member} node
 * @param {Element} [existing]
 */
function renderNode(node, existing) {
  const card = existing ?? html("article", { class: "card node" });
  const severity = severityOf(node);
  card.setAttribute("data-severity", severity);
  const state = node.down ? "down" : node.state === "silent" ? "doesn't respond" : node.standby ? "on standby" : node.serving === "no" && node.state === "up" ? "refuses clients" : node.state;
  const title = html("h3", {}, node.name, html("small", { class: severity }, state));
  if (node.down || node.state === "silent") {
    patchChildren(card, title);
    return card;
  }
  const drain = html("button", { class: "secondary", "data-drain": node.name, "aria-label": `Drain ${node.name}` }, "Drain…");
  const stats = html("p", { class: "stats" });
  stats.append(
    html("span", {}, html("b", {}, formatCount(node.connections)), node.connections === 1 ? " client" : " clients"),
    html("span", {}, html("b", {}, formatCount(node.messages_per_s ?? 0)), " messages/s"),
    html("span", {}, html("b", {}, formatCount(node.slots_owned)), " slots"),
  );
  if (node.zone) stats.append(html("span", {}, "zone ", html("b", {}, node.zone)));
  for (const [protocol, connections] of Object.entries(node.ports ?? {})) {
    stats.append(html("span", {}, html("b", {}, formatCount(connections)), ` via ${protocol}`));
  }
  if (node.memory_max_bytes !== undefined) {
    const used = node.memory_bytes ?? 0;
    const max = node.memory_max_bytes;
    stats.append(html("span", {}, html("b", {}, formatBytes(used)), ` of ${formatBytes(max)}`));
  }
  const rtts = Object.entries(node.round_trips_us ?? {}).sort(([, a], [, b]) => b - a);
  const highestRtts = rtts.slice(0, 3).map(([name, us]) => `${formatRtt(us)} to ${name}`);
  const details = [`up for ${formatDuration(node.uptime_s)}`, `version ${node.version}`, ...highestRtts].join(" · ");
  const parts = [title, stats, html("p", { class: "details" }, details)];
  if (rights.has("manage") && node.state === "up") parts.splice(1, 0, drain);
  patchChildren(card, ...parts);
  return card;
}

/**
 * @param {NodeReport[]} reports
 * @param {Finding[]} warnings
 * @param {ClusterEvent[]} events
 */
export function showCluster(reports, warnings, events) {
  const nodes = withDownNodes(reports, events);
  showSummary(nodes, warnings);
  showTotals(nodes);
  patchChildren(byId("ring"), drawRing(nodes));
  patchKeyedList(byId("nodes"), nodes, (node) => node.incarnation, renderNode);
}

/** @param {ClusterEvent} event */
function renderEvent(event) {
  const when = new Date(event.time_ms);
  const today = when.toDateString() === new Date().toDateString();
  const timeOfDay = when.toLocaleTimeString("en-GB");
  const day = when.toLocaleDateString("en-GB", { day: "numeric", month: "short" });
  const time = html("time", { datetime: when.toISOString() }, today ? timeOfDay : `${day}, ${timeOfDay}`);
  return html("li", { "data-severity": event.alarming ? "bad" : "good" }, time, html("span", {}, ...withCode(event.text)));
}

/** @param {ClusterEvent[]} events */
export function showEvents(events) {
  const placeholder = html("li", {}, html("span", { class: "muted" }, "No events yet."));
  const rows = events.map(renderEvent);
  patchChildren(byId("latest"), ...(rows.length ? rows.slice(0, 8).map((row) => row.cloneNode(true)) : [placeholder.cloneNode(true)]));
  patchChildren(byId("all-events"), ...(rows.length ? rows : [placeholder]));
}
