// The graphs of the last hour: one line for each node, and marks for the events of nodes.
import { byId, formatBytes, formatCount, formatDuration, formatRtt, html, patchChildren, svg } from "./dom.js";
/** @import { ClusterEvent, Sample, Timeline } from "./calls.js" */

const PERIOD_MS = 10_000; // The time between two samples.
const SPAN_MIN_MS = 60_000;
const SPAN_MAX_MS = 3_600_000;
const COLOURS = 8; // As many as the style sheet has.
const MARKS_MAX = 12; // More would hide the lines.
const PLOT = { width: 1000, height: 100 };

/** @typedef {{ title: string, value: (sample: Sample) => number | undefined, format: (value: number) => string, unit: number }} Metric */
/** @typedef {{ startMs: number, endMs: number }} Span */

/** The `unit` is the step from one unit of `format` to the next. @type {Metric[]} */
const METRICS = [
  { title: "Clients", value: (it) => it.clients, format: formatCount, unit: 1000 },
  { title: "Messages/s to clients", value: (it) => it.messages_per_s, format: formatCount, unit: 1000 },
  { title: "Memory", value: (it) => it.memory_bytes, format: formatBytes, unit: 1024 },
  { title: "Delivery latency (p99)", value: (it) => it.latency_us, format: formatRtt, unit: 1000 },
];

/** The samples by node name. Those of a node that has stopped stay while the page is open. @type {Map<string, Sample[]>} */
const samplesByNode = new Map();

/**
 * Stores new samples. Returns the time from which the next call must ask for them.
 * @param {Timeline} timeline
 */
export function addSamples({ nodes, missing }) {
  const latest = nodes.map(({ samples }) => samples.at(-1)?.time_ms ?? 0);
  for (const { node, samples } of nodes) {
    const older = (samplesByNode.get(node) ?? []).filter((it) => it.time_ms < (samples[0]?.time_ms ?? Infinity));
    samplesByNode.set(node, [...older, ...samples]);
  }
  const oldestMs = Math.max(0, ...latest) - SPAN_MAX_MS;
  for (const [node, samples] of samplesByNode) {
    const kept = samples.filter((it) => it.time_ms > oldestMs);
    if (kept.length) samplesByNode.set(node, kept);
    else samplesByNode.delete(node);
  }
  return missing || !latest.length ? 0 : Math.min(...latest);
}

/**
 * The top of an axis: a round number that is at least the highest value.
 * @param {number} highest
 * @param {number} unit
 */
function axisMax(highest, unit) {
  let scale = 1;
  while (highest > 500 * scale) scale *= unit;
  return scale * ([1, 2, 5, 10, 20, 50, 100, 200].find((step) => step * scale >= highest) ?? 500);
}

/**
 * @param {number} timeMs
 * @param {Span} span
 */
function xOf(timeMs, { startMs, endMs }) {
  return (((timeMs - startMs) / (endMs - startMs)) * PLOT.width).toFixed(1);
}

/**
 * Each sample is a step as wide as its period. The line has a gap where a node has no samples.
 * @param {Sample[]} samples
 * @param {Metric} metric
 * @param {number} max
 * @param {Span} span
 */
function pathOf(samples, metric, max, span) {
  const measured = samples.filter((sample) => metric.value(sample) !== undefined);
  return measured.map((sample, index) => {
    const y = (PLOT.height * (1 - (metric.value(sample) ?? 0) / max)).toFixed(1);
    const continues = measured[index - 1]?.time_ms === sample.time_ms - PERIOD_MS;
    return `${continues ? "V" : `M${xOf(sample.time_ms, span)} `}${y}H${xOf(sample.time_ms + PERIOD_MS, span)}`;
  }).join("");
}

/** @param {number} timeMs */
const formatTime = (timeMs) => new Date(timeMs).toLocaleTimeString("en-GB");

/**
 * @param {ClusterEvent} event
 * @param {Span} span
 */
function renderMark(event, span) {
  const d = `M${xOf(event.time_ms, span)} 0V${PLOT.height}`;
  return svg("g", { class: "mark", "data-severity": event.alarming ? "bad" : "good" },
    svg("title", {}, `${formatTime(event.time_ms)} ${event.text}`), svg("path", { d }), svg("path", { d, class: "target" }));
}

/**
 * @param {Metric} metric
 * @param {[string, Sample[]][]} nodes
 * @param {ClusterEvent[]} events
 * @param {Span} span
 */
function renderGraph(metric, nodes, events, span) {
  const peaks = nodes.map(([, samples]) => Math.max(0, ...samples.map((it) => metric.value(it) ?? 0)));
  const peak = Math.max(...peaks);
  const max = axisMax(peak, metric.unit);
  const peakText = peak ? `peak ${metric.format(peak)} on ${nodes[peaks.indexOf(peak)][0]}` : "none";
  const lines = nodes.map(([name, samples], index) =>
    svg("path", { class: "line", "data-colour": index % COLOURS, d: pathOf(samples, metric, max, span) }, svg("title", {}, name)));
  const attributes = { viewBox: `0 0 ${PLOT.width} ${PLOT.height}`, preserveAspectRatio: "none", role: "img", "aria-label": `${metric.title}: ${peakText}` };
  return html("figure", { class: "card" },
    html("figcaption", {}, html("b", {}, metric.title), html("span", {}, peakText)),
    html("small", {}, peak ? metric.format(max) : "\u00a0"),
    svg("svg", attributes, ...events.map((event) => renderMark(event, span)), ...lines),
    html("small", { class: "times" }, html("span", {}, formatTime(span.startMs)), html("span", {}, formatTime(span.endMs))));
}

/**
 * Joins the events of each part of the span into one mark. A failure stands for its part.
 * @param {ClusterEvent[]} events
 * @param {Span} span
 */
function joinEvents(events, { startMs, endMs }) {
  /** @type {ClusterEvent[][]} */
  const parts = Array.from({ length: MARKS_MAX }, () => []);
  for (const event of events) parts[Math.floor(((event.time_ms - startMs) / (endMs + 1 - startMs)) * MARKS_MAX)].unshift(event);
  return parts.filter((part) => part.length).map((part) =>
    ({ ...(part.find((it) => it.alarming) ?? part[0]), text: part.map((it) => it.text).join("\n") }));
}

/** @param {ClusterEvent[]} events */
export function showGraphs(events) {
  const nodes = [...samplesByNode].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
  byId("timeline").hidden = !nodes.length;
  if (!nodes.length) return;
  const endMs = Math.max(...nodes.map(([, samples]) => samples[samples.length - 1].time_ms)) + PERIOD_MS;
  const firstMs = Math.min(...nodes.map(([, samples]) => samples[0].time_ms));
  const span = { startMs: Math.min(firstMs, endMs - SPAN_MIN_MS), endMs };
  const visible = events.filter((it) => it.time_ms >= span.startMs && it.time_ms <= endMs && !it.about.startsWith("refused "));
  const marked = joinEvents(visible, span);
  patchChildren(byId("timeline-title"), `The last ${formatDuration((endMs - span.startMs) / 1000)}`);
  patchChildren(byId("legend"),
    ...nodes.map(([name], index) => html("li", { "data-colour": index % COLOURS }, name)),
    html("li", { class: "mark", "data-severity": "good" }, "event"), html("li", { class: "mark", "data-severity": "bad" }, "failure"));
  patchChildren(byId("graphs"), ...METRICS.map((metric) => renderGraph(metric, nodes, marked, span)));
}
