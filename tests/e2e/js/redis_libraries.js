// Scenarios with unmodified libraries that use Redis between processes. Started as
// `redis_libraries.js USE PORT PORT PORT`; each port belongs to a different node. A scenario throws if it fails, and
// loads only its own libraries.
import assert from 'node:assert/strict';
import { EventEmitter, on, once } from 'node:events';
import { createServer } from 'node:http';

const [use, ...rest] = process.argv.slice(2);
const ports = rest.map(Number);
const host = '127.0.0.1';
/** Some of the libraries have no types. @type {(name: string) => Promise<any>} */
const load = (name) => import(name);
/** @type {(count: number) => number[]} */
const upTo = (count) => [...Array(count).keys()];

/** @param {number} port */
async function nodeRedis(port, options = {}) {
  const { createClient } = await load('redis');
  return createClient({ url: `redis://${host}:${port}`, ...options }).connect();
}

/** @param {object} options */
async function ioRedis(options) {
  const { Redis } = await load('ioredis');
  const client = new Redis({ host, lazyConnect: true, ...options });
  await client.connect();
  return client;
}

/** The first argument of each of the next events. It starts listening when called.
 * @type {(emitter: any, name: string, count: number) => Promise<any[]>} */
async function next(emitter, name, count) {
  const seen = [];
  for await (const [first] of on(emitter, name)) if (seen.push(first) === count) break;
  return seen;
}

/** @type {(server: import('node:http').Server) => Promise<string>} */
async function listening(server) {
  await once(server.listen(0, host), 'listening');
  return `http://${host}:${/** @type {any} */ (server.address()).port}`;
}

/** Asks the test to kill a node, and waits until it has. */
async function nodeIsKilled() {
  console.log('ready');
  await once(process.stdin, 'data');
}

/** Three servers of Socket.IO with a client each, all in one room. @param {string} adapter */
async function socketIo(adapter) {
  const [{ Server }, { io }, adapters] = await Promise.all(['socket.io', 'socket.io-client', '@socket.io/redis-adapter'].map(load));
  const instances = [];
  for (const port of ports) {
    const [pub, sub] = [await nodeRedis(port), await nodeRedis(port)];
    const http = createServer();
    const server = new Server(http, { adapter: adapters[adapter](pub, sub) });
    const client = io(await listening(http), { transports: ['websocket'] });
    const [socket] = await once(server, 'connection');
    await socket.join('room');
    // The adapter doesn't wait for its subscriptions. This reply arrives after their confirmations.
    await sub.ping();
    instances.push({ server, client, socket });
  }
  const received = instances.map(({ client }) => next(client, 'n', 100));
  // These go through two channels of Redis, and keep their order.
  for (const n of upTo(100)) (n % 2 ? instances[0].server.to('room') : instances[0].server).emit('n', n);
  for (const numbers of await Promise.all(received)) assert.deepEqual(numbers, upTo(100));
  const found = await instances[1].server.in('room').fetchSockets();
  assert.deepEqual(found.map((/** @type {any} */ { id }) => id).sort(), instances.map(({ socket }) => socket.id).sort());
  const direct = once(instances[0].client, 'bytes');
  instances[2].server.to(instances[0].socket.id).emit('bytes', Buffer.from([0, 255, 13, 10]));
  assert.deepEqual(await direct, [Buffer.from([0, 255, 13, 10])]);
}

