//! Draws time and writes against the size of the crowd, as SVG.
//!
//! It has the look of the charts of `benches/peers`. We write the few elements ourselves, because
//! their plotting library would become part of every build of the workspace.

use std::collections::BTreeMap;

use crate::scenes::{Row, floor};
use crate::simulation::Outcome;

const WIDTH: f64 = 760.0;
const LEGEND_HEIGHT: f64 = 80.0;
const PANEL_HEIGHT: f64 = 230.0;
const PLOT_WIDTH: f64 = 290.0;
const PLOT_HEIGHT: f64 = 150.0;
const INK: &str = "#3c3c3c";
const GRID: &str = "#e1e1e1";
const NOTES: [&str; 2] = [
    "Simulated stores in virtual time, worst of all seeds and starts. Both axes are logarithmic.",
    "A hollow dot is a crowd in which calls failed, or that was not done when the trial was given up.",
];

/// Returns two panels for each scene and store with several sizes, or `None` if there is none.
pub(crate) fn draw(rows: &[Row]) -> Option<String> {
    let is_same_group =
        |a: &Row, b: &Row| a.scene.name == b.scene.name && a.trial.store == b.trial.store;
    let has_several_sizes =
        |group: &&[Row]| group.iter().any(|row| row.trial.size != group[0].trial.size);
    let groups: Vec<_> = rows.chunk_by(is_same_group).filter(has_several_sizes).collect();
    if groups.is_empty() {
        return None;
    }

    let mut svg = Svg::default();
    draw_legend(&mut svg, rows);
    for (number, group) in groups.iter().enumerate() {
        let top = LEGEND_HEIGHT + PANEL_HEIGHT * number as f64;
        let title = format!("{}: {}", group[0].trial.store.name(), group[0].scene.description);
        svg.text(Point { x: 10.0, y: top + 10.0 }, 15, "start", &title);
        draw_panel(&mut svg, Point { x: 60.0, y: top + 42.0 }, group, Quantity::Time);
        draw_panel(&mut svg, Point { x: 440.0, y: top + 42.0 }, group, Quantity::Writes);
    }
    Some(svg.finish(LEGEND_HEIGHT + PANEL_HEIGHT * groups.len() as f64))
}

#[derive(Clone, Copy)]
enum Quantity {
    Time,
    Writes,
}

#[derive(Clone, Copy)]
enum Series {
    Floor,
    CreateDelete,
    Baseline,
    Current,
}

#[derive(Clone, Copy)]
struct Sample {
    value: f64,
    has_failed: bool,
}

impl Series {
    /// Later ones are drawn over earlier ones.
    const ALL: [Self; 4] = [Self::Floor, Self::CreateDelete, Self::Baseline, Self::Current];

    fn label(self) -> &'static str {
        match self {
            Self::Floor => "floor",
            Self::CreateDelete => "create/delete",
            Self::Baseline => "baseline",
            Self::Current => "leaselock",
        }
    }

    fn colour(self) -> &'static str {
        match self {
            Self::Floor => "#2ca02c",
            Self::CreateDelete => "#7f7f7f",
            Self::Baseline => "#ff7f0e",
            Self::Current => "#1f77b4",
        }
    }

    fn sample(self, row: &Row, quantity: Quantity) -> Option<Sample> {
        let measured = |outcome: &Outcome| Sample {
            value: match quantity {
                Quantity::Time => outcome.time,
                Quantity::Writes => outcome.writes,
            },
            has_failed: outcome.is_given_up || !outcome.failed_calls.is_empty(),
        };
        match self {
            Self::Floor => {
                let time = floor(&row.trial)?;
                let value = match quantity {
                    Quantity::Time => time,
                    // Each process must at least make itself known.
                    Quantity::Writes => 1.0,
                };
                Some(Sample { value, has_failed: false })
            }
            Self::CreateDelete => row.create_delete.as_ref().map(measured),
            Self::Baseline => row.baseline.as_ref().map(measured),
            Self::Current => Some(measured(&row.current)),
        }
    }

    /// The worst sample for each size. A logarithmic axis has no place for zero.
    fn samples(self, rows: &[Row], quantity: Quantity) -> BTreeMap<usize, Sample> {
        let mut samples = BTreeMap::new();
        for row in rows {
            if let Some(sample) = self.sample(row, quantity)
                && sample.value > 0.0
            {
                let worst = samples.entry(row.trial.size).or_insert(sample);
                worst.value = worst.value.max(sample.value);
                worst.has_failed |= sample.has_failed;
            }
        }
        samples
    }
}

fn draw_legend(svg: &mut Svg, rows: &[Row]) {
    let mut x = 16.0;
    for series in Series::ALL.into_iter().rev() {
        if !series.samples(rows, Quantity::Time).is_empty() {
            svg.dot(Point { x, y: 16.0 }, series.colour(), series.colour());
            svg.text(Point { x: x + 10.0, y: 16.0 }, 13, "start", series.label());
            x += 120.0;
        }
    }
    for (number, note) in NOTES.iter().enumerate() {
        svg.text(Point { x: 10.0, y: 38.0 + 18.0 * number as f64 }, 13, "start", note);
    }
}

