// The findings of the health rules, and the members that the nodes are missing.
import { call, rights } from "./calls.js";
import { byId, html, patchChildren } from "./dom.js";
/** @import { ClusterEvent, Finding, NodeReport } from "./calls.js" */

/**
 * Groups the findings that several nodes share: they have the same rule and remedy.
 * @param {Finding[]} findings
 */
export function groupFindings(findings) {
  /** @type {Map<string, Finding[]>} */
  const groups = new Map();
  for (const finding of findings) {
    const key = `${finding.rule} ${finding.remedy}`;
    groups.set(key, [...(groups.get(key) ?? []), finding]);
  }
  return [...groups.values()];
}

/** @param {Finding[]} others The rest of a group. */
export function describeOthers(others) {
  if (!others.length) return "";
  return others[0].node ? ` (likewise ${others.map((it) => it.node).join(", ")})` : ` (and ${others.length} more)`;
}

/**
 * Shows the settings and commands of a text, which are in backticks, as code.
 * @param {string} text
 */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part)).filter(Boolean);
}

/**
 * @param {{ severity: string, title: string, description: string, remedy: string }} finding
 * @param {Finding[]} others
 */
function renderFinding({ severity, title, description, remedy }, others = []) {
  const tooltip = others.map((it) => it.description.replaceAll("`", "")).join("\n");
  const colour = { critical: "bad", info: "good" }[severity] ?? "warn";
  return html("li", { "data-severity": colour, title: tooltip },
    html("span", {}, html("strong", {}, title)),
    html("div", {}, "Cause: ", ...withCode(description + describeOthers(others))),
    html("small", {}, "Remedy: ", ...withCode(remedy)));
}

/** @param {Finding[]} findings */
export function showFindings(findings) {
  byId("checkup").hidden = false;
  const rows = groupFindings(findings).map(([first, ...others]) => renderFinding(first, others));
  patchChildren(byId("findings"), ...(rows.length ? rows : [html("li", { class: "muted" }, "No problems found.")]));
}

/** Makes each node probe the others. That opens connections, so it runs only on request. */
export async function checkPorts() {
  const list = byId("blocked-ports");
  patchChildren(list, html("li", { class: "muted" }, "Checking the ports…"));
  try {
    /** @type {{ closed: { from: string, to: string, address: string }[], missing?: string[] }} */
    const { closed, missing } = await call("closed_ports");
    const rows = closed.map(({ from, to, address }) => renderFinding({
      severity: "advice",
      title: "A firewall admits only replies",
      description: `${from} can't open a UDP connection to ${to} at ${address}`,
      remedy: `let the firewall of ${to} accept new UDP packets from ${from}, not only replies`,
    }));
    const summary = missing ? `No response from ${missing.join(", ")}.` : rows.length ? "" : "New UDP connections work in both directions.";
    patchChildren(list, ...rows, ...(summary ? [html("li", { class: "muted" }, summary)] : []));
  } catch (error) {
    patchChildren(list, html("li", { class: "bad" }, String(error)));
  }
}

/**
 * Lists the nodes that disappeared without leaving, and those for which values wait.
 * @param {NodeReport[]} nodes
 * @param {ClusterEvent[]} events
 */
export function showMissing(nodes, events) {
  const reported = new Set(nodes.flatMap((node) => node.missing ?? []));
  const awaited = new Set(nodes.flatMap((node) => node.missing_values?.nodes ?? []));
  const names = [...new Set([...reported, ...awaited])].filter((name) => nodes.every((node) => node.name !== name)).sort();
  byId("missing").hidden = !names.length;
  patchChildren(byId("missing-nodes"), ...names.map((name) => {
    const event = events.find((it) => it.alarming && it.about.startsWith("gone ") && it.text.startsWith(`${name} `));
    const details = [
      event && `${new Date(event.time_ms).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" })}: ${event.text}`,
      awaited.has(name) && "It has the latest values of some slots.",
    ];
    const forget = html("button", { class: "secondary", "data-forget": name, "aria-label": `Forget ${name}` }, "Forget…");
    return html("li", { class: "card node" },
      html("h3", {}, name, html("small", { class: "bad" }, "missing")),
      ...(rights.has("manage") && reported.has(name) ? [forget] : []),
      html("p", { class: "details" }, details.filter(Boolean).join(" ")));
  }));
}
