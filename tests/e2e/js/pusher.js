// One Pusher client, driven by JSON lines like driver.js. Started as `pusher.js LIBRARY`, where LIBRARY is `pusher-js`
// or `laravel-echo`. It signs its own authorizations, as the application's backend would.
import readline from 'node:readline';
import Echo from 'laravel-echo';
import PusherServer from 'pusher';

const [library] = process.argv.slice(2);
// It has no types for Node.js.
const { default: Pusher } = await import(String('pusher-js'));
/** @param {object} message */
const emit = (message) => process.stdout.write(`${JSON.stringify(message)}\n`);
/** @type {(kind: string, fields: object) => boolean} */
const event = (kind, fields) => emit({ kind, ...fields });
/** Types a callback that the libraries leave untyped. @type {(callback: (...data: any[]) => void) => any} */
const on = (callback) => callback;
/** @type {any} */
let pusher;
/** @type {any} */
let echo;
/** The backend's settings. @type {any} */
let settings;

/** @typedef {Record<string, (request: any) => unknown>} Verbs */
/** @type {Verbs} */
const plain = {
  subscribe({ channel }) {
    const sub = pusher.subscribe(channel);
    sub.bind('pusher:subscription_error', on((error) => event('error', { channel, status: error.status })));
    const onSubscribed = on((members) => {
      const ids = members?.members ? Object.keys(members.members).sort() : null;
      event('subscribed', { channel, members: ids });
    });
    sub.bind('pusher:subscription_succeeded', onSubscribed);
    sub.bind('pusher:member_added', on((member) => event('joined', { channel, user: member.id })));
    sub.bind('pusher:member_removed', on((member) => event('left', { channel, user: member.id })));
    sub.bind('pusher:cache_miss', () => event('cache miss', { channel }));
    const onEvent = on((name, data) => {
      if (!name.startsWith('pusher:')) event('event', { channel, name, data });
    });
    sub.bind_global(onEvent);
  },
  unsubscribe: ({ channel }) => pusher.unsubscribe(channel),
  publish: ({ channel, data }) => pusher.channel(channel).trigger('client-said', data),
};

// Echo has its own names for channels, events and callbacks.
/** @type {Verbs} */
const withEcho = {
  subscribe({ channel }) {
    const [kind, ...rest] = channel.split('-');
    const name = rest.join('-');
    const sub = kind === 'presence' ? echo.join(name) : echo.private(name);
    sub.subscribed(() => event('subscribed', { channel, members: null }));
    sub.listen('Made', on((data) => event('event', { channel, name: 'Made', data })));
    sub.listenForWhisper('said', on((data) => event('event', { channel, name: 'client-said', data })));
    sub.error(on((error) => event('error', { channel, status: error.status })));
    if (kind !== 'presence') return;
    const names = (/** @type {{ name: string }[]} */ users) => users.map((user) => user.name).sort();
    sub.here(on((users) => event('here', { channel, users: names(users) })));
    sub.joining(on((user) => event('joined', { channel, user: user.name })));
    sub.leaving(on((user) => event('left', { channel, user: user.name })));
  },
  unsubscribe: ({ channel }) => echo.leaveChannel(channel),
  publish({ channel, data }) {
    const [kind, ...rest] = channel.split('-');
    const name = rest.join('-');
    (kind === 'presence' ? echo.join(name) : echo.private(name)).whisper('said', data);
  },
};

/** @type {Verbs} */
const commands = {
  connect({ host, port, app, user }) {
    settings = { appId: app.id, key: app.key, secret: app.secret, encryptionMasterKeyBase64: btoa('k'.repeat(32)) };
    const backend = new PusherServer({ ...settings, cluster: '' });
    const info = { name: user };
    const authorize = on(({ socketId, channelName }, done) => {
      const member = channelName.startsWith('presence-') ? { user_id: user, user_info: info } : undefined;
      done(null, backend.authorizeChannel(socketId, channelName, member));
    });
    pusher = new Pusher(app.key, {
      cluster: '',
      wsHost: host,
      wsPort: port,
      forceTLS: false,
      enabledTransports: ['ws'],
      channelAuthorization: { customHandler: authorize },
      userAuthentication: {
        customHandler: on(({ socketId }, done) => done(null, backend.authenticateUser(socketId, { id: user }))),
      },
    });
    pusher.connection.bind('state_change', on(({ current }) => event(current, { socket: pusher.connection.socket_id })));
    pusher.connection.bind('error', on((error) => event('refused', { code: error.data?.code ?? null })));
    pusher.user.bind('hello', on((data) => event('event', { channel: 'user', name: 'hello', data })));
    if (library === 'laravel-echo') echo = new Echo({ broadcaster: 'reverb', key: app.key, client: pusher });
  },
  sign_in: () => pusher.signin(),
  trigger: ({ host, port, channel, name, data }) => new PusherServer({ ...settings, host, port }).trigger(channel, name, data),
  ...(library === 'laravel-echo' ? withEcho : plain),
};

for await (const line of readline.createInterface({ input: process.stdin })) {
  const { id, do: verb, ...request } = JSON.parse(line);
  try {
    await commands[verb](request);
    emit({ id, result: null });
  } catch (error) {
    emit({ id, error: { code: null, message: String(error) } });
  }
}
process.exit(0);
