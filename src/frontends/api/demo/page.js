"use strict";
// The demo chat: its strings, a minimal client for the Centrifuge protocol v2 (JSON), and the user interface.
const ROOM = "chat:lobby";
const BACKOFF_MS = { initial: 150, max: 3000 };
const REPLY_TIMEOUT_MS = 10000;
const PRESENCE_INTERVAL_MS = 20000;
const byId = (id) => document.getElementById(id);
// Commas separate users in a channel name, so they are escaped.
const inboxOf = (user) => "#" + user.replace(/&(?=(amp;)*comma;)/g, "&amp;").replaceAll(",", "&comma;");
// Other applications may publish any JSON value.
const textOf = (data) => (typeof data?.text === "string" ? data.text : JSON.stringify(data?.text ?? data));
// Isolates a user's text, so that its writing direction doesn't affect the text beside it. Characters that would end the
// isolation or reverse the text are shown as escapes.
const escapeControl = (control) => `\\u${control.charCodeAt(0).toString(16)}`;
const isolate = (text) => `\u2068${text.replace(/[\u2029-\u202e\u2066-\u2069]/g, escapeControl)}\u2069`;

// All visible strings, as [English, Chinese]. `translate` fills in the {placeholders}.
const STRINGS = {
  demo: ["demo", "演示"],
  title: ["Orbweb demo", "Orbweb 演示"],
  youAre: ["You are ", "你是 "],
  onNode: [" on node ", "，所在节点 "],
  offline: ["offline", "未连接"],
  connecting: ["connecting …", "正在连接…"],
  reconnecting: ["reconnecting …", "正在重连…"],
  connected: ["connected", "已连接"],
  refused: ["refused: {reason}", "连接被拒绝：{reason}"],
  loginTitle: ["Choose a user name", "请输入用户名"],
  loginHint: [
    "Any name works: this cluster runs in development mode, which doesn't authenticate users.",
    "用户名可以任意填写：集群运行在开发模式下，不验证用户身份。",
  ],
  nameHint: ["a name in any language", "用户名可以使用任何语言"],
  join: ["Join", "进入"],
  messages: ["Messages", "消息列表"],
  noMessages: ["No messages yet.", "还没有消息。"],
  recipient: ["To", "发送给"],
  everyone: ["everyone", "所有人"],
  message: ["Message", "消息"],
  typeMessage: ["Type a message", "输入消息"],
  send: ["Send", "发送"],
  online: ["Online", "在线用户"],
  nodes: ["Nodes", "节点"],
  failoverHint: [
    "Open another node in a second window as a different user. Kill a node: its clients fail over to the next one.",
    "在新窗口里打开另一个节点，用不同的用户名进入。杀掉一个节点，它的客户端会自动连接到其它节点。",
  ],
  you: ["you", "你"],
  ownUser: ["{user} (you)", "{user}（你）"],
  server: ["server", "服务端"],
  joining: ["joining", "正在加入"],
  leaving: ["leaving", "正在退出"],
  silent: ["not responding", "无响应"],
  userJoined: ["{user} joined", "{user} 进入了聊天室"],
  userLeft: ["{user} left", "{user} 离开了聊天室"],
  moved: ["Moved from node {from} to {to}.", "已从节点 {from} 切换到 {to}。"],
  recovered: ["Missed messages recovered: {count}.", "已补收断线期间的 {count} 条消息。"],
  roomGap: ["Some room messages may be missing.", "聊天室的部分消息可能已丢失。"],
  inboxGap: ["Some direct messages may be missing.", "部分私聊消息可能已丢失。"],
  roundTrip: ["round trip: {ms} ms", "往返耗时 {ms} ms"],
  sendFailed: ["“{text}” may not have been sent: {reason}", "“{text}”可能没有发送成功：{reason}"],
  timedOut: ["the request timed out", "请求超时"],
  connectionLost: ["the connection was lost", "连接已断开"],
};
const IS_CHINESE = /^zh\b/i.test(navigator.languages[0] ?? "");
const translate = (key, values) => STRINGS[key][IS_CHINESE ? 1 : 0].replace(/\{(\w+)\}/g, (_, name) => values[name]);

