// The Find view: looks up a user, a channel or a key.
import { disconnectUser, sendTestMessage } from "./acts.js";
import { call, rights } from "./calls.js";
import { byId, formatBytes, formatCount, formatDuration, html, isolate, linkTo, pluralize } from "./dom.js";
/** @import { Connection, SearchResult, ChannelResult, UserResult, Publication, ValueInfo } from "./calls.js" */

/** @param {string} text */
function truncate(text) {
  return text.length > 600 ? `${text.slice(0, 600)}…` : text;
}

/** @param {Connection} connection */
function renderConnection(connection) {
  const device = [connection.app_name || "unnamed client", connection.app_version].filter(Boolean).join(" ");
  const backlog = connection.unread_bytes ? `, ${formatBytes(connection.unread_bytes)} unread` : "";
  const since = `${formatDuration(connection.connected_ms_ago / 1000)} on ${connection.node}${backlog}`;
  const channels = Object.keys(connection.state.channels).sort();
  return html("li", { class: "card" },
    html("div", { class: "pair" },
      html("b", {}, isolate(device)), html("span", {}, since)),
    html("div", { class: "muted" }, `${connection.transport} · ${connection.client}`),
    html("div", { class: "channels" }, ...channels.slice(0, 50).map(linkTo),
      ...(channels.length > 50 ? [`and ${formatCount(channels.length - 50)} more`] : [])));
}

/** @param {UserResult} result */
function renderUser(result) {
  const online = result.online || result.connections.length > 0;
  const offlineText = result.last_seen_ms_ago === undefined ? "offline" : `offline for ${formatDuration(result.last_seen_ms_ago / 1000)}`;
  const title = html("div", { class: "title" },
    html("h2", {}, isolate(result.user), " ", html("small", { class: online ? "good" : "muted" }, online ? "online" : offlineText)));
  if (rights.has("manage") && result.connections.length) {
    title.append(html("button", { class: "secondary", click: () => disconnectUser(result.user) }, "Disconnect…"));
  }
  return html("section", { class: "rows" }, title,
    html("p", { class: "muted" }, pluralize(result.connections.length, "connection")),
    html("ul", { class: "rows" }, ...result.connections.map(renderConnection)),
    ...(result.inbox ? [renderHistory("Latest messages in the inbox", result.inbox.publications)] : []));
}

/**
 * Renders the latest publications of a history.
 * @param {string} title
 * @param {Publication[]} publications
 */
function renderHistory(title, publications) {
  const rows = publications.map(({ offset, data, info }) => html("li", { class: "publication" },
    html("span", { class: "muted" }, `#${formatCount(offset)}`),
    html("div", {}, html("code", {}, truncate(JSON.stringify(data))), info ? html("span", { class: "muted" }, " from ", isolate(info.user)) : "")));
  const emptyText = html("p", { class: "muted" }, "The history is empty.");
  return html("div", { class: "card" }, html("h3", {}, title), rows.length ? html("ul", {}, ...rows) : emptyText);
}

/** Renders the users in the sample of subscribers, each with its number of devices. @param {ChannelResult} result */
function renderSubscribers({ clients, subscribers }) {
  /** @type {Map<string, number>} */
  const devices = new Map();
  for (const { user } of subscribers) devices.set(user, (devices.get(user) ?? 0) + 1);
  const users = [...devices].map(([user, number]) => html("span", {},
    user ? linkTo(user) : "anonymous", number > 1 ? ` on ${number} devices` : ""));
  const more = Math.max(0, clients - subscribers.length);
  return html("div", { class: "channels" }, ...users, ...(more ? [`and ${pluralize(more, "more client")}`] : []));
}

/** @param {string} channel */
function testButton(channel) {
  if (!rights.has("publish")) return [];
  return [html("button", { class: "secondary", click: () => sendTestMessage(channel) }, "Send a test message…")];
}

/** @param {ChannelResult} result */
function renderChannel(result) {
  const title = html("div", { class: "title" }, html("h2", {}, result.channel), ...testButton(result.channel));
  const nodes = Object.entries(result.nodes).map(([node, clients]) => `${formatCount(clients)} on ${node}`).join(", ");
  return html("section", { class: "rows" }, title,
    html("div", {},
      html("p", {}, pluralize(result.clients, "subscriber"), nodes ? html("span", { class: "muted" }, `: ${nodes}`) : ""),
      renderSubscribers(result)),
    ...(result.publications ? [renderHistory("Latest publications", result.publications)] : []));
}

/**
 * @param {string} name
 * @param {ValueInfo[]} values
 */
function renderValues(name, values) {
  const rows = values.map(({ database, kind, length, ttl_ms }) => {
    const size = kind === "string" ? formatBytes(length) : pluralize(length, "member");
    const ttl = ttl_ms === undefined ? "no TTL" : `expires in ${formatDuration(ttl_ms / 1000)}`;
    return html("li", { class: "card" }, `Database ${database}: ${kind === "zset" ? "sorted set" : kind}, ${size}, ${ttl}`);
  });
  return html("section", { class: "rows" }, html("h2", {}, name), html("ul", { class: "rows" }, ...rows));
}

/**
 * @param {string} name
 * @param {SearchResult} result
 * @param {ValueInfo[]} values
 */
function showSearchResult(name, result, values) {
  if (values.length && !result.user && !result.channel) return byId("found").replaceChildren(renderValues(name, values));
  const parts = values.length ? [renderValues(name, values)] : [];
  if (!result.user && !result.channel) {
    const emptyText = result.missing?.length ? `No responding node knows ${name}.` : `No active user or channel is named ${name}.`;
    parts.push(html("div", { class: "title" }, html("h2", {}, emptyText), ...(result.unused ? testButton(name) : [])));
  }
  if (result.similar.length) {
    parts.push(html("section", {}, html("h3", {}, "Similar names"),
      html("div", { class: "similar" }, ...result.similar.map(linkTo))));
  }
  if (result.hints.length && (result.user || result.channel || !result.similar.length)) {
    parts.push(html("section", { class: "hints" }, html("h3", {}, "Why messages may not arrive"),
      html("ul", {}, ...result.hints.map((hint) => html("li", {}, hint)))));
  }
  if (result.user) parts.push(renderUser(result.user));
  if (result.channel) parts.push(renderChannel(result.channel));
  if ((result.user || result.channel) && result.owner) {
    const followers = result.followers.length ? `Replicated to ${result.followers.join(" and ")}.` : "Not replicated.";
    parts.push(html("p", { class: "muted" }, `Owner: ${result.owner}. ${followers}`));
  }
  byId("found").replaceChildren(...parts);
}

/** The name of the latest search. Responses for other names are late, and aren't shown. */
let currentName = "";

/** @param {string} name */
export function search(name) {
  const field = /** @type {HTMLInputElement} */ (byId("name"));
  field.value = name;
  currentName = name;
  if (!name) field.focus();
  refreshSearch();
}

/** Repeats the latest search. It leaves the input field alone, because the operator may be typing. */
export async function refreshSearch() {
  const name = currentName;
  if (!name) return byId("found").replaceChildren();

  try {
    const result = await call("find", { name });
    if (currentName === name) showSearchResult(name, result, []);
    const { values } = await call("value_info", { key: name }).catch(() => ({ values: [] }));
    if (currentName === name && values.length) showSearchResult(name, result, values);
  } catch (error) {
    if (currentName === name) byId("found").replaceChildren(html("p", { class: "bad" }, String(error)));
  }
}
