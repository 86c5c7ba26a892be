// The Cluster and Events views: the health summary, the current state of each node, and the event log.
import { rights } from "./calls.js";
import { byId, formatBytes, formatCount, formatDuration, formatRtt, html, patchChildren, patchKeyedList, pluralize } from "./dom.js";
import { drawRing, severityOf } from "./ring.js";
/** @import { ClusterEvent, HealthWarning, NodeReport } from "./calls.js" */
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

/** @param {string} text */
const capitalize = (text) => text[0].toUpperCase() + text.slice(1);

/**
 * The health rules that the page shows. Each formats its affected nodes, or the texts of its warnings.
 * @type {Record<string, (nodes: Member[], texts: string[]) => string[]>}
 */
const RULE_FORMATS = {
  unresponsive: (_, texts) => texts,
  no_quorum: (_, texts) => texts.map(capitalize),
  missing_nodes: (_, texts) => texts,
  missing_values: (_, texts) => texts.map(capitalize),
  not_serving: (_, texts) => texts,
  impaired: (_, texts) => texts,
  single_zone: (_, texts) => texts.map(capitalize),
  joining_or_leaving: (_, texts) => texts,
  orphaned_replicas: (nodes) => nodes.map((node) => `${node.name} may have the only replica of some data: don't stop it yet`),
  low_memory: (nodes) => nodes.map((node) => `${node.name} is almost out of memory`),
  disk_lag: (nodes) => nodes.map((node) => `${node.name} has written nothing to its disk for ${formatDuration(node.data_behind_s ?? 0)}: see its log`),
  dial_failures: (_, texts) => texts.map(capitalize),
  certificates: (_, texts) => texts.map(capitalize),
  degraded: (nodes) => [`Too few nodes are up, so new data has fewer replicas than configured: ${nodes.map((node) => node.name).join(", ")}`],
  copies_mismatch: () => ["Nodes have different values of `copies`, and the smallest applies"],
  under_replicated: (nodes) => {
    const slots = pluralize(nodes.reduce((sum, node) => sum + node.slots_under_replicated, 0), "slot");
    const isRepairing = nodes.some((node) => node.slots_unrepaired || node.serving === "full");
    return [`There are too few replicas of ${slots}: ${isRepairing ? "repair is in progress" : "add nodes"}`];
  },
  settings_mismatch: (_, texts) => texts,
  view_mismatch: () => ["The nodes disagree on the cluster membership. If this persists, check the network between them"],
};

/**
 * Returns the problems of the cluster, the most severe first. Only the page reports down nodes and takeovers.
 * @param {Member[]} nodes
 * @param {HealthWarning[]} warnings
 */
function findProblems(nodes, warnings) {
  /** @type {{ severity: Severity, text: string }[]} */
  const problems = nodes.filter((node) => node.down).map((node) => ({ severity: "bad", text: `${node.name} is down. Its clients and channels fail over to other nodes.` }));
  for (const [rule, format] of Object.entries(RULE_FORMATS)) {
    const found = warnings.filter((warning) => warning.rule === rule);
    if (!found.length) continue;
    const affected = nodes.filter((node) => found.some((warning) => warning.node === node.name));
    const severity = found[0].severity === "critical" ? "bad" : "warn";
    for (const text of format(affected, found.map((warning) => warning.text))) problems.push({ severity, text: `${text}.` });
  }
  const claiming = nodes.reduce((sum, node) => sum + (node.down ? 0 : node.slots_claiming), 0);
  if (claiming) problems.push({ severity: "warn", text: `New owners are taking over ${pluralize(claiming, "slot")}.` });
  return problems.sort((a, b) => Number(b.severity === "bad") - Number(a.severity === "bad"));
}

/**
 * @param {Member[]} nodes
 * @param {HealthWarning[] | undefined} warnings An older node behind the same load balancer sends none.
 */
function showSummary(nodes, warnings) {
  const standalone = nodes.length === 1 && nodes[0].serving === "standalone";
  const healthy = standalone ? "Healthy: one standalone node, so data is not replicated." : "Healthy: all nodes are serving, and all data is fully replicated.";
  const [worst, ...others] = warnings ? findProblems(nodes, warnings) : [{ severity: "", text: "The state of the cluster is unknown." }];
  const summary = byId("verdict");
  summary.dataset.severity = worst?.severity ?? "good";
  patchChildren(summary, html("h1", {}, worst?.text ?? healthy), html("ul", {}, ...others.map(({ text }) => html("li", {}, text))));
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
 * @param {HealthWarning[] | undefined} warnings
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
  return html("li", { "data-severity": event.alarming ? "bad" : "good" }, time, html("span", {}, event.text));
}

/** @param {ClusterEvent[]} events */
export function showEvents(events) {
  const placeholder = html("li", {}, html("span", { class: "muted" }, "No events yet."));
  const rows = events.map(renderEvent);
  patchChildren(byId("latest"), ...(rows.length ? rows.slice(0, 8).map((row) => row.cloneNode(true)) : [placeholder.cloneNode(true)]));
  patchChildren(byId("all-events"), ...(rows.length ? rows : [placeholder]));
}
