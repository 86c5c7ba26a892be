// Draws the cluster: an arc for the slots of each node, and a line for each link.
import { formatRtt, pluralize, svg } from "./dom.js";
/** @import { NodeReport } from "./calls.js" */
/** @import { Severity } from "./dom.js" */

const WIDTH = 440;
const HEIGHT = 360;
const RADIUS = 132;
const GAP = 0.035; // between two arcs, in radians
const SHARE_MIN = 0.06; // Keeps a node without slots visible.
const NAME_LABELS_MAX = 12;
const RTT_LABELS_MAX = 4; // With more nodes, only the cards show round-trip times.

/** @typedef {NodeReport & { down?: boolean }} Member */

/** @param {Member} node @returns {Severity} */
export function severityOf(node) {
  if (node.down || node.state === "silent") return "bad";
  return node.state !== "up" || node.serving === "no" ? "warn" : "good";
}

/** @param {number} angle @param {number} radius */
function point(angle, radius) {
  return { x: WIDTH / 2 + radius * Math.sin(angle), y: HEIGHT / 2 - radius * Math.cos(angle) };
}

/** @param {Member[]} nodes */
export function drawRing(nodes) {
  const slots = nodes.reduce((sum, node) => sum + node.slots_owned, 0) || 1;
  const shares = nodes.map((node) => Math.max(node.slots_owned / slots, SHARE_MIN));
  const totalShare = shares.reduce((sum, share) => sum + share, 0);
  let from = 0;
  const segments = nodes.map((node, index) => {
    const angle = (2 * Math.PI * shares[index]) / totalShare;
    from += angle;
    return { node, from: from - angle, to: from, middle: from - angle / 2 };
  });
  const root = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img" });
  root.append(...drawLinks(segments));
  for (const segment of segments) root.append(...drawNode(segment, nodes.length));
  return root;
}

/** @typedef {{ node: Member, from: number, to: number, middle: number }} Segment */

/** @param {Segment[]} segments */
function drawLinks(segments) {
  /** @type {SVGElement[]} */
  const lines = [];
  /** @type {SVGElement[]} */
  const rttLabels = [];
  segments.forEach((segment, index) => {
    for (const other of segments.slice(index + 1)) {
      const us = segment.node.round_trips_us?.[other.node.name] ?? other.node.round_trips_us?.[segment.node.name];
      if (us === undefined || segment.node.down || other.node.down) continue;
      const [a, b] = [point(segment.middle, RADIUS), point(other.middle, RADIUS)];
      lines.push(svg("line", { class: "link", x1: a.x, y1: a.y, x2: b.x, y2: b.y }));
      if (segments.length > RTT_LABELS_MAX) continue;
      // The label is off-center, because two lines may cross at their midpoints.
      const [x, y] = [a.x * 0.6 + b.x * 0.4, a.y * 0.6 + b.y * 0.4];
      rttLabels.push(svg("rect", { class: "label-background", x: x - 23, y: y - 9, width: 46, height: 18, rx: 4 }));
      rttLabels.push(svg("text", { class: "small time", x, y: y + 4 }, formatRtt(us)));
    }
  });
  return [...lines, ...rttLabels];
}

/** @param {Segment} segment @param {number} nodeCount */
function drawNode({ node, from, to, middle }, nodeCount) {
  const severity = severityOf(node);
  const dot = point(middle, RADIUS);
  const parts = [svg("circle", { class: "dot", "data-severity": severity, cx: dot.x, cy: dot.y, r: 8 })];
  if (nodeCount === 1) {
    parts.unshift(svg("circle", { class: "arc", "data-severity": severity, cx: WIDTH / 2, cy: HEIGHT / 2, r: RADIUS }));
  } else {
    const [a, b] = [point(from + GAP, RADIUS), point(to - GAP, RADIUS)];
    const large = to - from - 2 * GAP > Math.PI ? 1 : 0;
    const path = `M${a.x} ${a.y}A${RADIUS} ${RADIUS} 0 ${large} 1 ${b.x} ${b.y}`;
    parts.unshift(svg("path", { class: "arc", "data-severity": severity, d: path }));
  }
  if (nodeCount <= NAME_LABELS_MAX) {
    // Labels to the left and right of the ring are aligned to it. Labels above and below it are centered.
    const side = Math.sin(middle);
    const anchor = side > 0.35 ? "start" : side < -0.35 ? "end" : "middle";
    const { x, y } = point(middle, RADIUS + (anchor === "middle" ? 27 : 16));
    const name = node.name.length > 12 ? `${node.name.slice(0, 11)}…` : node.name;
    const caption = node.down ? "down" : pluralize(node.connections, "client");
    const position = { x, "text-anchor": anchor };
    parts.push(svg("text", { ...position, y: y - 1 }, name), svg("text", { ...position, class: "small", y: y + 13 }, caption));
  }
  return parts;
}
