// One connection of the JavaScript SDK, driven by JSON lines. It reads {"id", "do", …}, and writes {"id", "result"} or
// {"id", "error"}. It writes the SDK's events as {"kind", …}.
// Started by harness/js_client.py as `driver.js MODULE TRANSPORT`; exits when stdin closes.
import readline from 'node:readline';
import { EventSource } from 'eventsource';
import WebSocket from 'ws';

const [sdk, transport] = process.argv.slice(2);
const { Centrifuge, UnauthorizedError } = await import(sdk);
// With Protobuf, payloads are bytes. Here they always hold JSON.
const binary = sdk.endsWith('/protobuf');
const outgoing = (payload) => (binary ? new TextEncoder().encode(JSON.stringify(payload)) : payload);
const incoming = (payload) => {
  if (!binary || !payload) return payload;
  return payload.length > 0 ? JSON.parse(new TextDecoder().decode(payload)) : null;
};

const emit = (message) => process.stdout.write(JSON.stringify(message) + '\n');
const event = (kind, fields) => emit({ kind, ...fields });
let client;

const publication = (ctx, server) => ({
  channel: ctx.channel,
  data: incoming(ctx.data),
  offset: ctx.offset ?? 0,
  user: ctx.info?.user ?? null,
  tags: ctx.tags ?? {},
  server,
});

const subscribed = (ctx, server) => ({
  channel: ctx.channel,
  recoverable: ctx.recoverable,
  positioned: ctx.positioned,
  was_recovering: ctx.wasRecovering,
  recovered: ctx.recovered,
  offset: ctx.streamPosition?.offset ?? null,
  epoch: ctx.streamPosition?.epoch ?? null,
  data: incoming(ctx.data) ?? null,
  server,
});

// Returns the tokens in order, then repeats the last one.
const tokensOf = (tokens, about) => async () => {
  event('token asked', about);
  if (tokens.length === 0) throw new UnauthorizedError('no token left');
  return tokens.length > 1 ? tokens.shift() : tokens[0];
};

function watchClient() {
  client.on('connecting', (ctx) => event('connecting', { code: ctx.code, reason: ctx.reason }));
  client.on('connected', (ctx) => event('connected', { client: ctx.client, data: incoming(ctx.data) ?? null }));
  client.on('disconnected', (ctx) => event('disconnected', { code: ctx.code, reason: ctx.reason }));
  client.on('error', (ctx) => event('error', { code: ctx.error.code, reason: ctx.error.message }));
  client.on('message', (ctx) => event('message', { data: incoming(ctx.data) }));
  client.on('subscribed', (ctx) => event('subscribed', subscribed(ctx, true)));
  client.on('unsubscribed', (ctx) => event('unsubscribed', { channel: ctx.channel, code: null, server: true }));
  client.on('publication', (ctx) => event('publication', publication(ctx, true)));
}

function watchSubscription(sub) {
  const memberOf = (ctx) => ({ channel: sub.channel, user: ctx.info.user, client: ctx.info.client });
  sub.on('subscribed', (ctx) => event('subscribed', subscribed(ctx, false)));
  sub.on('unsubscribed', (ctx) => event('unsubscribed', { channel: sub.channel, code: ctx.code, reason: ctx.reason }));
  sub.on('publication', (ctx) => event('publication', publication(ctx, false)));
  sub.on('join', (ctx) => event('join', memberOf(ctx)));
  sub.on('leave', (ctx) => event('leave', memberOf(ctx)));
  sub.on('error', (ctx) => event('error', { channel: sub.channel, code: ctx.error.code, reason: ctx.error.message }));
}

const commands = {
  connect({ url, token, tokens, data, timeout = 5000 }) {
    const options = {
      websocket: WebSocket,
      eventsource: EventSource,
      emulationEndpoint: new URL('/emulation', url.replace(/^ws/, 'http')).href,
      token,
      data: data ? outgoing(data) : null,
      timeout,
      minReconnectDelay: 50,
      maxReconnectDelay: 500,
    };
    if (tokens.length > 0) options.getToken = tokensOf(tokens, {});
    const endpoint = url.replace(/^ws/, 'http').replace('websocket', transport);
    client = new Centrifuge(transport === 'websocket' ? url : [{ transport, endpoint }], options);
    watchClient();
    client.connect();
  },

  subscribe({ channel, options: { tokens, ...options } }) {
    if (tokens) options.getToken = tokensOf(tokens, { channel });
    let sub = client.getSubscription(channel);
    if (!sub) {
      sub = client.newSubscription(channel, { minResubscribeDelay: 50, maxResubscribeDelay: 500, ...options });
      watchSubscription(sub);
    }
    return new Promise((resolve, reject) => {
      const onUnsubscribed = (ctx) => { sub.off('subscribed', onSubscribed); reject({ code: ctx.code, message: ctx.reason }); };
      const onSubscribed = (ctx) => { sub.off('unsubscribed', onUnsubscribed); resolve(subscribed(ctx, false)); };
      sub.once('subscribed', onSubscribed);
      sub.once('unsubscribed', onUnsubscribed);
      sub.subscribe();
    });
  },

  unsubscribe({ channel }) {
    client.getSubscription(channel).unsubscribe();
  },

  async publish({ channel, data }) {
    await client.publish(channel, outgoing(data));
  },

  async presence({ channel }) {
    const { clients } = await client.presence(channel);
    return Object.fromEntries(Object.entries(clients).map(([id, info]) => [id, info.user ?? '']));
  },

  async presence_stats({ channel }) {
    const { numClients, numUsers } = await client.presenceStats(channel);
    return { clients: numClients, users: numUsers };
  },

  async history({ channel, options }) {
    const { publications, offset, epoch } = await client.history(channel, options);
    return {
      publications: publications.map((pub) => publication({ ...pub, channel }, false)),
      offset,
      epoch,
    };
  },

  async rpc({ method, data }) {
    return incoming((await client.rpc(method, outgoing(data))).data);
  },
};

const lines = readline.createInterface({ input: process.stdin });
lines.on('line', async (line) => {
  const { id, do: verb, ...rest } = JSON.parse(line);
  try {
    emit({ id, result: (await commands[verb](rest)) ?? null });
  } catch (error) {
    emit({ id, error: { code: error.code ?? null, message: error.message ?? String(error) } });
  }
});
lines.on('close', () => {
  client?.disconnect();
  process.exit(0);
});
