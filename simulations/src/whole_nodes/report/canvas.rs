//! An SVG canvas with rows over a time axis.
use std::fmt::Write as _;

use super::span::TimeRange;

/// Widths, in pixels.
const MARGIN_LEFT: f64 = 84.0;
const MARGIN_RIGHT: f64 = 16.0;
const WIDTH: f64 = 1_340.0;
/// Row heights, in pixels.
pub(super) const THIN_ROW_HEIGHT: f64 = 15.0;
pub(super) const ROW_HEIGHT: f64 = 24.0;
const ROW_GAP: f64 = 3.0;
/// The approximate width of a character.
const CHAR_WIDTH: f64 = 6.2;
/// The minimum distance between axis ticks.
const TICK_SPACING_MIN: f64 = 60.0;
const TICK_INTERVALS_MS: [u64; 7] = [500, 1_000, 2_000, 5_000, 10_000, 20_000, 60_000];

/// The vertical extent of a shape, in pixels.
#[derive(Clone, Copy)]
pub(super) struct Band {
    /// The top edge.
    pub(super) y: f64,
    pub(super) height: f64,
}

pub(super) struct Canvas {
    end_ms: u64,
    y: f64,
    /// The smallest x at which the next marker label doesn't overlap the previous one.
    next_label_x: f64,
    /// The grid lines, which are drawn behind everything else.
    background: String,
    body: String,
}

impl Canvas {
    pub(super) fn new(end_ms: u64) -> Self {
        let (background, body) = (String::new(), String::new());
        Self { end_ms: end_ms.max(1), y: 4.0, next_label_x: 0.0, background, body }
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.end_ms
    }

    fn x(&self, at_ms: u64) -> f64 {
        MARGIN_LEFT + (WIDTH - MARGIN_LEFT - MARGIN_RIGHT) * at_ms as f64 / self.end_ms as f64
    }

    fn ticks(&self) -> impl Iterator<Item = u64> + use<> {
        let is_wide_enough = |interval: &u64| self.x(*interval) - MARGIN_LEFT >= TICK_SPACING_MIN;
        let interval = TICK_INTERVALS_MS
            .into_iter()
            .find(is_wide_enough)
            .unwrap_or(TICK_INTERVALS_MS[TICK_INTERVALS_MS.len() - 1]);
        (0..=self.end_ms).step_by(interval as usize)
    }

    /// Draws the time axis, in seconds.
    pub(super) fn axis(&mut self) {
        self.y += 12.0;
        for tick in self.ticks() {
            let (x, y) = (self.x(tick), self.y);
            let seconds = tick as f64 / 1_000.0;
            self.push(&format!("<text class=\"tick\" x=\"{x:.1}\" y=\"{y}\">{seconds} s</text>"));
        }
        self.y += 6.0;
    }

    /// Draws the heading of the following rows.
    pub(super) fn title(&mut self, title: &str, subtitle: &str) {
        self.y += 16.0;
        let (title, subtitle) = (escape(title), escape(subtitle));
        let y = self.y;
        self.push(&format!(
            "<text class=\"title\" x=\"0\" y=\"{y}\">{title} <tspan class=\"more\">{subtitle}</tspan></text>"
        ));
        self.y += 7.0;
    }

    /// Draws a named row. `draw` receives the row's top edge and height.
    pub(super) fn row(&mut self, name: &str, height: f64, draw: impl FnOnce(&mut Self, f64, f64)) {
        let (y, middle) = (self.y, self.y + height / 2.0 + 4.0);
        let right = MARGIN_LEFT - 8.0;
        let name = escape(name);
        self.push(&format!("<text class=\"name\" x=\"{right}\" y=\"{middle}\">{name}</text>"));
        draw(self, y, height);
        self.y += height + ROW_GAP;
    }

    /// Draws a bar over a time range. `label` is its tooltip.
    pub(super) fn bar(
        &mut self,
        class: &str,
        time: TimeRange,
        Band { y, height }: Band,
        label: &str,
    ) {
        let (x, to) = (self.x(time.from_ms), self.x(time.to_ms));
        let width = (to - x).max(1.0);
        let (from, to, label) = (time.from_ms, time.to_ms, escape(label));
        self.push(&format!(
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" \
             height=\"{height:.1}\"><title>{label}, {from} to {to} ms</title></rect>"
        ));
    }

