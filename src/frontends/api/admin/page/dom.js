// Elements and figures. All texts are set as text: users choose their names.

const SVG = "http://www.w3.org/2000/svg";

/** @typedef {Record<string, string | number | ((event: Event) => void)>} Attributes */
/** @typedef {"good" | "warn" | "bad" | "wait"} Tone */

/** @param {string} id */
export function at(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no ${id}`);
  return element;
}

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes
 * @param {(Node | string)[]} inside
 */
function filled(element, attributes, inside) {
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(key, value);
    else element.setAttribute(key, String(value));
  }
  element.append(...inside);
  return element;
}

/**
 * An element of HTML. Functions among the attributes listen to the event of that name.
 * @param {string} kind
 * @param {Attributes} attributes
 * @param {(Node | string)[]} inside
 */
export function make(kind, attributes = {}, ...inside) {
  return filled(document.createElement(kind), attributes, inside);
}

/**
 * An element of SVG.
 * @param {string} kind
 * @param {Attributes} attributes
 * @param {(Node | string)[]} inside
 */
export function draw(kind, attributes, ...inside) {
  return filled(document.createElementNS(SVG, kind), attributes, inside);
}

/**
 * Changes what an element shows, and keeps the parts that stay the same: a new button would lose focus and clicks.
 * @param {Element} element
 * @param {(Node | string)[]} inside
 */
export function show(element, ...inside) {
  const fresh = [...make("div", {}, ...inside).childNodes];
  const before = [...element.childNodes];
  fresh.forEach((node, index) => {
    if (index < before.length) patch(before[index], node);
    else element.append(node);
  });
  for (const node of before.slice(fresh.length)) node.remove();
}

/** @param {ChildNode} before @param {ChildNode} fresh */
function patch(before, fresh) {
  if (before.isEqualNode(fresh)) return;
  const alike = before instanceof Element && before.cloneNode(false).isEqualNode(fresh.cloneNode(false));
  if (alike) show(before, ...fresh.childNodes);
  else before.replaceWith(fresh);
}

/**
 * Shows an item for each of `all`, and keeps the elements of those that stay.
 * @template T
 * @param {Element} list
 * @param {T[]} all
 * @param {(item: T) => string} keyOf
 * @param {(item: T, before?: Element) => Element} render
 */
export function keep(list, all, keyOf, render) {
  const before = new Map([...list.children].map((child) => [child.getAttribute("data-key"), child]));
  const now = all.map((item) => {
    const element = render(item, before.get(keyOf(item)));
    element.setAttribute("data-key", keyOf(item));
    return element;
  });
  for (const child of [...list.children]) if (!now.includes(child)) child.remove();
  now.forEach((element, index) => {
    if (list.children[index] !== element) list.insertBefore(element, list.children[index] ?? null);
  });
}

const figures = new Intl.NumberFormat("en");

/** @param {number} number */
export function count(number) {
  return figures.format(number);
}

/**
 * A number with its thing: "1 client", "2 clients".
 * @param {number} number
 * @param {string} thing
 */
export function things(number, thing) {
  return `${count(number)} ${thing}${number === 1 ? "" : "s"}`;
}

/** @param {number} number */
export function bytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (number >= 1000 && unit < units.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${number < 10 && unit ? number.toFixed(1) : Math.round(number)} ${units[unit]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 90) return `${Math.round(seconds)} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 36 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** @param {number} us */
export function roundTrip(us) {
  return `${(us / 1000).toFixed(us < 10_000 ? 1 : 0)} ms`;
}

/** @param {string} name */
export function linkTo(name) {
  return make("a", { href: `#find/${encodeURIComponent(name)}` }, name);
}
