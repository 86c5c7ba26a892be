// The chat backend. It needs only Node.js 18 or newer: node chat.mjs
import { createHmac, randomUUID, timingSafeEqual } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

const page = readFileSync(new URL("chat.html", import.meta.url));
const secret = readFileSync("secret", "utf8").trim();
const nodes = ["localhost:8001", "localhost:8002"];
const logins = new Map(); // user names by cookie

// Calls the server API, on the next node after a failure. The idempotency keys of the callers make that safe.
async function call(method, params) {
  for (let attempt = 0; attempt < 10; attempt++) {
    const request = { method: "POST", headers: { "X-API-Key": secret }, body: JSON.stringify(params) };
    const response = fetch(`http://${nodes[attempt % nodes.length]}/api/${method}`, request);
    const reply = await response.then((it) => it.json()).catch(() => ({}));
    if (reply.result) return;
  }
  throw new Error(`${method} has failed on all nodes`);
}

const publish = (channel, data) => call("publish", { channel, data, idempotency_key: randomUUID() });

// Sends "@name message" to the inboxes of that user and of the sender.
async function sendPrivate(user, text) {
  const to = /^@(\w{1,30}) .{1,500}$/.exec(text)?.[1];
  if (to) await call("send", { users: [to, user], data: { from: user, text }, idempotency_key: randomUUID() });
  return Boolean(to);
}

// Publishes word by word, as a language model would.
async function streamAnswer(user) {
  const channel = `answer:${randomUUID()}#${user}`;
  await call("session_set", { user, key: "answer", value: channel });
  for (let word = 1; word <= 1000; word++) {
    await publish(channel, { text: `word${word} ` });
    await sleep(10);
  }
}

const hooks = {
  connect(_, user) {
    if (!user) return { disconnect: { code: 4501, reason: "log in first" } };
    return { result: { user, channels: ["chat:lobby"] } };
  },
  publish({ user, data }) {
    const text = String(data.text ?? "").trim();
    if (!text || text.length > 500) return { error: { code: 400, message: "the message must have 1 to 500 characters" } };
    return { result: { data: { from: user, text } } };
  },
  async events({ events }) {
    for (const { type, user } of events) {
      if (["online", "offline"].includes(type)) await publish("chat:lobby", { from: "server", text: `${user} is ${type}` });
    }
    return {};
  },
};

function hasValidSignature(header = "t=0,v1=", body) {
  const { t, v1 } = Object.fromEntries(header.split(",").map((part) => part.split("=")));
  const expected = createHmac("sha256", secret).update(`${t}.`).update(body).digest();
  const actual = Buffer.from(v1, "hex");
  const equal = actual.length === expected.length && timingSafeEqual(actual, expected);
  return equal && Math.abs(Date.now() / 1000 - t) < 60;
}

createServer(async (request, response) => {
  const body = Buffer.concat(await request.toArray());
  const user = logins.get(/(?:^|; )login=([^;]+)/.exec(request.headers.cookie ?? "")?.[1]);
  if (request.url === "/ask" && user) {
    streamAnswer(user).catch(console.error);
    return response.writeHead(204).end();
  }
  if (request.url === "/send") {
    const isSent = user && (await sendPrivate(user, body.toString()).catch(console.error));
    return response.writeHead(isSent ? 204 : 400).end();
  }
  if (request.url === "/login") {
    const [cookie, name] = [randomUUID(), new URLSearchParams(body.toString()).get("name")];
    if (!/^\w{1,30}$/.test(name ?? "")) return response.writeHead(400).end();
    logins.set(cookie, name);
    const headers = { Location: "/", "Set-Cookie": `login=${cookie}; HttpOnly; SameSite=Lax` };
    return response.writeHead(303, headers).end();
  }
  const hook = hooks[request.url.replace("/hooks/", "")];
  if (!hook) return response.writeHead(200, { "Content-Type": "text/html" }).end(page);
  if (!hasValidSignature(request.headers["x-orbweb-signature"], body)) return response.writeHead(403).end();
  const reply = await Promise.resolve(hook(JSON.parse(body), user)).catch(console.error);
  if (!reply) return response.writeHead(503).end();
  response.writeHead(200, { "Content-Type": "application/json" }).end(JSON.stringify(reply));
}).listen(3000, "127.0.0.1");