// In the HTML, `data-text` names the string for an element's text, and `data-title` etc. the one for that attribute.
function translatePage() {
  document.documentElement.lang = IS_CHINESE ? "zh-Hans" : "en";
  document.title = translate("title");
  for (const element of document.querySelectorAll("[data-text]")) element.textContent = translate(element.dataset.text);
  for (const attribute of ["aria-label", "placeholder", "title"]) {
    for (const element of document.querySelectorAll(`[data-${attribute}]`)) {
      element.setAttribute(attribute, translate(element.getAttribute(`data-${attribute}`)));
    }
  }
  byId("messages").dataset.emptyText = translate("noMessages");
}

class Client {
  constructor(user, handlers) {
    Object.assign(this, { user, handlers, urls: [location.origin], urlIndex: 0, attempts: 0, lastId: 0 });
    this.pending = new Map();
    this.positions = {}; // channel → {epoch, offset}: the last received position
  }

  connect() {
    this.handlers.state("connecting");
    const url = this.urls[this.urlIndex % this.urls.length];
    this.url = url;
    const socket = new WebSocket(url.replace(/^http/, "ws") + "/connection/websocket");
    this.socket = socket;
    this.resetPingTimeout(10);
    socket.onopen = () => this.handshake();
    socket.onmessage = async (event) => {
      this.resetPingTimeout(this.ping);
      for (const line of event.data.split("\n").filter(Boolean)) {
        this.handleReply(JSON.parse(line));
        await null; // lets the caller handle a reply before the pushes that follow it
      }
    };
    socket.onclose = (event) => { if (socket === this.socket) this.handleClose(event); };
  }

  async handshake() {
    const inbox = inboxOf(this.user);
    const subs = this.positions[inbox] ? { [inbox]: { recover: true, ...this.positions[inbox] } } : {};
    try {
      const connectResult = await this.call("connect", { data: { user: this.user }, name: "demo", subs });
      Object.assign(this, { attempts: 0, ping: connectResult.ping, pong: connectResult.pong });
      this.handlers.connected(connectResult);
      for (const [channel, reply] of Object.entries(connectResult.subs || {})) this.handleSubscribed(channel, reply);
      const position = this.positions[ROOM];
      const recovery = position ? { recover: true, ...position } : {};
      this.handleSubscribed(ROOM, await this.call("subscribe", { channel: ROOM, ...recovery }));
    } catch (error) {
      this.handlers.note(error.message, true);
      this.socket.close();
    }
  }

  handleSubscribed(channel, reply) {
    const missed = reply.publications || [];
    // The reply has the position before its publications, and each of them advances it.
    if (reply.recoverable) this.positions[channel] = { epoch: reply.epoch, offset: reply.offset || 0 };
    missed.forEach((pub) => this.handlePush({ channel, pub }));
    this.handlers.subscribed(channel, reply, missed.length);
  }

  handleReply(reply) {
    if (reply.id) {
      const call = this.pending.get(reply.id);
      this.pending.delete(reply.id);
      if (!call) return;
      if (reply.error) call.reject(new Error(`${reply.error.message} (${reply.error.code})`));
      else call.resolve(reply[call.method] || {});
    } else if (reply.push) {
      this.handlePush(reply.push);
    } else if (this.pong) {
      this.socket.send("{}");
    }
  }

  handlePush({ channel, pub, join, leave, subscribe, unsubscribe, disconnect }) {
    if (pub) {
      const position = this.positions[channel];
      if (position && pub.offset) this.positions[channel] = { epoch: pub.epoch || position.epoch, offset: pub.offset };
      this.handlers.publication(channel, pub);
    } else if (subscribe?.recoverable) {
      this.positions[channel] = { epoch: subscribe.epoch, offset: subscribe.offset || 0 };
    } else if (join || leave) {
      this.handlers.presence(channel, (join || leave).info, Boolean(join));
    } else if (unsubscribe && unsubscribe.code >= 2500) {
      const request = { channel, recover: Boolean(this.positions[channel]), ...this.positions[channel] };
      this.call("subscribe", request).then((reply) => this.handleSubscribed(channel, reply), () => this.socket.close());
    } else if (disconnect) {
      this.socket.close();
    }
  }