    /// Draws text inside a bar, if it fits.
    pub(super) fn label_inside(&mut self, time: TimeRange, y: f64, text: &str) {
        let (x, to) = (self.x(time.from_ms), self.x(time.to_ms));
        if text.chars().count() as f64 * CHAR_WIDTH < to - x - 4.0 {
            let (x, y, text) = (x + 4.0, y - 4.0, escape(text));
            self.push(&format!("<text class=\"within\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>"));
        }
    }

    /// Draws text after a bar, or before the bar if it doesn't fit there.
    pub(super) fn label_beside(&mut self, time: TimeRange, y: f64, text: &str) {
        let (x, to) = (self.x(time.from_ms), self.x(time.to_ms));
        let fits_after = text.chars().count() as f64 * CHAR_WIDTH + 8.0 < WIDTH - MARGIN_RIGHT - to;
        let (x, anchor) = if fits_after { (to + 5.0, "start") } else { (x - 5.0, "end") };
        let (y, text) = (y - 4.0, escape(text));
        self.push(&format!(
            "<text class=\"beside\" x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>"
        ));
    }

    /// Draws a symbol at a point in time.
    pub(super) fn symbol(&mut self, class: &str, at_ms: u64, y: f64, symbol: &str, label: &str) {
        let (x, symbol, label) = (self.x(at_ms), escape(symbol), escape(label));
        self.push(&format!(
            "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"middle\">{symbol}\
             <title>{label}, {at_ms} ms</title></text>"
        ));
    }

    /// Draws a labelled vertical line through all rows so far.
    pub(super) fn marker(&mut self, class: &str, at_ms: u64, name: &str) {
        let (x, y, name) = (self.x(at_ms), self.y, escape(name));
        let line = format!(
            "<path class=\"moment {class}\" d=\"M{x:.1} 22V{y:.1}\"><title>{name} {at_ms} ms</title></path>"
        );
        self.push(&line);
        if !name.is_empty() && x >= self.next_label_x {
            self.next_label_x = x + (name.chars().count() as f64 + 1.0) * CHAR_WIDTH;
            let y = y + 12.0;
            self.push(&format!(
                "<text class=\"moment {class}\" x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"middle\">{name}</text>"
            ));
        }
    }

    /// Draws a step curve with one value for each interval, scaled to `max`.
    pub(super) fn curve(
        &mut self,
        class: &str,
        interval_ms: u64,
        values: &[f64],
        max: f64,
        Band { y, height }: Band,
    ) {
        let bottom = y + height;
        let mut path = format!("M{:.1} {bottom:.1}", self.x(0));
        for (from_ms, value) in (0..).step_by(interval_ms as usize).zip(values) {
            let top = bottom - height * (value / max).min(1.0);
            let to = self.x((from_ms + interval_ms).min(self.end_ms));
            let _never_fails = write!(path, "V{top:.1}H{to:.1}");
        }
        self.push(&format!("<path class=\"{class}\" d=\"{path}V{bottom:.1}\"/>"));
    }

    fn push(&mut self, element: &str) {
        self.body.push_str(element);
        self.body.push('\n');
    }

    pub(super) fn finish(mut self) -> String {
        let height = self.y + 18.0;
        for tick in self.ticks() {
            let (x, to) = (self.x(tick), self.y);
            let _never_fails =
                writeln!(self.background, "<path class=\"grid\" d=\"M{x:.1} 22V{to:.1}\"/>");
        }
        let Self { background, body, .. } = self;
        format!(
            "<svg viewBox=\"0 0 {WIDTH} {height:.0}\" width=\"{WIDTH}\" role=\"img\">\n\
             {PATTERNS}{background}{body}</svg>"
        )
    }
}

/// A stripe pattern for abnormal states, so that the report doesn't depend on colour alone.
const PATTERNS: &str = "<defs><pattern id=\"stripes\" width=\"6\" height=\"6\" \
    patternUnits=\"userSpaceOnUse\" patternTransform=\"rotate(45)\"><rect width=\"6\" height=\"6\" \
    class=\"stripe-ground\"/><rect width=\"3\" height=\"6\" class=\"stripe\"/></pattern></defs>\n";

/// Escapes text for HTML and SVG.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
