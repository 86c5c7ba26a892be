// Unmodified job queues whose scripts use several keys without a hash tag. Started as `redis_queues.js USE PORT PORT`.
// A scenario prints `ready` while jobs run; the test then kills the owner of the database, and answers with a line.
import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';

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
