//! Draws the delay of a write against the rate as an SVG file, with a curve for each system.
//!
//! A single rate would only show which system it overloads on one machine. Both axes are
//! logarithmic, so that a faster machine moves the curves without changing their distance.

use std::ops::RangeInclusive;

// The layout, in pixels.
const WIDTH: f64 = 800.0;
const HEIGHT: f64 = 440.0;
const MARGIN: f64 = 24.0;
const LEFT: f64 = 84.0;
const RIGHT: f64 = WIDTH - 44.0;
const TOP: f64 = 88.0;
const BOTTOM: f64 = HEIGHT - 64.0;

/// The delays on the vertical axis. Others are drawn at its ends.
const DELAYS_MS: RangeInclusive<f64> = 1.0..=30_000.0;
const DELAY_TICKS: [(f64, &str); 5] =
    [(1.0, "1 ms"), (10.0, "10 ms"), (100.0, "100 ms"), (1000.0, "1 s"), (10_000.0, "10 s")];

/// The chart has its own background, because a page's theme may differ from the browser's.
const STYLE: &str = "<style>
svg { font: 14px system-ui, sans-serif; fill: #1f2328; --card: #ffffff; --line: #d1d9e0 }
.card { fill: var(--card); stroke: var(--line) }
.title { font-weight: 600 }
.note { fill: #59636e; font-size: 13px }
line { stroke: var(--line) }
.ours { color: #2f7de1; fill: currentColor }
.other { color: #8b949e; fill: currentColor }
polyline, circle { stroke: currentColor; stroke-width: 2.5 }
polyline { fill: none }
.overloaded { fill: var(--card) }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc; --card: #0d1117; --line: #3d444d }
  .note { fill: #a5adb7 }
}
</style>";

pub(super) struct Curve {
    pub(super) name: &'static str,
    /// In the order of their rates.
    pub(super) points: Vec<Point>,
}

pub(super) struct Point {
    pub(super) rate: u32,
    pub(super) p99_ms: f64,
    pub(super) is_sustained: bool,
}

/// The horizontal axis.
struct Rates {
    lowest: u32,
    highest: u32,
}

impl Rates {
    fn x(&self, rate: u32) -> f64 {
        let range = f64::from(self.lowest)..=f64::from(self.highest.max(2 * self.lowest));
        (LEFT + (RIGHT - LEFT) * share(rate.into(), &range)).round()
    }
}

fn y(millis: f64) -> f64 {
    (BOTTOM - (BOTTOM - TOP) * share(millis, &DELAYS_MS)).round()
}

/// Returns the place of a value on a logarithmic axis, from 0 to 1.
fn share(value: f64, range: &RangeInclusive<f64>) -> f64 {
    (value / range.start()).log(range.end() / range.start()).clamp(0.0, 1.0)
}

/// The first curve is Quorate's.
pub(super) fn draw(conditions: &str, curves: &[Curve]) -> String {
    let all = curves.iter().flat_map(|curve| &curve.points).map(|point| point.rate);
    let rates = Rates { lowest: all.clone().min().unwrap_or(1), highest: all.max().unwrap_or(1) };

    let mut elements = axes(&rates);
    for (index, curve) in curves.iter().enumerate() {
        let class = if index == 0 { "ours" } else { "other" };
        elements.push(format!("<g class='{class}'>\n{}\n</g>", draw_curve(curve, &rates)));
    }

    let body = elements.join("\n");
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' viewBox='0 0 {WIDTH} {HEIGHT}'>
{STYLE}
<rect class='card' x='0.5' y='0.5' width='{}' height='{}' rx='6'/>
<text class='title' x='{MARGIN}' y='36' font-size='17'>Delay of a write at p99, under Kubernetes' \
         traffic</text>
<text class='note' x='{MARGIN}' y='58'>{conditions}. Hollow points are overloaded.</text>
{body}
</svg>
",
        WIDTH - 1.0,
        HEIGHT - 1.0,
    )
}

fn axes(rates: &Rates) -> Vec<String> {
    let mut elements = Vec::new();
    let mut label = |x: f64, y: f64, anchor: &str, text: &str| {
        elements.push(format!(
            "<text class='note' x='{x}' y='{y}' text-anchor='{anchor}'>{text}</text>"
        ));
    };

    for (millis, text) in DELAY_TICKS {
        label(LEFT - 14.0, y(millis) + 4.0, "end", text);
    }
    let doubled = std::iter::successors(Some(rates.lowest), |rate| rate.checked_mul(2));
    for rate in doubled.take_while(|rate| *rate <= rates.highest) {
        label(rates.x(rate), BOTTOM + 22.0, "middle", &rate.to_string());
    }
    label(LEFT.midpoint(RIGHT), BOTTOM + 46.0, "middle", "writes a second");

    let grid = DELAY_TICKS.map(|(millis, _)| y(millis));
    elements.extend(grid.map(|y| format!("<line x1='{LEFT}' x2='{RIGHT}' y1='{y}' y2='{y}'/>")));
    elements
}

fn draw_curve(curve: &Curve, rates: &Rates) -> String {
    let place = |point: &Point| (rates.x(point.rate), y(point.p99_ms));
    let corners: Vec<_> = curve.points.iter().map(place).map(|(x, y)| format!("{x},{y}")).collect();
    let mut elements = vec![format!("<polyline points='{}'/>", corners.join(" "))];

    for point in &curve.points {
        let (x, y) = place(point);
        let class = if point.is_sustained { "" } else { " class='overloaded'" };
        elements.push(format!("<circle{class} cx='{x}' cy='{y}' r='4'/>"));
    }

    // The name stands beside the end of the sustained part, where the curves are far apart.
    let last = curve.points.iter().rfind(|point| point.is_sustained).or(curve.points.first());
    if let Some((x, y)) = last.map(place) {
        let position = format!("x='{}' y='{}' text-anchor='end'", x - 10.0, y - 8.0);
        elements.push(format!("<text class='title' {position}>{}</text>", curve.name));
    }
    elements.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_factors_are_equal_distances_and_no_point_leaves_the_chart() {
        let point = |(rate, p99_ms)| Point { rate, p99_ms, is_sustained: p99_ms < 1000.0 };
        let points = [(125, 0.0), (250, 1.0), (500, 1e9)].map(point).into();
        let svg = draw("three members", &[Curve { name: "Quorate", points }]);

        assert!(svg.contains("<polyline points='84,376 420,376 756,88'/>"), "{svg}");
        assert_eq!(svg.matches("<circle class='overloaded'").count(), 1);
    }
}
