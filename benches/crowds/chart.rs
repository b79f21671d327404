//! Draws time and writes against the size of the crowd, as SVG.

use std::collections::BTreeMap;

use leaselock_benches::look::{FONT, GRID, INK, SERIES, WIDTH};
use plotters::coord::Shift;
use plotters::prelude::*;

use crate::Result;
use crate::scenes::{Row, floor};
use crate::simulation::Outcome;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

const LEGEND_HEIGHT: u32 = 70;
const PANEL_HEIGHT: u32 = 240;
const NOTES: [&str; 2] = [
    "Simulated stores in virtual time, worst of all seeds and starts. Both axes are logarithmic.",
    "A hollow dot is a crowd in which calls failed, or that was not done when the trial was given up.",
];

/// Returns two panels for each scene and store with several sizes, or `None` if there is none.
pub(crate) fn draw(rows: &[Row]) -> Result<Option<String>> {
    let is_same_group =
        |a: &Row, b: &Row| a.scene.name == b.scene.name && a.trial.store == b.trial.store;
    let has_several_sizes =
        |group: &&[Row]| group.iter().any(|row| row.trial.size != group[0].trial.size);
    let groups: Vec<_> = rows.chunk_by(is_same_group).filter(has_several_sizes).collect();
    if groups.is_empty() {
        return Ok(None);
    }

    let mut svg = String::new();
    let size = (WIDTH, LEGEND_HEIGHT + PANEL_HEIGHT * groups.len() as u32);
    draw_groups(&SVGBackend::with_string(&mut svg, size).into_drawing_area(), rows, &groups)?;
    Ok(Some(svg))
}

fn draw_groups(page: &Area<'_>, rows: &[Row], groups: &[&[Row]]) -> Result<()> {
    page.fill(&WHITE)?;
    let (legend, panels) = page.split_vertically(LEGEND_HEIGHT);
    draw_legend(&legend, rows)?;
    for (area, group) in panels.split_evenly((groups.len(), 1)).iter().zip(groups) {
        let title = format!("{}: {}", group[0].trial.store.name(), group[0].scene.description);
        let (left, right) = area.titled(&title, text(17))?.split_horizontally(WIDTH / 2);
        draw_panel(&left, group, Quantity::Time)?;
        draw_panel(&right, group, Quantity::Writes)?;
    }
    Ok(page.present()?)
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

    fn colour(self) -> RGBColor {
        match self {
            Self::Floor => SERIES[2],
            Self::CreateDelete => SERIES[7],
            Self::Baseline => SERIES[1],
            Self::Current => SERIES[0],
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

fn draw_legend(area: &Area<'_>, rows: &[Row]) -> Result<()> {
    let mut x = 16;
    for series in Series::ALL.into_iter().rev() {
        if !series.samples(rows, Quantity::Time).is_empty() {
            area.draw(&Circle::new((x, 15), 4, series.colour().filled()))?;
            area.draw_text(series.label(), &text(15), (x + 10, 10))?;
            x += 120;
        }
    }
    for (note, y) in NOTES.into_iter().zip([30, 48]) {
        area.draw_text(note, &text(15), (10, y))?;
    }
    Ok(())
}

fn draw_panel(area: &Area<'_>, rows: &[Row], quantity: Quantity) -> Result<()> {
    let all_samples = Series::ALL.map(|series| series.samples(rows, quantity));
    let values = all_samples.iter().flat_map(BTreeMap::values).map(|sample| sample.value);
    let sizes = rows.iter().map(|row| row.trial.size as f64);
    let (Some(values), Some(sizes)) = (span(values), span(sizes)) else { return Ok(()) };
    // The axis of the values ends at powers of ten. Without a margin, rounding loses the label 0.1.
    let low = 10f64.powf(values.start.log10().floor());
    let high = 10f64.powf(values.end.log10().ceil()).max(low * 10.0);

    let title = match quantity {
        Quantity::Time => "seconds from the last start",
        Quantity::Writes => "writes and listings of each process",
    };
    let mut chart = ChartBuilder::on(area)
        .caption(title, text(14))
        .margin(6)
        .margin_right(20)
        .x_label_area_size(34)
        .y_label_area_size(44)
        .build_cartesian_2d(sizes.log_scale().base(2.0), (low * 0.99..high).log_scale())?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .bold_line_style(GRID)
        .x_desc("processes")
        .x_label_formatter(&|size| format!("{size:.0}"))
        .y_labels(5)
        .y_label_formatter(&|value| (*value as f32).to_string())
        .label_style(text(13))
        .draw()?;

    for (series, samples) in Series::ALL.into_iter().zip(&all_samples) {
        let colour = series.colour();
        let points = samples.iter().map(|(size, sample)| (*size as f64, sample.value));
        chart.draw_series(LineSeries::new(points.clone(), colour.stroke_width(2)))?;
        for (point, sample) in points.zip(samples.values()) {
            let fill = if sample.has_failed { WHITE } else { colour };
            let dot =
                [Circle::new(point, 4, colour.filled()), Circle::new(point, 2, fill.filled())];
            chart.draw_series(dot)?;
        }
    }
    Ok(())
}

/// From the smallest of the values to the largest.
fn span(values: impl Iterator<Item = f64> + Clone) -> Option<std::ops::Range<f64>> {
    Some(values.clone().reduce(f64::min)?..values.reduce(f64::max)?)
}

fn text(size: u32) -> TextStyle<'static> {
    (FONT, size).into_font().color(&INK)
}
