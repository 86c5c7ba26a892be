// Builds DOM elements and formats numbers. Strings become text nodes and never markup, because names are untrusted.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/** @typedef {Record<string, string | number | ((event: Event) => void)>} Attributes */
/** @typedef {"good" | "warn" | "bad" | "wait"} Severity */

// The characters that change the writing direction of the text after them.
const DIRECTION_CONTROLS = /[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

/**
 * Replaces direction controls with escapes, as the commands do. A name could otherwise reverse the text beside it.
 * @param {string} text
 */
export function escapeControls(text) {
  return text.replace(DIRECTION_CONTROLS, (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element with the id ${id}`);
  return element;
}

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes
 * @param {(Node | string)[]} children
 */
function populate(element, attributes, children) {
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(key, value);
    else element.setAttribute(key, String(value));
  }
  element.append(...children.map((child) => (typeof child === "string" ? escapeControls(child) : child)));
  return element;
}

/**
 * Creates an HTML element. An attribute whose value is a function becomes a listener for the event of that name.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Node | string)[]} children
 */
export function html(tag, attributes = {}, ...children) {
  return populate(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Node | string)[]} children
 */
export function svg(tag, attributes, ...children) {
  return populate(document.createElementNS(SVG_NAMESPACE, tag), attributes, children);
}

/**
 * Updates the children of an element, and reuses unchanged nodes: a replaced button would lose focus and clicks.
 * @param {Element} element
 * @param {(Node | string)[]} children
 */
export function patchChildren(element, ...children) {
  const updated = [...html("div", {}, ...children).childNodes];
  const existing = [...element.childNodes];
  updated.forEach((node, index) => {
    if (index < existing.length) patch(existing[index], node);
    else element.append(node);
  });
  for (const node of existing.slice(updated.length)) node.remove();
}

/** @param {ChildNode} existing @param {ChildNode} updated */
function patch(existing, updated) {
  if (existing.isEqualNode(updated)) return;
  const sameTagAndAttributes = existing instanceof Element && existing.cloneNode(false).isEqualNode(updated.cloneNode(false));
  if (sameTagAndAttributes) patchChildren(existing, ...updated.childNodes);
  else existing.replaceWith(updated);
}

/**
 * Renders one child for each item, and reuses the existing child with the same key.
 * @template T
 * @param {Element} list
 * @param {T[]} items
 * @param {(item: T) => string} keyOf
 * @param {(item: T, existing?: Element) => Element} render
 */
export function patchKeyedList(list, items, keyOf, render) {
  const existing = new Map([...list.children].map((child) => [child.getAttribute("data-key"), child]));
  const elements = items.map((item) => {
    const element = render(item, existing.get(keyOf(item)));
    element.setAttribute("data-key", keyOf(item));
    return element;
  });
  for (const child of [...list.children]) if (!elements.includes(child)) child.remove();
  elements.forEach((element, index) => {
    if (list.children[index] !== element) list.insertBefore(element, list.children[index] ?? null);
  });
}

const numberFormat = new Intl.NumberFormat("en");

/** @param {number} number */
export function formatCount(number) {
  return numberFormat.format(number);
}

/**
 * Formats a count with its noun: "1 client", "2 clients".
 * @param {number} number
 * @param {string} noun
 */
export function pluralize(number, noun) {
  return `${formatCount(number)} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {number} number */
export function formatBytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (number >= 1000 && unit < units.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${number < 10 && unit ? number.toFixed(1) : Math.round(number)} ${units[unit]}`;
}

/** @param {number} seconds */
export function formatDuration(seconds) {
  if (seconds < 90) return `${Math.round(seconds)} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 36 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** @param {number} us */
export function formatRtt(us) {
  return `${(us / 1000).toFixed(us < 10_000 ? 1 : 0)} ms`;
}

/**
 * A name in a right-to-left script must not move the numbers beside it.
 * @param {string} name
 */
export function isolate(name) {
  return html("bdi", {}, name);
}

/** @param {string} name */
export function linkTo(name) {
  return html("a", { href: `#find/${encodeURIComponent(name)}` }, isolate(name));
}
