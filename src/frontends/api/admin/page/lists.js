// The Top view: rankings of channels, clients, refusals, processes and databases.
import { byId, formatBytes, formatCount, formatDuration, html, isolate, linkTo, patchChildren, pluralize } from "./dom.js";
/** @import { TopLists } from "./calls.js" */

/**
 * @template T
 * @param {string} title
 * @param {string} emptyText
 * @param {T[]} items
 * @param {(item: T) => number} size
 * @param {(item: T) => [Node, string, string?]} row Returns the label, the value and an optional detail line.
 */
function renderList(title, emptyText, items, size, row, rowsMax = 10) {
  const maxSize = Math.max(1, ...items.map(size));
  const rows = items.slice(0, rowsMax).map((item) => {
    const [label, value, detail] = row(item);
    const listItem = html("li", {}, label, html("span", { class: "value" }, value), ...(detail ? [html("small", {}, detail)] : []));
    listItem.style.setProperty("--share", String(size(item) / maxSize));
    return listItem;
  });
  return html("section", { class: "card" }, html("h3", {}, title),
    rows.length ? html("ol", {}, ...rows) : html("p", { class: "muted" }, emptyText));
}

/** @param {NonNullable<TopLists["processes"]>} processes */
function renderProcesses(processes) {
  return renderList("Busiest processes", "", processes, (it) => it.commands, (it) => [
    html("span", {}, isolate(it.name || it.address), ` on ${it.node}`),
    pluralize(it.commands, "command"),
    [it.protocol, it.library, it.name && it.address, it.key && `key ${it.key}`, `connected for ${formatDuration(it.age_s)}`].filter(Boolean).join(", "),
  ]);
}

/** @param {NonNullable<TopLists["databases"]>} databases */
function renderDatabases(databases) {
  return renderList("Databases", "", databases, (it) => it.bytes,
    (it) => [html("span", {}, `Database ${it.database}`), `${pluralize(it.keys, "key")}, ${formatBytes(it.bytes)}`], databases.length);
}

/** @param {TopLists} lists */
export function showLists(lists) {
  const missing = lists.missing?.length ? `Not included, because these nodes don't respond: ${lists.missing.join(", ")}.` : "";
  patchChildren(byId("top-note"), missing);
  patchChildren(byId("lists"),
    renderList("Busiest channels", "No recent publications.", lists.busiest, (it) => it.per_minute,
      (it) => [linkTo(it.channel), `${formatCount(it.per_minute)} per minute`]),
    renderList("Largest channels", "No channel has subscribers.", lists.rooms, (it) => it.clients,
      (it) => [linkTo(it.channel), pluralize(it.clients, "client")]),
    renderList("Slowest clients", "No client has a backlog on a node. Bytes in flight on the network aren't counted.", lists.slow_clients, (it) => it.unread_bytes,
      (it) => [
        html("div", {}, it.user ? linkTo(it.user) : "anonymous", html("small", {}, `on ${it.node}${it.stuck ? ", stalled" : ""}`)),
        `${formatBytes(it.unread_bytes)} unread`,
      ]),
    renderList("Refused clients", "No client was refused.", lists.refusals, (it) => it.lately || it.count / 1e9,
      (it) => [html("span", {}, it.cause), `${formatCount(it.lately)} in the last 10 min, ${formatCount(it.count)} total`, [it.fault, it.detail].filter(Boolean).join(": ")]),
    renderList("Largest histories", "No channel has publications in its history.", lists.histories, (it) => it.bytes,
      (it) => [linkTo(it.channel), `${pluralize(it.publications, "publication")}, ${formatBytes(it.bytes)}`]),
    ...(lists.databases ? [renderDatabases(lists.databases)] : []),
    ...(lists.processes ? [renderProcesses(lists.processes)] : []));
}
