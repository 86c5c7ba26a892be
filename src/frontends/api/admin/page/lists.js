// The view with the greatest of everything.
import { at, bytes, count, duration, linkTo, make, show, things } from "./dom.js";
/** @import { Lists } from "./calls.js" */

/**
 * @template T
 * @param {string} title
 * @param {string} none
 * @param {T[]} all
 * @param {(item: T) => number} size
 * @param {(item: T) => [Node, string, string?]} row What stands on the left and on the right, and below both.
 */
function showList(title, none, all, size, row) {
  const most = Math.max(1, ...all.map(size));
  const rows = all.slice(0, 10).map((item) => {
    const [left, right, below] = row(item);
    const line = make("li", {}, left, make("span", { class: "figure" }, right), ...(below ? [make("small", {}, below)] : []));
    line.style.setProperty("--share", String(size(item) / most));
    return line;
  });
  return make("section", { class: "card" }, make("h3", {}, title),
    rows.length ? make("ol", {}, ...rows) : make("p", { class: "faint" }, none));
}

/** @param {NonNullable<Lists["processes"]>} processes */
function showProcesses(processes) {
  return showList("Busiest processes", "", processes, (it) => it.commands, (it) => [
    make("span", {}, `${it.name || it.address} on ${it.node}`),
    things(it.commands, "command"),
    [it.protocol, it.library, it.name && it.address, it.key && `key ${it.key}`, `for ${duration(it.age_s)}`].filter(Boolean).join(", "),
  ]);
}

/** @param {Lists} lists */
export function showLists(lists) {
  const missing = lists.missing?.length ? `Not counted, because they don't answer: ${lists.missing.join(", ")}.` : "";
  show(at("top-note"), missing);
  show(at("lists"),
    showList("Busiest channels", "Nothing is published now.", lists.busiest, (it) => it.per_minute,
      (it) => [linkTo(it.channel), `${count(it.per_minute)} a minute`]),
    showList("Largest rooms", "No channel has subscribers.", lists.rooms, (it) => it.clients,
      (it) => [linkTo(it.channel), things(it.clients, "client")]),
    showList("Slowest clients", "Nothing waits in the nodes for a client. What the network still carries isn't counted.", lists.slow_clients, (it) => it.unread_bytes,
      (it) => [
        make("div", {}, it.user ? linkTo(it.user) : "anonymous", make("small", {}, `on ${it.node}${it.stuck ? ", takes nothing" : ""}`)),
        `${bytes(it.unread_bytes)} waiting`,
      ]),
    showList("Refused clients", "No client was refused.", lists.refusals, (it) => it.lately || it.count / 1e9,
      (it) => [make("span", {}, it.cause), `${count(it.lately)} lately, ${count(it.count)} in all`, [it.fault, it.detail].filter(Boolean).join(": ")]),
    showList("Biggest histories", "No channel keeps publications.", lists.histories, (it) => it.bytes,
      (it) => [linkTo(it.channel), `${things(it.publications, "publication")}, ${bytes(it.bytes)}`]),
    ...(lists.processes ? [showProcesses(lists.processes)] : []));
}
