// Many connections of the JavaScript SDK in one process, with the SDK's own reconnect backoff.
// Started by harness/fleet.py as `fleet.js URL CHANNEL`, with the connection tokens as one JSON line; exits when stdin
// closes. Reports in JSON lines when a client loses and regains its subscription, and which publications all clients
// have received.
import readline from 'node:readline';
import WebSocket from 'ws';
import { Centrifuge } from 'centrifuge';

// Downtime is counted in timer ticks of this process. On a busy machine, ticks run slower than the clock, so time in
// which this process wasn't scheduled doesn't count as downtime.
const BEAT_S = 0.05;
let beats = 0;
setInterval(() => {
  beats += 1;
}, BEAT_S * 1000);

/** @param {Record<string, unknown>} message */
const emit = (message) => process.stdout.write(`${JSON.stringify(message)}\n`);
const [url, channel] = process.argv.slice(2);
/** Publication data → the number of clients that have received it.
 * @type {Map<unknown, number>} */
const received = new Map();

/** @param {string} token @param {number} client @param {number} all */
function connect(token, client, all) {
  const centrifuge = new Centrifuge(url, { websocket: WebSocket, token });
  const subscription = centrifuge.newSubscription(channel);
  let since = beats;
  centrifuge.on('error', ({ error }) => emit({ kind: 'error', client, code: error.code, reason: error.message }));
  subscription.on('subscribing', ({ code, reason }) => {
    since = beats;
    emit({ kind: 'away', client, code, reason });
  });
  subscription.on('subscribed', () => emit({ kind: 'back', client, after_s: (beats - since) * BEAT_S }));
  subscription.on('publication', ({ data }) => {
    received.set(data, (received.get(data) ?? 0) + 1);
    if (received.get(data) === all) emit({ kind: 'received', data });
  });
  subscription.subscribe();
  centrifuge.connect();
}

const lines = readline.createInterface({ input: process.stdin });
lines.once('line', (line) => {
  /** @type {string[]} */
  const tokens = JSON.parse(line);
  for (const [client, token] of tokens.entries()) connect(token, client, tokens.length);
});
lines.on('close', () => process.exit(0));
