// Makes Laravel Echo and pusher-js get the events that they have missed while they were disconnected from Orbweb.
// Load this file with <script> or `import`, and call `orbwebResume(Echo)` or `orbwebResume(pusher)`.

/**
 * The parts of pusher-js that this script uses.
 * @typedef {object} PusherClient
 * @property {(event: string, data: object, channel?: string) => boolean} send_event
 * @property {(name: string) => PusherChannel | undefined} channel
 * @property {() => PusherChannel[]} allChannels
 * @property {{ socket_id?: string, bind_global(listener: (kind: string, message: PusherMessage) => void): unknown }} connection
 *
 * @typedef {{ subscribed: boolean, bind(event: string, listener: (error?: { status?: number }) => void): unknown }} PusherChannel
 *
 * @typedef {{ event: string, channel?: string, data: { epoch?: string, offset?: number, next?: number, code?: number } }} PusherMessage
 *
 * The position of the page in one channel.
 * @typedef {object} ChannelPosition
 * @property {string} [epoch] Missing if the position is unknown.
 * @property {number} [offset]
 * @property {number} [next] The offset of the event that follows.
 * @property {boolean} [isTracked] Whether the node sends positions in the present subscription.
 */

(() => {
  /** How many connections are remembered, so that `toOthers()` still excludes this page. */
  const SOCKET_IDS_MAX = 8;
  /** The error with which the backend closes the connections of a user. */
  const UNAUTHORIZED = 4009;

  /** @type {WeakSet<PusherClient>} */
  const enabled = new WeakSet();

  /**
   * @param {ChannelPosition} position
   * @param {PusherMessage} message
   */
  function advance(position, { event, data }) {
    if (event === "pusher_internal:position") {
      position.isTracked ||= data.epoch !== undefined;
      position.epoch = data.epoch ?? position.epoch;
      position.offset = data.offset ?? position.offset;
      position.next = data.next;
    } else if (!/^pusher(_internal)?:/.test(event)) {
      // Without positions, the page can't say that it has this event, and would get it again.
      position.epoch = position.isTracked ? position.epoch : undefined;
      position.offset = position.next ?? position.offset;
      position.next = undefined;
    }
  }

  /**
   * Whether an authorization has failed without a decision: the application was unreachable or overloaded.
   * @param {number | undefined} status
   */
  function isOutage(status) {
    return status !== undefined && (status === 0 || status === 408 || status === 429 || status >= 500);
  }

  /** @param {PusherClient} pusher */
  function enable(pusher) {
    // The library makes a new object for a channel that the page has left and joined again. That one starts anew.
    /** @type {WeakMap<object, ChannelPosition>} */
    const positions = new WeakMap();

    /** A page that was refused isn't entitled to what follows, so it gets a gap when it is admitted again. */
    const forget = (/** @type {PusherChannel} */ channel) => positions.has(channel) && positions.set(channel, {});

    /** @param {PusherChannel} channel */
    function track(channel) {
      positions.set(channel, {});
      channel.bind("pusher:subscription_error", (error) => isOutage(error?.status) || forget(channel));
    }

    pusher.allChannels().filter((channel) => channel.subscribed).forEach(track);
    let socketIds = pusher.connection.socket_id ? [pusher.connection.socket_id] : [];

    // Global listeners run first, so an exception in the application's listener doesn't affect the position.
    pusher.connection.bind_global((kind, message) => {
      if (kind === "connected" && pusher.connection.socket_id) {
        socketIds = [...socketIds, pusher.connection.socket_id].slice(-SOCKET_IDS_MAX);
      }

      if (kind === "message" && message.event === "pusher:error" && message.data?.code === UNAUTHORIZED) {
        pusher.allChannels().forEach(forget);
      }

      const channel = kind === "message" && message.channel && pusher.channel(message.channel);
      if (!channel) return;
      if (message.event === "pusher_internal:subscription_succeeded" && !positions.has(channel)) track(channel);
      const position = positions.get(channel);
      if (position) advance(position, message);
    });

    const send = pusher.send_event.bind(pusher);
    pusher.send_event = (event, data, name) => {
      const channel = event === "pusher:subscribe" && "channel" in data && pusher.channel(String(data.channel));
      if (!channel) return send(event, data, name);

      const position = positions.get(channel);
      const lastSeen = position && { epoch: position.epoch, offset: position.offset };
      if (position) positions.set(channel, { ...lastSeen });
      return send(event, { ...data, resume: { socket_ids: socketIds, last_seen: lastSeen } }, name);
    };
  }

  /** @param {Partial<PusherClient> & { connector?: { pusher?: Partial<PusherClient> } }} client */
  function orbwebResume(client) {
    const found = client?.connector?.pusher ?? client;
    if (typeof found?.send_event !== "function") {
      throw new TypeError("orbwebResume needs an instance of pusher-js, or of Echo with the broadcaster reverb or pusher");
    }

    const pusher = /** @type {PusherClient} */ (found);
    if (!enabled.has(pusher)) enable(pusher);
    enabled.add(pusher);
  }

  Object.assign(globalThis, { orbwebResume });
})();