  call(method, request) {
    const id = ++this.lastId;
    const result = new Promise((resolve, reject) => {
      this.pending.set(id, { method, resolve, reject });
      setTimeout(() => this.pending.delete(id) && reject(new Error(translate("timedOut"))), REPLY_TIMEOUT_MS);
    });
    if (this.socket.readyState === WebSocket.OPEN) this.socket.send(JSON.stringify({ id, [method]: request }));
    return result;
  }

  // The connection counts as dead if nothing arrives within the ping interval and a grace period.
  resetPingTimeout(seconds) {
    clearTimeout(this.pingTimer);
    if (seconds) this.pingTimer = setTimeout(() => this.handlePingTimeout(), (seconds + 8) * 1000);
  }

  handlePingTimeout() {
    const socket = this.socket;
    socket.onclose = null;
    socket.close();
    this.handleClose({ code: 0, reason: "no ping" });
  }

  handleClose({ code, reason }) {
    clearTimeout(this.pingTimer);
    for (const call of this.pending.values()) call.reject(new Error(translate("connectionLost")));
    this.pending.clear();
    if (code >= 3500 && code < 4000) return this.handlers.state("refused", `${reason} (${code})`);
    this.urlIndex += 1;
    const delayMs = Math.min(BACKOFF_MS.max, BACKOFF_MS.initial * 2 ** this.attempts++);
    this.handlers.state("reconnecting");
    setTimeout(() => this.connect(), delayMs * (0.5 + Math.random() / 2));
  }
}

const online = new Map(); // client id → user
const sentAt = new Map(); // message id → send time
let client, me;

function showMessage(kind, from, text, time, recipient) {
  const item = document.createElement("li");
  item.className = "message" + (from === me ? " own" : "") + (recipient ? " direct" : "");
  Object.assign(item.dataset, { kind, from });
  const name = document.createElement("b");
  name.textContent = recipient ? `${isolate(from)} → ${isolate(recipient)}` : isolate(from);
  const timestamp = document.createElement("time");
  timestamp.textContent = new Date(Number.isFinite(time) ? time : Date.now()).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit" });
  item.append(name, isolate(text), timestamp);
  append(item);
}

function showNote(text, isError) {
  const item = document.createElement("li");
  item.className = "note" + (isError ? " error" : "");
  item.textContent = text;
  append(item);
}

function append(item) {
  const list = byId("messages");
  const atEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 60;
  list.append(item);
  while (list.children.length > 500) list.firstChild.remove();
  if (atEnd) list.scrollTop = list.scrollHeight;
}

function showOnline() {
  const users = [...new Set(online.values())].sort();
  byId("count").textContent = users.length || "";
  byId("users").replaceChildren(...users.filter((user) => user !== me).map((user) => new Option(user)));
  byId("online").replaceChildren(...users.map((user) => {
    const item = document.createElement("li");
    const button = document.createElement("button");
    item.dataset.user = user;
    button.textContent = user === me ? translate("ownUser", { user: isolate(user) }) : isolate(user);
    button.onclick = () => { byId("dm-to").value = user === me ? "" : user; byId("text").focus(); };
    item.append(button);
    return item;
  }));
}

async function refreshPresence() {
  if (byId("status").dataset.state !== "connected") return;
  const { presence } = await client.call("presence", { channel: ROOM });
  online.clear();
  for (const info of Object.values(presence || {})) online.set(info.client, info.user);
  showOnline();
}

async function refreshNodes() {
  const nodes = await (await fetch(client.url + "/demo/nodes")).json();
  client.urls = [location.origin, ...nodes.map((node) => node.url).filter((url) => url !== location.origin)];
  nodes.sort((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }));
  byId("nodes").replaceChildren(...nodes.map((node) => {
    const item = document.createElement("li");
    const link = document.createElement("a");
    item.className = node.state === "up" ? "" : "unavailable";
    if (node.name === byId("node").textContent) {
      item.setAttribute("aria-current", "true");
      item.dataset.marker = translate("you");
    }
    Object.assign(link, { href: node.url + "/demo", textContent: node.name, target: "_blank", rel: "noopener" });
    item.append(link, node.state === "up" ? "" : ` (${translate(node.state)})`);
    return item;
  }));
}

