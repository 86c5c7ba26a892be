// Acts of a person: publish, disconnect, drain. Each asks first.
import { call } from "./calls.js";
import { at, things } from "./dom.js";
import { search } from "./search.js";

/**
 * @typedef {object} Act
 * @property {string} title
 * @property {string} text
 * @property {string} yes
 * @property {boolean} [danger]
 * @property {string} [input] The text to begin with, if the act takes one.
 * @property {(input: string) => Promise<string>} run Returns what was done, as a sentence.
 */

/** @param {Act} act */
function propose(act) {
  const dialog = /** @type {HTMLDialogElement} */ (at("ask"));
  const input = /** @type {HTMLTextAreaElement} */ (at("ask-input"));
  const yes = /** @type {HTMLButtonElement} */ (at("ask-yes"));
  at("ask-title").textContent = act.title;
  at("ask-text").textContent = act.text;
  at("ask-error").textContent = "";
  input.hidden = act.input === undefined;
  input.value = act.input ?? "";
  yes.textContent = act.yes;
  yes.className = act.danger ? "danger" : "";
  yes.onclick = async (event) => {
    event.preventDefault();
    yes.disabled = true;
    try {
      tell(await act.run(input.value));
      dialog.close();
    } catch (error) {
      at("ask-error").textContent = error instanceof Error ? error.message : String(error);
    }
    yes.disabled = false;
  };
  dialog.showModal();
  (act.input === undefined ? at("ask-no") : input).focus();
}

let told = 0;

/** @param {string} text */
function tell(text) {
  clearTimeout(told);
  at("done").textContent = text;
  told = window.setTimeout(() => at("done").replaceChildren(), 5000);
}

/** @param {string} node */
export function drainNode(node) {
  propose({
    title: `Drain ${node}?`,
    text: `${node} hands its slots over, sends its clients to other nodes, and ends. Your service manager may start it again.`,
    yes: "Drain",
    danger: true,
    run: async () => {
      await call("drain_node", { node });
      return `${node} leaves the cluster.`;
    },
  });
}

/** @param {string} user */
export function disconnectUser(user) {
  propose({
    title: `Disconnect ${user}?`,
    text: "All connections of this user are closed, and the SDKs stay away. The user's tokens stay valid.",
    yes: "Disconnect",
    danger: true,
    run: async () => {
      const { connections } = await call("disconnect", { user });
      search(user);
      return `${things(connections, "connection")} closed.`;
    },
  });
}

/** @param {string} channel */
export function sendTest(channel) {
  propose({
    title: `Send a test message to ${channel}?`,
    text: "All subscribers get it. Write the message in JSON.",
    yes: "Send",
    input: '{"text": "A test message"}',
    run: async (input) => {
      await call("publish", { channel, data: JSON.parse(input) });
      search(channel);
      return "The message was sent.";
    },
  });
}