/// `corner` is the top left corner of the grid.
fn draw_panel(svg: &mut Svg, corner: Point, rows: &[Row], quantity: Quantity) {
    let all_samples = Series::ALL.map(|series| series.samples(rows, quantity));
    let values = all_samples.iter().flat_map(BTreeMap::values).map(|sample| sample.value);
    let Some(value_axis) = LogAxis::around(values).map(LogAxis::widened_to_powers) else { return };
    let Some(size_axis) = LogAxis::around(rows.iter().map(|row| row.trial.size as f64)) else {
        return;
    };
    let right = corner.x + PLOT_WIDTH;
    let bottom = corner.y + PLOT_HEIGHT;
    let x_of = |size: usize| corner.x + PLOT_WIDTH * size_axis.fraction(size as f64);
    let y_of = |value: f64| bottom - PLOT_HEIGHT * value_axis.fraction(value);

    let title = match quantity {
        Quantity::Time => "seconds from the last start",
        Quantity::Writes => "writes and listings of each process",
    };
    svg.text(Point { x: corner.x, y: corner.y - 12.0 }, 12, "start", title);
    svg.text(Point { x: corner.x + PLOT_WIDTH / 2.0, y: bottom + 25.0 }, 11, "middle", "processes");
    for power in value_axis.low as i32..=value_axis.high as i32 {
        let value = 10f64.powi(power);
        let y = y_of(value);
        svg.line(&[Point { x: corner.x, y }, Point { x: right, y }], GRID, 1);
        svg.text(Point { x: corner.x - 8.0, y }, 11, "end", &value.to_string());
    }
    for same_size in rows.chunk_by(|a, b| a.trial.size == b.trial.size) {
        let size = same_size[0].trial.size;
        let x = x_of(size);
        svg.line(&[Point { x, y: corner.y }, Point { x, y: bottom }], GRID, 1);
        svg.text(Point { x, y: bottom + 12.0 }, 11, "middle", &size.to_string());
    }

    for (series, samples) in Series::ALL.into_iter().zip(&all_samples) {
        let place =
            |(size, sample): (&usize, &Sample)| Point { x: x_of(*size), y: y_of(sample.value) };
        let points: Vec<_> = samples.iter().map(place).collect();
        svg.line(&points, series.colour(), 2);
        for (point, sample) in points.into_iter().zip(samples.values()) {
            let fill = if sample.has_failed { "white" } else { series.colour() };
            svg.dot(point, series.colour(), fill);
        }
    }
}

/// The ends of an axis, as powers of ten.
#[derive(Clone, Copy)]
struct LogAxis {
    low: f64,
    high: f64,
}

impl LogAxis {
    fn around(values: impl Iterator<Item = f64> + Clone) -> Option<Self> {
        let low = values.clone().reduce(f64::min)?.log10();
        let high = values.reduce(f64::max)?.log10();
        Some(Self { low, high })
    }

    fn widened_to_powers(self) -> Self {
        let low = self.low.floor();
        Self { low, high: self.high.ceil().max(low + 1.0) }
    }

    /// Where the value lies, from 0 at the low end to 1 at the high end.
    fn fraction(self, value: f64) -> f64 {
        (value.log10() - self.low) / (self.high - self.low)
    }
}

#[derive(Clone, Copy)]
struct Point {
    x: f64,
    y: f64,
}

#[derive(Default)]
struct Svg {
    elements: Vec<String>,
}

impl Svg {
    /// The text is not escaped, so it must contain neither `<` nor `&`.
    fn text(&mut self, Point { x, y }: Point, size: u32, anchor: &str, text: &str) {
        self.elements.push(format!(
            r#"<text x="{x:.1}" y="{y:.1}" dy="0.35em" font-size="{size}" text-anchor="{anchor}">{text}</text>"#
        ));
    }

    fn line(&mut self, points: &[Point], colour: &str, width: u32) {
        let points: Vec<_> = points.iter().map(|Point { x, y }| format!("{x:.1},{y:.1}")).collect();
        let points = points.join(" ");
        self.elements.push(format!(
            r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="{width}"/>"#
        ));
    }

    fn dot(&mut self, Point { x, y }: Point, colour: &str, fill: &str) {
        self.elements.push(format!(
            r#"<circle cx="{x:.1}" cy="{y:.1}" r="3" fill="{fill}" stroke="{colour}" stroke-width="1.5"/>"#
        ));
    }

    fn finish(self, height: f64) -> String {
        let elements = self.elements.join("\n");
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" fill="{INK}">
<rect width="100%" height="100%" fill="white"/>
{elements}
</svg>
"#
        )
    }
}
