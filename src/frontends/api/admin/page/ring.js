// Draws the cluster: an arc for the slots of each node, and a line for each link.
import { draw, roundTrip, things } from "./dom.js";
/** @import { Report } from "./calls.js" */
/** @import { Tone } from "./dom.js" */

const WIDTH = 440;
const HEIGHT = 360;
const RADIUS = 132;
const GAP = 0.035; // between two arcs, in radians
const LEAST_SHARE = 0.06; // so that a node without slots is seen
const NAMES_MAX = 12;
const TIMES_MAX = 4; // With more nodes, the cards alone tell the round trips.

/** @typedef {Report & { gone?: boolean }} Member */

/** @param {Member} node @returns {Tone} */
export function toneOf(node) {
  if (node.gone || node.state === "silent") return "bad";
  return node.state !== "up" || node.serving === "no" ? "warn" : "good";
}

/** @param {number} angle @param {number} radius */
function point(angle, radius) {
  return { x: WIDTH / 2 + radius * Math.sin(angle), y: HEIGHT / 2 - radius * Math.cos(angle) };
}

/** @param {Member[]} nodes */
export function drawRing(nodes) {
  const slots = nodes.reduce((sum, node) => sum + node.slots_owned, 0) || 1;
  const shares = nodes.map((node) => Math.max(node.slots_owned / slots, LEAST_SHARE));
  const all = shares.reduce((sum, share) => sum + share, 0);
  let from = 0;
  const places = nodes.map((node, index) => {
    const angle = (2 * Math.PI * shares[index]) / all;
    from += angle;
    return { node, from: from - angle, to: from, middle: from - angle / 2 };
  });
  const svg = draw("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img" });
  svg.append(...drawLinks(places));
  for (const place of places) svg.append(...drawNode(place, nodes.length));
  return svg;
}

/** @typedef {{ node: Member, from: number, to: number, middle: number }} Place */

/** @param {Place[]} places */
function drawLinks(places) {
  /** @type {SVGElement[]} */
  const lines = [];
  /** @type {SVGElement[]} */
  const times = [];
  places.forEach((one, index) => {
    for (const other of places.slice(index + 1)) {
      const us = one.node.round_trips_us?.[other.node.name] ?? other.node.round_trips_us?.[one.node.name];
      if (us === undefined || one.node.gone || other.node.gone) continue;
      const [a, b] = [point(one.middle, RADIUS), point(other.middle, RADIUS)];
      lines.push(draw("line", { class: "link", x1: a.x, y1: a.y, x2: b.x, y2: b.y }));
      if (places.length > TIMES_MAX) continue;
      // Not in the middle, where two lines may cross.
      const [x, y] = [a.x * 0.6 + b.x * 0.4, a.y * 0.6 + b.y * 0.4];
      times.push(draw("rect", { class: "behind", x: x - 23, y: y - 9, width: 46, height: 18, rx: 4 }));
      times.push(draw("text", { class: "small time", x, y: y + 4 }, roundTrip(us)));
    }
  });
  return [...lines, ...times];
}

/** @param {Place} place @param {number} nodes */
function drawNode({ node, from, to, middle }, nodes) {
  const tone = toneOf(node);
  const dot = point(middle, RADIUS);
  const parts = [draw("circle", { class: "dot", "data-tone": tone, cx: dot.x, cy: dot.y, r: 8 })];
  if (nodes === 1) {
    parts.unshift(draw("circle", { class: "arc", "data-tone": tone, cx: WIDTH / 2, cy: HEIGHT / 2, r: RADIUS }));
  } else {
    const [a, b] = [point(from + GAP, RADIUS), point(to - GAP, RADIUS)];
    const large = to - from - 2 * GAP > Math.PI ? 1 : 0;
    const path = `M${a.x} ${a.y}A${RADIUS} ${RADIUS} 0 ${large} 1 ${b.x} ${b.y}`;
    parts.unshift(draw("path", { class: "arc", "data-tone": tone, d: path }));
  }
  if (nodes <= NAMES_MAX) {
    // Beside the ring the text begins or ends at it, and above and below it is in the middle.
    const side = Math.sin(middle);
    const anchor = side > 0.35 ? "start" : side < -0.35 ? "end" : "middle";
    const { x, y } = point(middle, RADIUS + (anchor === "middle" ? 27 : 16));
    const name = node.name.length > 12 ? `${node.name.slice(0, 11)}…` : node.name;
    const beside = node.gone ? "gone" : things(node.connections, "client");
    const place = { x, "text-anchor": anchor };
    parts.push(draw("text", { ...place, y: y - 1 }, name), draw("text", { ...place, class: "small", y: y + 13 }, beside));
  }
  return parts;
}
