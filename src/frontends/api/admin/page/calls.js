// Calls the server API with the session's key, and names what it answers.

/**
 * @typedef {object} Report
 * @property {string} name
 * @property {string} incarnation
 * @property {"joining" | "up" | "leaving" | "silent"} state
 * @property {"full" | "standalone" | "degraded" | "no"} serving
 * @property {string} client_url
 * @property {number} slots_owned
 * @property {number} slots_claiming
 * @property {number} slots_under_replicated
 * @property {number} slots_unrepaired
 * @property {number} slots_astray
 * @property {number} connections
 * @property {Record<string, number>} [ports]
 * @property {number} uptime_s
 * @property {string} version
 * @property {string} view_hash
 * @property {number} [copies_set]
 * @property {number} [data_behind_s]
 * @property {{ unreached?: string[] }} [checkup]
 * @property {number} [memory_bytes]
 * @property {number} [memory_max_bytes]
 * @property {number} [commands_per_s]
 * @property {number} [messages_per_s]
 * @property {Record<string, number>} [round_trips_us]
 */

/** @typedef {{ time_ms: number, node: string, alarming: boolean, about: string, text: string }} ClusterEvent */

/**
 * @typedef {object} Lists
 * @property {{ channel: string, per_minute: number }[]} busiest
 * @property {{ channel: string, clients: number }[]} rooms
 * @property {{ channel: string, publications: number, bytes: number }[]} histories
 * @property {{ client: string, user: string, node: string, unread_bytes: number, stuck: boolean }[]} slow_clients
 * @property {{ cause: string, fault: string, count: number, lately: number, detail: string }[]} refusals
 * @property {{ protocol: string, node: string, address: string, name: string, library: string, key: string, age_s: number, commands: number }[]} [processes]
 * @property {string[]} [missing]
 */

/**
 * @typedef {object} Connection
 * @property {string} client
 * @property {string} app_name
 * @property {string} app_version
 * @property {string} transport
 * @property {string} node
 * @property {number} connected_ms_ago
 * @property {number} [unread_bytes]
 * @property {{ channels: Record<string, object> }} state
 */

/** @typedef {{ nodes: Report[], events?: ClusterEvent[], mark: string }} Overview */
/** @typedef {{ offset: number, data: unknown, info?: { user: string } }} Publication */
/** @typedef {{ offset: number, publications: Publication[] }} Kept */
/** @typedef {{ user: string, client: string, node: string }} Subscriber */

/**
 * @typedef {object} FoundUser
 * @property {string} user
 * @property {boolean} online
 * @property {number} [last_seen_ms_ago]
 * @property {Connection[]} connections
 * @property {Kept} [inbox]
 */

/**
 * @typedef {object} FoundChannel
 * @property {string} channel
 * @property {number} clients
 * @property {Record<string, number>} nodes
 * @property {Subscriber[]} subscribers Some of them.
 * @property {number} [offset]
 * @property {Publication[]} [publications]
 */

/**
 * @typedef {object} Found
 * @property {string} [owner]
 * @property {string[]} followers
 * @property {FoundUser} [user]
 * @property {FoundChannel} [channel]
 * @property {boolean} unused Whether a channel may have this name, and nobody is known to use it.
 * @property {string[]} similar
 * @property {string[]} hints
 * @property {string[]} [missing]
 */

// Nodes give each other up to a second, and a channel whose owner just died waits for the next one.
const CALL_TIMEOUT_MS = 8000;

/** @type {Set<string>} */
export const rights = new Set();

/**
 * @param {string} path
 * @param {RequestInit} options
 */
export async function ask(path, options = {}) {
  const signals = [AbortSignal.timeout(CALL_TIMEOUT_MS), ...(options.signal ? [options.signal] : [])];
  const answer = await fetch(path, { ...options, signal: AbortSignal.any(signals) });
  // The session is over, or the key was removed: the form for a key is there now.
  if (answer.status === 401) location.reload();
  return await answer.json();
}

/**
 * Calls a method of the server API. Throws what the node answers instead of a result.
 * @param {string} method
 * @param {object} body
 * @param {AbortSignal} [signal] Ends the call early.
 * @returns {Promise<any>}
 */
export async function call(method, body = {}, signal = undefined) {
  const headers = { "content-type": "application/json" };
  const reply = await ask(`admin/api/${method}`, { method: "POST", headers, body: JSON.stringify(body), signal });
  if (reply.error) throw new Error(reply.error.message);
  return reply.result;
}
