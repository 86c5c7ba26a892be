// Unmodified job queues whose scripts use several keys without a hash tag. Started as `redis_queues.js USE PORT PORT`.
// A scenario prints `ready` while jobs run; the test then kills the owner of the database, and answers with a line.
import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { createServer } from 'node:http';

const [use, ...rest] = process.argv.slice(2);
const servers = rest.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
/** Bull moves all due jobs in one script, so this is also a number of keys that the script doesn't declare. */
const BATCH = 60;
/** Some of the libraries have no types. @type {(name: string) => Promise<any>} */
const load = async (name) => (await import(name)).default;
/** @type {(count: number) => number[]} */
const upTo = (count) => [...Array(count).keys()];

/** The numbers of the jobs that have run. @type {number[]} */
const done = [];
const progress = new EventEmitter();

/** @param {{ data: { number: number } }} job */
async function work(job) {
  done.push(job.data.number);
  progress.emit('job');
}

/** @param {number} count */
async function jobsHaveRun(count) {
  while (done.length < count) await once(progress, 'job');
}

/** Adds one batch on the healthy cluster, one during the kill, and one after it. Each job must run once.
 * @param {(numbers: number[]) => Promise<unknown>} add */
async function runBatches(add) {
  const batch = (/** @type {number} */ index) => add(upTo(BATCH).map((n) => index * BATCH + n));
  await batch(0);
  await jobsHaveRun(BATCH);
  const duringKill = batch(1);
  await jobsHaveRun(BATCH + 1);
  console.log('ready');
  await Promise.all([duringKill, once(process.stdin, 'data')]);
  await batch(2);
  await jobsHaveRun(3 * BATCH);
  assert.deepEqual(done.sort((a, b) => a - b), upTo(3 * BATCH));
}

/** @param {Error} error */
function fail(error) {
  console.error(error);
  process.exit(1);
}

/** @type {Record<string, () => Promise<void>>} */
const uses = {
  async 'bee-queue'() {
    const Queue = await load('bee-queue');
    const queues = servers.map((redis) => new Queue('mail', { redis }).on('error', fail));
    for (const queue of queues) queue.process(2, work);
    await runBatches(async (numbers) => {
      for (const number of numbers) await queues[number % 2].createJob({ number }).save();
    });
  },

  async bullmq() {
    const { Queue, QueueEvents, Worker } = await load('bullmq');
    const queue = new Queue('mail', { connection: servers[0] }).on('error', fail).setMaxListeners(0);
    const events = new QueueEvents('mail', { connection: servers[0], lastEventId: '0' }).on('error', fail).setMaxListeners(0);
    const double = async (/** @type {any} */ job) => work(job).then(() => 2 * job.data.number);
    for (const connection of servers) new Worker('mail', double, { connection }).on('error', fail);
    await runBatches((numbers) => Promise.all(numbers.map(async (number) => {
      const job = await queue.add('send', { number }, { delay: (number % 3) * 100 });
      assert.equal(await job.waitUntilFinished(events), 2 * number);
    })));
    assert.equal((await queue.getWorkers()).length, servers.length);
  },

  /** A page that is away during a broadcast gets it when it returns. */
  async 'socket.io streams'() {
    const names = ['socket.io', 'socket.io-client', '@socket.io/redis-streams-adapter', 'ioredis'];
    const [{ Server }, { io }, { createAdapter }, { Redis }] = await Promise.all(names.map((name) => import(name)));
    const [sender, receiver] = servers.map((redis) =>
      new Server(createServer().listen(0, '127.0.0.1'), { adapter: createAdapter(new Redis(redis)), connectionStateRecovery: {} }));
    await once(receiver.httpServer, 'listening');
    const page = io(`http://127.0.0.1:${receiver.httpServer.address().port}`, { transports: ['websocket'] }).on('job', work);
    // The adapter doesn't say when it has begun to read.
    const probes = setInterval(() => sender.emit('probe'), 50);
    await once(page, 'probe');
    clearInterval(probes);
    await runBatches(async (numbers) => {
      if (numbers[0] === 2 * BATCH) {
        await jobsHaveRun(2 * BATCH);
        page.io.engine.close();
      }
      for (const number of numbers) sender.emit('job', { data: { number } });
    });
    assert.ok(page.recovered);
  },

  async bull() {
    const Queue = await load('bull');
    const queues = servers.map((redis) => new Queue('mail', { prefix: 'shop', redis }).on('error', fail));
    for (const queue of queues) queue.process(work);
    // The jobs of a batch have one timestamp, so they fall due together.
    await runBatches((numbers) => {
      const opts = { delay: 200, timestamp: Date.now() };
      return queues[0].addBulk(numbers.map((number) => ({ data: { number }, opts })));
    });
  },
};

await uses[use]();
process.exit(0);
