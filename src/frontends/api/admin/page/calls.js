// Calls the server API with the session's key, and defines the types of its responses.

/**
 * @typedef {object} NodeReport
 * @property {string} name
 * @property {string} incarnation
 * @property {"joining" | "up" | "leaving" | "silent"} state
 * @property {"full" | "standalone" | "degraded" | "no"} serving
 * @property {string} client_url
 * @property {string} [zone]
 * @property {boolean} [standby]
 * @property {number} slots_owned
 * @property {number} slots_claiming
 * @property {number} slots_under_replicated
 * @property {number} slots_unrepaired
 * @property {number} connections
 * @property {Record<string, number>} [ports]
 * @property {number} uptime_s
 * @property {string} version
 * @property {number} [data_behind_s]
 * @property {number} [memory_bytes]
 * @property {number} [memory_max_bytes]
 * @property {number} [commands_per_s]
 * @property {number} [messages_per_s]
 * @property {Record<string, number>} [round_trips_us]
 * @property {string[]} [missing]
 * @property {{ nodes: string[] }} [missing_values]
 */

/** @typedef {{ time_ms: number, node: string, alarming: boolean, about: string, text: string }} ClusterEvent */

/**
 * @typedef {object} TopLists
 * @property {{ channel: string, per_minute: number }[]} busiest
 * @property {{ channel: string, clients: number }[]} rooms
 * @property {{ channel: string, publications: number, bytes: number }[]} histories
 * @property {{ client: string, user: string, node: string, unread_bytes: number, stuck: boolean }[]} slow_clients
 * @property {{ cause: string, fault: string, count: number, lately: number, detail: string }[]} refusals
 * @property {{ protocol: string, node: string, address: string, name: string, library: string, key: string, age_s: number, commands: number }[]} [processes]
 * @property {{ database: number, keys: number, bytes: number }[]} [databases]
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

/** @typedef {{ rule: string, severity: "info" | "advice" | "warning" | "critical", node?: string, title: string, text: string, description: string, remedy: string }} Finding */
/** @typedef {{ time_ms: number, clients: number, messages_per_s: number, memory_bytes: number, latency_us?: number }} Sample */
/** @typedef {{ nodes: { node: string, samples: Sample[] }[], missing?: string[] }} Timeline */
/** @typedef {{ nodes: NodeReport[], warnings: Finding[], findings: Finding[], events?: ClusterEvent[], mark: string }} Overview */
/** @typedef {{ offset: number, data: unknown, info?: { user: string } }} Publication */
/** @typedef {{ offset: number, publications: Publication[] }} ChannelHistory */
/** @typedef {{ database: number, kind: string, length: number, ttl_ms?: number }} ValueInfo */
/** @typedef {{ user: string, client: string, node: string }} Subscriber */

/**
 * @typedef {object} UserResult
 * @property {string} user
 * @property {boolean} online
 * @property {number} [last_seen_ms_ago]
 * @property {Connection[]} connections
 * @property {ChannelHistory} [inbox]
 */

/**
 * @typedef {object} ChannelResult
 * @property {string} channel
 * @property {number} clients
 * @property {Record<string, number>} nodes
 * @property {Subscriber[]} subscribers A sample of the subscribers.
 * @property {number} [offset]
 * @property {Publication[]} [publications]
 */

/**
 * @typedef {object} SearchResult
 * @property {string} [owner]
 * @property {string[]} followers
 * @property {UserResult} [user]
 * @property {ChannelResult} [channel]
 * @property {boolean} unused Whether the name is a valid channel name that isn't known to be in use.
 * @property {string[]} similar
 * @property {string[]} hints
 * @property {string[]} [missing]
 */

// Covers a request between nodes (up to a second) and the failover of a channel whose owner just died.
const CALL_TIMEOUT_MS = 8000;

/** @type {Set<string>} */
export const rights = new Set();

/**
 * @param {string} path
 * @param {RequestInit} options
 */
export async function fetchJson(path, options = {}) {
  const signals = [AbortSignal.timeout(CALL_TIMEOUT_MS), ...(options.signal ? [options.signal] : [])];
  const response = await fetch(path, { ...options, signal: AbortSignal.any(signals) });
  // The session has expired, or its key was removed. Reloading shows the login form.
  if (response.status === 401) location.reload();
  return await response.json();
}

/**
 * Calls a method of the server API. Throws if the node returns an error.
 * @param {string} method
 * @param {object} body
 * @param {AbortSignal} [signal] Cancels the call.
 * @returns {Promise<any>}
 */
export async function call(method, body = {}, signal = undefined) {
  const headers = { "content-type": "application/json" };
  const reply = await fetchJson(`admin/api/${method}`, { method: "POST", headers, body: JSON.stringify(body), signal });
  if (reply.error) throw new Error(reply.error.message);
  return reply.result;
}
