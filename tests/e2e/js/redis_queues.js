// Unmodified job queues whose scripts use several keys without a hash tag. Started as `redis_queues.js USE PORT PORT`.
// A scenario prints `ready` while jobs run; the test then kills the owner of the database, and answers with a line.
import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { createServer } from 'node:http';

const [use, ...rest] = process.argv.slice(2);
const servers = rest.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
/** Bull moves all due jobs in one script, so this is also a number of keys that the script doesn't declare. */
const BATCH = 60;
const JOBS = 3 * BATCH;
/** Longer than a test, so that a slow machine doesn't make a job count as stalled and run again. */
const LOCK_MS = 600_000;
/** Some of the libraries have no types. @type {(name: string) => Promise<any>} */
const load = async (name) => (await import(name)).default;
/** @type {(count: number) => number[]} */
const upTo = (count) => [...Array(count).keys()];

/** The numbers of the jobs that have run. @type {number[]} */
const done = [];
const progress = new EventEmitter();

/** A job's result is twice its number. @param {{ data: { number: number } }} job */
async function work(job) {
  done.push(job.data.number);
  progress.emit('job');
  return 2 * job.data.number;
}

/** @param {number} count */
async function jobsHaveRun(count) {
  while (done.length < count) await once(progress, 'job');
}

/** Adds one batch on the healthy cluster, one during the kill, and one after it.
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
  await jobsHaveRun(JOBS);
}

/** Waits until the emitters together have sent an event for each job. It starts listening when called.
 * @type {(emitters: EventEmitter[], name: string) => Promise<void>} */
function allJobsEmit(emitters, name) {
  let count = 0;
  return new Promise((resolve) => {
    for (const emitter of emitters) emitter.on(name, () => ++count === JOBS && resolve());
  });
}

/** @param {Record<string, number>} counts */
function nonZero(counts) {
  return Object.fromEntries(Object.entries(counts).filter(([, count]) => count > 0));
}

/** For Bull and BullMQ: all jobs are completed, and have their stored results. @param {any} queue */
async function assertCompleted(queue) {
  assert.deepEqual(nonZero(await queue.getJobCounts()), { completed: JOBS });
  const results = [];
  for (const job of await queue.getCompleted()) results[job.data.number] = job.returnvalue;
  assert.deepEqual(results, upTo(JOBS).map((number) => 2 * number));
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
    const queues = servers.map((redis) => new Queue('mail', { redis, stallInterval: LOCK_MS }).on('error', fail));
    const succeeded = allJobsEmit(queues, 'succeeded');
    for (const queue of queues) queue.process(2, work);
    await runBatches(async (numbers) => {
      for (const number of numbers) await queues[number % 2].createJob({ number }).save();
    });
    await succeeded;
    assert.deepEqual(nonZero(await queues[0].checkHealth()), { succeeded: JOBS, newestJob: JOBS });

    // Results aren't stored, but published to the producer.
    const producer = await new Queue('sum', { redis: servers[0], isWorker: false }).ready();
    const result = once(await producer.createJob({}).save(), 'succeeded');
    new Queue('sum', { redis: servers[1] }).process(async () => 42);
    assert.deepEqual(await result, [42]);
  },

  async bullmq() {
    const { Queue, QueueEvents, Worker } = await load('bullmq');
    const queue = new Queue('mail', { connection: servers[0] }).on('error', fail).setMaxListeners(0);
    const events = new QueueEvents('mail', { connection: servers[0], lastEventId: '0' }).on('error', fail).setMaxListeners(0);
    const announced = allJobsEmit([events], 'completed');
    const announcedIds = new Set();
    events.on('completed', (/** @type {any} */ { jobId }) => announcedIds.add(jobId));

    /** Only the last attempt of a job succeeds. @param {any} job */
    async function attempt(job) {
      if (job.attemptsMade + 1 < job.opts.attempts) throw new Error('try again');
      return work(job);
    }
    for (const connection of servers) {
      await new Worker('mail', attempt, { connection, lockDuration: LOCK_MS }).on('error', fail).waitUntilReady();
    }

    const kinds = [{}, { delay: 200 }, { priority: 3 }, { attempts: 2, backoff: 50 }];
    await runBatches((numbers) => Promise.all(numbers.map(async (number) => {
      const job = await queue.add('send', { number }, kinds[number % kinds.length]);
      assert.equal(await job.waitUntilFinished(events), 2 * number);
    })));
    await announced;
    assert.equal(announcedIds.size, JOBS);
    await assertCompleted(queue);
    assert.equal((await queue.getWorkers()).length, servers.length);
  },

  /** One page stays connected. Another leaves before the kill, and recovers its session on the other server. */
  async 'socket.io streams'() {
    const names = ['socket.io', 'socket.io-client', '@socket.io/redis-streams-adapter', 'ioredis'];
    const [{ Server }, { io }, { createAdapter }, { Redis }] = await Promise.all(names.map((name) => import(name)));
    const clients = servers.map((server) => new Redis(server).on('error', fail));
    const [sender, receiver] = clients.map((client) =>
      new Server(createServer().listen(0, '127.0.0.1'), { adapter: createAdapter(client), connectionStateRecovery: {} }));
    const [senderUrl, receiverUrl] = await Promise.all([sender, receiver].map(async ({ httpServer }) => {
      await once(httpServer, 'listening');
      return `http://127.0.0.1:${httpServer.address().port}`;
    }));
    receiver.on('connection', (/** @type {any} */ socket) => socket.join('room'));
    const [staying, leaving] = upTo(2).map(() => io(receiverUrl, { transports: ['websocket'], forceNew: true, reconnection: false }));

    // The adapter doesn't say when it has begun to read.
    const probes = setInterval(() => sender.emit('probe'), 50);
    await Promise.all([once(staying, 'probe'), once(leaving, 'probe')]);
    clearInterval(probes);

    const session = receiver.sockets.sockets.get(leaving.id);
    session.data.user = 'alice';
    leaving.io.engine.close();
    await once(session, 'disconnect');
    // The adapter doesn't wait until the session is stored. This reply arrives after that.
    await clients[1].ping();

    staying.on('job', work);
    await runBatches(async (numbers) => {
      for (const number of numbers) sender.to('room').emit('job', { data: { number } });
    });
    assert.deepEqual(done, upTo(JOBS));

    /** @type {number[]} */
    const missed = [];
    leaving.on('job', (/** @type {any} */ job) => missed.push(job.data.number));
    leaving.io.uri = senderUrl;
    const [[restored]] = await Promise.all([once(sender, 'connection'), once(leaving.connect(), 'connect')]);
    assert.deepEqual([leaving.recovered, restored.id, restored.data], [true, session.id, { user: 'alice' }]);
    receiver.to('room').emit('last');
    await once(leaving, 'last');
    assert.deepEqual(missed, upTo(JOBS));
  },

  async bull() {
    const Queue = await load('bull');
    const settings = { lockDuration: LOCK_MS, stalledInterval: LOCK_MS };
    const queues = servers.map((redis) => new Queue('mail', { prefix: 'shop', redis, settings }).on('error', fail));
    const completed = allJobsEmit(queues, 'completed');
    for (const queue of queues) queue.process(work);
    // The jobs of a batch have one timestamp, so they fall due together.
    await runBatches((numbers) => {
      const opts = { delay: 200, timestamp: Date.now() };
      return queues[0].addBulk(numbers.map((number) => ({ data: { number }, opts })));
    });
    await completed;
    await assertCompleted(queues[1]);
  },
};

await uses[use]();
assert.deepEqual(done.sort((a, b) => a - b), upTo(JOBS), 'each job runs once');
process.exit(0);
