//! Draws the main figures as an SVG file, with a panel of bars for each.

use super::table::{self, Column, Figure};

const PANELS: [(&str, &str); 6] = [
    (table::WRITE_P99, "lower"),
    (table::EVENT_P99, "lower"),
    (table::CPU, "lower"),
    (table::MEMORY, "lower"),
    (table::DEVICE_BYTES, "lower"),
    (table::HIGHEST_RATE, "higher"),
];

// The layout, in pixels.
const MARGIN: usize = 24;
const HEADER_HEIGHT: usize = 96;
const PANEL_WIDTH: usize = 390;
const LINE_HEIGHT: usize = 24;
const BAR_LEFT: f64 = 68.0;
const LONGEST_BAR: f64 = 200.0;

/// The chart has its own background, because a page's theme may differ from the browser's.
const STYLE: &str = "<style>
svg { font: 14px system-ui, sans-serif; fill: #1f2328 }
.card { fill: #ffffff; stroke: #d1d9e0 }
.title { font-weight: 600 }
.note { fill: #59636e; font-size: 13px; font-weight: 400 }
.ours { fill: #2f7de1 }
.other { fill: #8b949e }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc }
  .card { fill: #0d1117; stroke: #3d444d }
  .note { fill: #a5adb7 }
}
</style>";

pub(super) fn draw(conditions: &str, columns: &[Column]) -> String {
    let panel_height = (columns.len() + 2) * LINE_HEIGHT;
    let panels = PANELS.iter().filter_map(|(label, better)| {
        Some(panel(label, better, columns, &table::row(columns, label)?))
    });

    let mut elements = Vec::new();
    let mut height = HEADER_HEIGHT;
    for (index, panel) in panels.enumerate() {
        let x = MARGIN + index % 2 * PANEL_WIDTH;
        let y = HEADER_HEIGHT + index / 2 * panel_height;
        elements.push(format!("<g transform='translate({x} {y})'>\n{panel}\n</g>"));
        height = y + panel_height - LINE_HEIGHT;
    }

    for Column { name, .. } in columns.iter().filter(|column| !column.is_sustained) {
        let note = format!("{name} did not sustain the fixed rate.");
        elements.push(format!("<text class='note' x='{MARGIN}' y='{}'>{note}</text>", height + 8));
        height += LINE_HEIGHT;
    }

    let width = 2 * PANEL_WIDTH + MARGIN;
    let body = elements.join("\n");
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' viewBox='0 0 {width} {height}'>
{STYLE}
<rect class='card' x='0.5' y='0.5' width='{}' height='{}' rx='6'/>
<text class='title' x='{MARGIN}' y='36' font-size='17'>Kubernetes control plane traffic</text>
<text class='note' x='{MARGIN}' y='58'>{conditions}</text>
{body}
</svg>
",
        width - 1,
        height - 1,
    )
}

/// Draws bars on a linear scale that starts at zero.
fn panel(label: &str, better: &str, columns: &[Column], figures: &[&Figure]) -> String {
    let largest = figures.iter().map(|figure| figure.value).fold(f64::MIN_POSITIVE, f64::max);
    let hint = format!("<tspan class='note' dx='8'>{better} is better</tspan>");
    let mut elements = vec![format!("<text class='title'>{label}{hint}</text>")];

    for (index, (column, figure)) in columns.iter().zip(figures).enumerate() {
        let class = if index == 0 { "ours" } else { "other" };
        let y = (index + 1) * LINE_HEIGHT;
        let top = y - 13;
        let bar = (figure.value / largest * LONGEST_BAR).ceil();
        elements.extend([
            format!("<text y='{y}'>{}</text>", column.name),
            format!("<rect class='{class}' x='{BAR_LEFT}' y='{top}' width='{bar}' height='16'/>"),
            format!("<text x='{}' y='{y}'>{}</text>", BAR_LEFT + bar + 8.0, figure.text()),
        ]);
    }
    elements.join("\n")
}
