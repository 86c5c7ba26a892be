declare global {
  /**
   * Makes a page get the events that it has missed while it was disconnected from Orbweb. If they are no longer in the
   * history, their channel emits `pusher:gap`.
   *
   * @param client An instance of Laravel Echo or of pusher-js, before it has subscribed.
   */
  function orbwebResume(client: { connector: unknown } | { send_event: unknown }): void;
}

export {};