const handlers = {
  state(state, reason) {
    byId("status").dataset.state = state;
    byId("status").textContent = translate(state, { reason });
    byId("send").disabled = true;
  },
  connected(connectResult) {
    const before = byId("node").textContent;
    byId("node").textContent = connectResult.node || "?";
    if (before !== "–" && before !== connectResult.node) showNote(translate("moved", { from: before, to: connectResult.node }));
    byId("status").dataset.state = "connected";
    byId("status").textContent = translate("connected");
    byId("send").disabled = false;
    refreshNodes().catch(() => {});
  },
  subscribed(channel, reply, missed) {
    if (reply.was_recovering && !reply.recovered) {
      showNote(translate(channel === ROOM ? "roomGap" : "inboxGap"), true);
    } else if (missed && reply.was_recovering) {
      showNote(translate("recovered", { count: missed }));
    }
    if (channel !== ROOM) return;
    refreshPresence().catch(() => {});
    if (reply.was_recovering) return;
    client.call("history", { channel, limit: 50 }).then(({ publications }) => {
      // Later ones arrive through the subscription.
      const earlier = (publications || []).filter(({ offset }) => !reply.recoverable || offset <= (reply.offset || 0));
      earlier.forEach((publication) => handlers.publication(channel, publication));
    }, () => {});
  },
  publication(channel, { data, info, time }) {
    const from = info?.user || translate("server");
    if (channel === ROOM) showMessage("room", from, textOf(data), time ?? data?.time);
    else showMessage("direct", from, textOf(data), time ?? data?.time, translate("you"));
    const startedAt = sentAt.get(data?.id);
    if (startedAt) byId("latency").textContent = translate("roundTrip", { ms: (performance.now() - startedAt).toFixed(1) });
    sentAt.delete(data?.id);
  },
  presence(channel, info, joined) {
    if (channel !== ROOM) return;
    const before = new Set(online.values());
    if (joined) online.set(info.client, info.user);
    else online.delete(info.client);
    const after = new Set(online.values());
    if (info.user !== me && before.has(info.user) !== after.has(info.user)) {
      showNote(translate(joined ? "userJoined" : "userLeft", { user: isolate(info.user) }));
    }
    showOnline();
  },
  note: showNote,
};

byId("compose").onsubmit = async (event) => {
  event.preventDefault();
  const text = byId("text").value.trim();
  const to = byId("dm-to").value.trim();
  if (!text) return;
  const id = crypto.getRandomValues(new Uint32Array(2)).join("-");
  byId("text").value = "";
  sentAt.set(id, performance.now());
  try {
    await client.call("publish", { channel: to ? inboxOf(to) : ROOM, data: { text, id, time: Date.now() } });
    if (to && to !== me) showMessage("direct", me, text, Date.now(), to);
  } catch (error) {
    showNote(translate("sendFailed", { text: isolate(text), reason: error.message }), true);
  }
};

byId("login").onsubmit = (event) => {
  event.preventDefault();
  me = byId("user").value.trim();
  byId("login").hidden = true;
  byId("room").hidden = byId("identity").hidden = false;
  byId("me").textContent = isolate(me);
  document.title = `${me} · ${translate("title")}`;
  byId("text").focus();
  client = new Client(me, handlers);
  client.connect();
  setInterval(() => refreshPresence().catch(() => {}), PRESENCE_INTERVAL_MS);
  setInterval(() => refreshNodes().catch(() => {}), PRESENCE_INTERVAL_MS / 4);
};

// A phone's keyboard makes the list shorter, which would hide the newest messages.
new ResizeObserver(([{ target }]) => { target.scrollTop = target.scrollHeight; }).observe(byId("messages"));

translatePage();
const userFromUrl = new URLSearchParams(location.search).get("user");
if (userFromUrl) {
  byId("user").value = userFromUrl;
  byId("login").requestSubmit();
}
