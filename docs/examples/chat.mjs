// The chat backend. It needs only Node.js 18 or newer: node chat.mjs
import { createHmac, randomUUID, timingSafeEqual } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";

const page = readFileSync(new URL("chat.html", import.meta.url));
const secret = readFileSync("secret", "utf8").trim();
const { NODE: node = "http://localhost:8000", PORT: port = 3000 } = process.env;
const sessions = new Map(); // user names by session cookie

// Publishes to all subscribers of the lobby through the server API.
const publish = (data) =>
  fetch(`${node}/api/publish`, {
    method: "POST",
    headers: { "X-API-Key": secret, "Content-Type": "application/json" },
    body: JSON.stringify({ channel: "chat:lobby", data }),
  });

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
      if (["online", "offline"].includes(type)) await publish({ from: "server", text: `${user} is ${type}` });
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
  if (request.url === "/login") {
    const cookie = randomUUID();
    sessions.set(cookie, new URLSearchParams(body.toString()).get("name"));
    const headers = { Location: "/", "Set-Cookie": `login=${cookie}; HttpOnly; SameSite=Lax` };
    return response.writeHead(303, headers).end();
  }
  const hook = hooks[request.url.replace("/hooks/", "")];
  if (!hook) return response.writeHead(200, { "Content-Type": "text/html" }).end(page);
  if (!hasValidSignature(request.headers["x-orbweb-signature"], body)) return response.writeHead(403).end();
  const login = /(?:^|; )login=([^;]+)/.exec(request.headers.cookie ?? "")?.[1];
  const reply = await hook(JSON.parse(body), sessions.get(login));
  response.writeHead(200, { "Content-Type": "application/json" }).end(JSON.stringify(reply));
}).listen(port, "127.0.0.1");
