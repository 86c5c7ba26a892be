//! Renders benchmark results as an SVG bar chart. Each scenario has its own scale.
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

const WIDTH: u32 = 720;
/// The x coordinate at which bars start. The system names are to the left of it.
const BAR_START_X: u32 = 110;
/// The space for the value labels, to the right of the bars.
const LABEL_WIDTH: u32 = 150;
const BAR_HEIGHT: u32 = 16;
const ROW_HEIGHT: u32 = 22;
const TITLE_HEIGHT: u32 = 30;
const GAP: u32 = 14;
const MARGIN: u32 = 16;
/// The longest title that fits above the bars.
const TITLE_CHARS_MAX: usize = 100;

#[derive(Deserialize)]
struct Results {
    scenarios: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    name: String,
    title: String,
    unit: String,
    systems: Vec<Bar>,
}

#[derive(Deserialize)]
struct Bar {
    system: String,
    cost: Option<f64>,
    exact: bool,
}

/// Renders the result files that `--json` wrote, one below the other.
pub(crate) fn draw(svg: &Path, results: &[PathBuf]) -> Result<()> {
    let mut groups = Vec::new();
    for file in results {
        let name = || file.display().to_string();
        let text = std::fs::read_to_string(file).with_context(name)?;
        let results: Results = serde_json::from_str(&text)
            .with_context(|| format!("{} isn't a result file written by --json", name()))?;
        groups.extend(results.scenarios);
    }
    ensure!(!groups.is_empty(), "the result files contain no scenario");
    std::fs::write(svg, render_svg(&groups)?).with_context(|| format!("{}", svg.display()))
}

fn render_svg(groups: &[Group]) -> Result<String> {
    let mut body = String::new();
    let mut top = MARGIN;
    for group in groups {
        write_group(&mut body, group, top)?;
        top += TITLE_HEIGHT + ROW_HEIGHT * group.systems.len() as u32 + GAP;
    }
    let height = top - GAP + MARGIN;
    Ok(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"#ffffff\"/>\n{body}</svg>\n"
    ))
}

fn write_group(body: &mut String, group: &Group, top: u32) -> Result<()> {
    let baseline_y = top + 16;
    let chars = |title: &str| {
        [&group.name, title, &group.unit].map(|text| text.chars().count()).iter().sum::<usize>()
    };
    let mut title = group.title.as_str();
    while chars(title) > TITLE_CHARS_MAX
        && let Some((shorter, _)) = title.rsplit_once("; ")
    {
        title = shorter;
    }
    let (name, title, unit) = (escape_xml(&group.name), escape_xml(title), escape_xml(&group.unit));
    writeln!(
        body,
        "<text x=\"{MARGIN}\" y=\"{baseline_y}\" fill=\"#1f2328\"><tspan font-weight=\"bold\">{name}</tspan> \
         {title} <tspan fill=\"#656d76\">({unit})</tspan></text>"
    )?;
    let max_cost = group.systems.iter().filter_map(|bar| bar.cost).fold(0.0, f64::max);
    for (bar, row) in group.systems.iter().zip(0..) {
        write_bar(body, bar, max_cost, top + TITLE_HEIGHT + ROW_HEIGHT * row)?;
    }
    Ok(())
}

fn write_bar(body: &mut String, bar: &Bar, max_cost: f64, top: u32) -> Result<()> {
    let (name_end, baseline_y) = (BAR_START_X - 8, top + 13);
    let system = escape_xml(&bar.system);
    writeln!(
        body,
        "<text x=\"{name_end}\" y=\"{baseline_y}\" text-anchor=\"end\" fill=\"#1f2328\">{system}</text>"
    )?;
    let cost = bar.cost.unwrap_or_default();
    let fraction = if max_cost > 0.0 { cost / max_cost } else { 0.0 };
    let length = (f64::from(WIDTH - BAR_START_X - LABEL_WIDTH) * fraction).max(1.0);
    let colour = match bar.system.as_str() {
        "orbweb" | "orbweb-one" | "orbweb-protobuf" | "orbweb-other" => "#1a7f64",
        "floor" => "#c9d1d9",
        _ => "#8aa4c8",
    };
    let label_x = f64::from(BAR_START_X) + length + 6.0;
    let note = if bar.exact { "" } else { " (deliveries missing)" };
    writeln!(
        body,
        "<rect x=\"{BAR_START_X}\" y=\"{top}\" width=\"{length:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{colour}\"/>\
         <text x=\"{label_x:.1}\" y=\"{baseline_y}\" fill=\"#1f2328\">{}{note}</text>",
        label(cost)
    )?;
    Ok(())
}

fn label(cost: f64) -> String {
    if cost >= 100.0 { format!("{cost:.0}") } else { format!("{cost:.1}") }
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