/** @type {Record<string, () => Promise<void>>} */
const uses = {
  async ioredis() {
    const clients = await Promise.all(ports.map((port) => ioRedis({ port })));
    const [a, b, c] = clients;
    assert.equal(await a.set('io:bytes', Buffer.from([0, 255]), 'EX', 600), 'OK');
    assert.deepEqual(await b.getBuffer('io:bytes'), Buffer.from([0, 255]));
    assert.deepEqual(await c.multi().incr('io:n').expire('io:n', 600).exec(), [[null, 1], [null, 1]]);
    const tries = await Promise.all(upTo(30).map((n) => clients[n % 3].set('io:once', n, 'NX')));
    assert.deepEqual(tries.filter(Boolean), ['OK']);
    assert.equal(await a.get('io:once'), String(tries.indexOf('OK')));
    await c.psubscribe('io:[ab]*');
    const message = once(c, 'pmessage');
    await a.publish('io:all', 'hello');
    assert.deepEqual(await message, ['io:[ab]*', 'io:all', 'hello']);
  },

  async 'node-redis'() {
    const [a, b, c] = await Promise.all(ports.map((port, at) => nodeRedis(port, { RESP: at ? 3 : 2 })));
    await a.mSet(upTo(40).flatMap((n) => [`nr:${n}`, `${n}`]));
    const keys = [];
    for await (const some of b.scanIterator({ MATCH: 'nr:*', COUNT: 1000 })) keys.push(...some);
    assert.deepEqual(new Set(keys), new Set(upTo(40).map((n) => `nr:${n}`)));
    await b.watch('nr:1');
    await c.incr('nr:1');
    await assert.rejects(b.multi().set('nr:1', 'late').exec(), /watched keys has been changed/);
    assert.deepEqual(await a.mGet(['nr:1', 'nr:none']), ['2', null]);
    const events = new EventEmitter();
    await c.subscribe('nr', (/** @type {string} */ text) => events.emit('message', text));
    const received = next(events, 'message', 50);
    await Promise.all(upTo(50).map((n) => a.publish('nr', `${n}`)));
    assert.deepEqual((await received).map(Number), upTo(50));
    // In RESP3, a subscribed connection may still send other commands.
    assert.equal(await c.get('nr:2'), '2');
  },

  'socket.io': () => socketIo('createAdapter'),
  'socket.io sharded': () => socketIo('createShardedAdapter'),

  async 'graphql-redis-subscriptions'() {
    const { RedisPubSub } = await load('graphql-redis-subscriptions');
    const [a, b, c] = ports.map((port) => new RedisPubSub({ connection: { host, port } }));
    const events = new EventEmitter();
    await b.subscribe('post.added', (/** @type {object} */ post) => events.emit('exact', post));
    await c.subscribe('post.*', (/** @type {object} */ post) => events.emit('pattern', post), { pattern: true });
    const received = Promise.all([next(events, 'exact', 2), next(events, 'pattern', 3)]);
    for (const [id, topic] of ['post.added', 'user.added', 'post.edited', 'post.added'].entries()) await a.publish(topic, { id });
    assert.deepEqual(await received, [[{ id: 0 }, { id: 3 }], [{ id: 0 }, { id: 2 }, { id: 3 }]]);
  },

  async 'resumable-stream'() {
    const { createResumableStreamContext } = await load('resumable-stream');
    /** @param {number} port */
    const context = async (port) =>
      createResumableStreamContext({ waitUntil() {}, publisher: await nodeRedis(port), subscriber: await nodeRedis(port) });
    const [a, b] = await Promise.all(ports.slice(0, 2).map(context));
    const answer = new TransformStream();
    const writer = answer.writable.getWriter();
    const first = (await a.resumableStream('answer', () => answer.readable)).getReader();
    await writer.write('one ');
    assert.equal((await first.read()).value, 'one ');
    const resumed = await b.resumableStream('answer', () => assert.fail('it is made once'));
    await writer.write('two');
    await writer.close();
    let text = '';
    for await (const chunk of resumed) text += chunk;
    assert.equal(text, 'one two');
  },

  async 'connect-redis'() {
    const [{ default: express }, { default: session }, { RedisStore }] = await Promise.all(['express', 'express-session', 'connect-redis'].map(load));
    const stores = await Promise.all(ports.map(async (port) => new RedisStore({ client: await nodeRedis(port) })));
    const sites = await Promise.all(stores.map((store) => {
      const app = express().use(session({ store, secret: 'for tests', resave: false, saveUninitialized: false }));
      app.get('/', (/** @type {any} */ request, /** @type {any} */ response) => {
        request.session.visits = (request.session.visits ?? 0) + 1;
        response.json(request.session.visits);
      });
      return listening(createServer(app));
    }));
    let cookie = '';
    for (const n of upTo(6)) {
      const response = await fetch(sites[n % 3], { headers: { cookie } });
      cookie ||= response.headers.getSetCookie()[0].split(';')[0];
      assert.equal(await response.json(), n + 1);
    }
    assert.equal(await stores[1].length(), 1);
    await stores[2].clear();
    assert.equal(await (await fetch(sites[0], { headers: { cookie } })).json(), 1);
  },

  async hocuspocus() {
    const [{ Hocuspocus }, { Redis }] = await Promise.all(['@hocuspocus/server', '@hocuspocus/extension-redis'].map(load));
    const events = new EventEmitter();
    const editors = [];
    for (const port of ports) {
      // It is called only while the extension holds its lock.
      const onStoreDocument = async (/** @type {any} */ { document }) => events.emit('stored', String(document.getText('text')));
      const server = new Hocuspocus({ quiet: true, debounce: 0, onStoreDocument, extensions: [new Redis({ host, port })] });
      editors.push(await server.openDirectConnection('notes'));
    }
    const texts = editors.map((editor) => editor.document.getText('text'));
    const changed = texts.map((text) => new Promise((done) => text.observe(done)));
    const stored = once(events, 'stored');
    await editors[0].transact(() => texts[0].insert(0, 'hello'));
    assert.deepEqual(await stored, ['hello']);
    await Promise.all(changed);
    assert.deepEqual(texts.map(String), ['hello', 'hello', 'hello']);
  },

  async redlock() {
    const { default: Redlock } = await load('redlock');
    const clients = await Promise.all(ports.map((port) => ioRedis({ port })));
    const [a, b, c] = clients.map((client) => new Redlock([client], { retryCount: 0 }));
    const held = await a.lock('red:lock', 60_000);
    await assert.rejects(b.lock('red:lock', 60_000), /attempts to lock/);
    await held.extend(600_000);
    assert.ok((await clients[1].pttl('red:lock')) > 60_000);
    await held.unlock();
    const tries = await Promise.allSettled([a, b, c].map((redlock) => redlock.lock('red:lock', 60_000)));
    assert.equal(tries.filter(({ status }) => status === 'fulfilled').length, 1);
  },

  async 'rate-limiter-flexible'() {
    const { RateLimiterRedis } = (await load('rate-limiter-flexible')).default;
    const clients = await Promise.all(ports.map((port) => ioRedis({ port })));
    const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 40, duration: 600 }));
    const tries = await Promise.allSettled(upTo(60).map((n) => limiters[n % 3].consume('alice')));
    const counts = tries.map((it) => (it.status === 'fulfilled' ? it.value : it.reason).consumedPoints);
    assert.deepEqual(counts.sort((x, y) => x - y), upTo(60).map((n) => n + 1));
    assert.equal(tries.filter(({ status }) => status === 'fulfilled').length, 40);
  },

  // The test kills the node of the first port.
  async 'ioredis by sentinel'() {
    const options = { name: 'mymaster', sentinels: ports.map((port) => ({ host, port })) };
    const [client, listener] = [await ioRedis(options), await ioRedis(options)];
    for (const each of [client, listener]) each.on('error', () => {});
    assert.equal(client.stream.remotePort, ports[0]);
    await listener.subscribe('sentinel:news');
    await Promise.all(upTo(50).map((n) => client.set(`sentinel:${n}`, n)));
    const back = new Promise((done) => listener.once('ready', done));
    await nodeIsKilled();
    assert.deepEqual((await client.mget(upTo(50).map((n) => `sentinel:${n}`))).map(Number), upTo(50));
    assert.notEqual(client.stream.remotePort, ports[0]);
    await back;
    // The client has resubscribed automatically; this reply arrives after the confirmation.
    await listener.ping();
    const message = once(listener, 'message');
    await client.publish('sentinel:news', 'still here');
    assert.deepEqual(await message, ['sentinel:news', 'still here']);
  },

  // The test kills the master.
  async 'ioredis by cluster'() {
    const { Cluster } = await load('ioredis');
    const [client, listener] = upTo(2).map(() => new Cluster(ports.map((port) => ({ host, port }))).on('error', () => {}));
    const key = (/** @type {number} */ n) => `cluster:${ports}:${n}`;
    await Promise.all(upTo(50).map((n) => client.set(key(n), n)));
    await listener.subscribe(key(0));
    await nodeIsKilled();
    assert.deepEqual((await Promise.all(upTo(50).map((n) => client.get(key(n))))).map(Number), upTo(50));
    assert.equal(await client.eval("return redis.call('incr', KEYS[1])", 1, key(7)), 8);
    // The listener may have lost its node, and has no event for its new subscription.
    const message = once(listener, 'message');
    setInterval(() => client.publish(key(0), 'still here'), 50);
    assert.deepEqual(await message, [key(0), 'still here']);
  },
};

await uses[use]();
process.exit(0);
