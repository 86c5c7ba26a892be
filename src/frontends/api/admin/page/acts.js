// Operator actions: publish, disconnect, drain, forget. Each needs confirmation in a dialog.
import { call } from "./calls.js";
import { byId, escapeControls, pluralize } from "./dom.js";
import { refreshSearch } from "./search.js";

/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} text
 * @property {string} confirmLabel
 * @property {boolean} [danger]
 * @property {string} [input] The initial value of the input field. Without it, the field is hidden.
 * @property {(input: string) => Promise<string>} run Performs the action, and returns the success message.
 */

/** @param {Action} action */
function confirmAction(action) {
  const dialog = /** @type {HTMLDialogElement} */ (byId("ask"));
  const input = /** @type {HTMLTextAreaElement} */ (byId("ask-input"));
  const confirmButton = /** @type {HTMLButtonElement} */ (byId("ask-yes"));
  byId("ask-title").textContent = escapeControls(action.title);
  byId("ask-text").textContent = escapeControls(action.text);
  byId("ask-error").textContent = "";
  input.hidden = action.input === undefined;
  input.value = action.input ?? "";
  confirmButton.textContent = action.confirmLabel;
  confirmButton.className = action.danger ? "danger" : "";
  confirmButton.onclick = async (event) => {
    event.preventDefault();
    confirmButton.disabled = true;
    try {
      showToast(await action.run(input.value));
      dialog.close();
    } catch (error) {
      byId("ask-error").textContent = escapeControls(error instanceof Error ? error.message : String(error));
    }
    confirmButton.disabled = false;
  };
  dialog.showModal();
  (action.input === undefined ? byId("ask-no") : input).focus();
}

let toastTimer = 0;

/** @param {string} text */
function showToast(text) {
  clearTimeout(toastTimer);
  byId("done").textContent = text;
  toastTimer = window.setTimeout(() => byId("done").replaceChildren(), 5000);
}

/** @param {string} node */
export function drainNode(node) {
  confirmAction({
    title: `Drain ${node}?`,
    text: `${node} hands over its slots, moves its clients to other nodes, and exits. Your service manager may restart it.`,
    confirmLabel: "Drain",
    danger: true,
    run: async () => {
      await call("drain_node", { node });
      return `${node} is leaving the cluster.`;
    },
  });
}

/** @param {string} node */
export function forgetNode(node) {
  confirmAction({
    title: `Forget ${node}?`,
    text: `The nodes stop reporting ${node} as missing. Do this only if it is gone for good.`,
    confirmLabel: "Forget",
    danger: true,
    run: async () => {
      const { running, blocked } = await call("forget_node", { node });
      if (blocked) return `${node} still counts, because only a quorum can remove a member.`;
      return running ? `${node} is running, so it isn't forgotten.` : `${node} is forgotten.`;
    },
  });
}

/** @param {string} user */
export function disconnectUser(user) {
  confirmAction({
    title: `Disconnect ${user}?`,
    text: "All connections of this user are closed, and the SDKs don't reconnect. The user's tokens stay valid.",
    confirmLabel: "Disconnect",
    danger: true,
    run: async () => {
      const { connections } = await call("disconnect", { user });
      refreshSearch();
      return `${pluralize(connections, "connection")} closed.`;
    },
  });
}

/** @param {string} channel */
export function sendTestMessage(channel) {
  confirmAction({
    title: `Send a test message to ${channel}?`,
    text: "All subscribers receive it. Enter the message as JSON.",
    confirmLabel: "Send",
    input: '{"text": "A test message"}',
    run: async (input) => {
      await call("publish", { channel, data: JSON.parse(input) });
      refreshSearch();
      return "The message was sent.";
    },
  });
}
