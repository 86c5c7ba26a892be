// The view that finds a user or a channel.
import { disconnectUser, sendTest } from "./acts.js";
import { call, rights } from "./calls.js";
import { at, bytes, count, duration, linkTo, make, things } from "./dom.js";
/** @import { Connection, Found, FoundChannel, FoundUser, Publication } from "./calls.js" */

/** @param {string} text */
function shorten(text) {
  return text.length > 600 ? `${text.slice(0, 600)}…` : text;
}

/** @param {Connection} connection */
function showConnection(connection) {
  const device = [connection.app_name || "unnamed client", connection.app_version].filter(Boolean).join(" ");
  const waits = connection.unread_bytes ? `, ${bytes(connection.unread_bytes)} waiting` : "";
  const since = `${duration(connection.connected_ms_ago / 1000)} on ${connection.node}${waits}`;
  const channels = Object.keys(connection.state.channels).sort();
  return make("li", { class: "card" },
    make("div", { class: "pair" },
      make("b", {}, device), make("span", {}, since)),
    make("div", { class: "faint" }, `${connection.transport} · ${connection.client}`),
    make("div", { class: "channels" }, ...channels.slice(0, 50).map(linkTo),
      ...(channels.length > 50 ? [`and ${count(channels.length - 50)} more`] : [])));
}

/** @param {FoundUser} found */
function showUser(found) {
  const here = found.online || found.connections.length > 0;
  const seen = found.last_seen_ms_ago === undefined ? "away" : `away for ${duration(found.last_seen_ms_ago / 1000)}`;
  const title = make("div", { class: "title" },
    make("h2", {}, found.user, " ", make("small", { class: here ? "good" : "faint" }, here ? "online" : seen)));
  if (rights.has("manage") && found.connections.length) {
    title.append(make("button", { class: "quiet", click: () => disconnectUser(found.user) }, "Disconnect…"));
  }
  return make("section", { class: "rows" }, title,
    make("p", { class: "faint" }, things(found.connections.length, "connection")),
    make("ul", { class: "rows" }, ...found.connections.map(showConnection)),
    ...(found.inbox ? [showKept("Last messages in the inbox", found.inbox.publications)] : []));
}

/**
 * The end of a history.
 * @param {string} title
 * @param {Publication[]} publications
 */
function showKept(title, publications) {
  const rows = publications.map(({ offset, data, info }) => make("li", { class: "publication" },
    make("span", { class: "faint" }, `№ ${count(offset)}`),
    make("div", {}, make("code", {}, shorten(JSON.stringify(data))), info ? make("span", { class: "faint" }, ` from ${info.user}`) : "")));
  const none = make("p", { class: "faint" }, "None are kept now.");
  return make("div", { class: "card" }, make("h3", {}, title), rows.length ? make("ul", {}, ...rows) : none);
}

/** The users among some subscribers, each with the number of devices. @param {FoundChannel} found */
function showSubscribers({ clients, subscribers }) {
  /** @type {Map<string, number>} */
  const devices = new Map();
  for (const { user } of subscribers) devices.set(user, (devices.get(user) ?? 0) + 1);
  const users = [...devices].map(([user, number]) => make("span", {},
    user ? linkTo(user) : "anonymous", number > 1 ? ` on ${number} devices` : ""));
  const more = Math.max(0, clients - subscribers.length);
  return make("div", { class: "channels" }, ...users, ...(more ? [`and ${things(more, "more client")}`] : []));
}

/** @param {string} channel */
function testButton(channel) {
  if (!rights.has("publish")) return [];
  return [make("button", { class: "quiet", click: () => sendTest(channel) }, "Send a test message…")];
}

/** @param {FoundChannel} found */
function showChannel(found) {
  const title = make("div", { class: "title" }, make("h2", {}, found.channel), ...testButton(found.channel));
  const nodes = Object.entries(found.nodes).map(([node, clients]) => `${count(clients)} on ${node}`).join(", ");
  return make("section", { class: "rows" }, title,
    make("div", {},
      make("p", {}, things(found.clients, "subscriber"), nodes ? make("span", { class: "faint" }, `: ${nodes}`) : ""),
      showSubscribers(found)),
    ...(found.publications ? [showKept("Last publications", found.publications)] : []));
}

/**
 * @param {string} name
 * @param {Found} found
 */
function showFound(name, found) {
  const parts = [];
  if (!found.user && !found.channel) {
    const none = found.missing?.length ? `No node that answers knows ${name}.` : `Nobody uses the name ${name} now.`;
    parts.push(make("div", { class: "title" }, make("h2", {}, none), ...(found.unused ? testButton(name) : [])));
  }
  if (found.similar.length) {
    parts.push(make("section", {}, make("h3", {}, "Similar names"),
      make("div", { class: "similar" }, ...found.similar.map(linkTo))));
  }
  if (found.hints.length && (found.user || found.channel || !found.similar.length)) {
    parts.push(make("section", { class: "hints" }, make("h3", {}, "Why messages may not arrive"),
      make("ul", {}, ...found.hints.map((hint) => make("li", {}, hint)))));
  }
  if (found.user) parts.push(showUser(found.user));
  if (found.channel) parts.push(showChannel(found.channel));
  if ((found.user || found.channel) && found.owner) {
    const copies = found.followers.length ? `${found.followers.join(" and ")} hold${found.followers.length === 1 ? "s" : ""} a copy` : "there is no copy";
    parts.push(make("p", { class: "faint" }, `${found.owner} decides for this name, and ${copies}.`));
  }
  at("found").replaceChildren(...parts);
}

/** @param {string} name */
export async function search(name) {
  const field = /** @type {HTMLInputElement} */ (at("name"));
  field.value = name;
  if (!name) {
    at("found").replaceChildren();
    return field.focus();
  }
  try {
    const found = await call("find", { name });
    if (field.value === name) showFound(name, found);
  } catch (error) {
    at("found").replaceChildren(make("p", { class: "bad" }, String(error)));
  }
}
