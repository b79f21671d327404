//! Dot charts and line charts as SVG.

use std::path::Path;

use anyhow::{Result, anyhow};
use leaselock_benches::look::{FONT, GRID, INK, SERIES, WIDTH};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::summary::label;
use super::table::number;
use crate::competitor::{Competitor, Kind};

const ROW: i32 = 22;
const NOTE: i32 = 18;
const LABELS: i32 = 230;

/// What a reader must know about every dot chart, because it may be seen without its page.
const COMMON_NOTES: [&str; 2] = [
    "The axis is logarithmic. All ran on one host, without a network, and the clouds are emulators.",
    "Create/delete is a plain lock file, which a crashed holder keeps forever.",
];

/// One dot per competitor on a logarithmic scale, with the lines of `notes` below. Bars would
/// mislead, because such a scale has no zero from which their lengths could be compared.
pub fn dots(path: &Path, title: &str, notes: &[&str], values: &[(Competitor, f64)]) -> Result<()> {
    let values: Vec<_> = values.iter().filter(|(_, value)| *value > 0.0).collect();
    let Some(smallest) = values.iter().map(|(_, value)| *value).reduce(f64::min) else {
        return Ok(());
    };
    let largest = values.iter().map(|(_, value)| *value).fold(smallest, f64::max);
    let (low, high) =
        (smallest.log10().floor(), largest.log10().ceil().max(smallest.log10().floor() + 1.0));
    let height = 60 + ROW * values.len() as i32;
    let notes = [notes, &COMMON_NOTES[..]].concat();
    let height_with_notes = height + NOTE * notes.len() as i32 + 10;
    let area = SVGBackend::new(path, (WIDTH, height_with_notes as u32)).into_drawing_area();
    let width = f64::from(WIDTH as i32 - LABELS - 90);
    let at = |value: f64| LABELS + ((value.log10() - low) / (high - low) * width) as i32;
    area.fill(&WHITE).map_err(failed)?;
    let text = |size: u32, right: bool| {
        let side = if right { HPos::Right } else { HPos::Left };
        (FONT, size).into_font().color(&INK).pos(Pos::new(side, VPos::Center))
    };
    area.draw(&Text::new(title.to_owned(), (10, 16), text(15, false))).map_err(failed)?;
    for power in low as i32..=high as i32 {
        let (tick, bottom) = (10f64.powi(power), height - 24);
        let line = vec![(at(tick), 34), (at(tick), bottom)];
        area.draw(&PathElement::new(line, GRID)).map_err(failed)?;
        let style = (FONT, 11).into_font().color(&INK).pos(Pos::new(HPos::Center, VPos::Center));
        area.draw(&Text::new(plain(tick), (at(tick), bottom + 10), style)).map_err(failed)?;
    }
    for (row, (competitor, value)) in values.iter().enumerate() {
        let top = 36 + ROW * row as i32;
        let middle = top + ROW / 2 - 1;
        let line = vec![(LABELS, middle), (at(*value), middle)];
        area.draw(&PathElement::new(line, GRID)).map_err(failed)?;
        let dot = Circle::new((at(*value), middle), 5, colour(competitor.kind).filled());
        area.draw(&dot).map_err(failed)?;
        area.draw(&Text::new(label(competitor), (LABELS - 8, middle), text(12, true)))
            .map_err(failed)?;
        let shown = number(Some(*value));
        area.draw(&Text::new(shown, (at(*value) + 9, middle), text(12, false))).map_err(failed)?;
    }
    for (row, note) in notes.iter().enumerate() {
        let middle = height + 10 + NOTE * row as i32;
        area.draw(&Text::new((*note).to_owned(), (10, middle), text(15, false))).map_err(failed)?;
    }
    area.present().map_err(failed)
}

/// One line of a line chart.
pub struct Line {
    pub label: String,
    pub points: Vec<(f64, f64)>,
}

/// Lines on logarithmic scales.
pub fn lines(path: &Path, title: &str, below: &str, lines: &[Line]) -> Result<()> {
    let points = || lines.iter().flat_map(|line| line.points.iter().copied()).filter(|p| p.1 > 0.0);
    let Some(largest) = points().map(|(_, y)| y).reduce(f64::max) else { return Ok(()) };
    let smallest = points().map(|(_, y)| y).fold(largest, f64::min);
    let right = points().map(|(x, _)| x).fold(2.0, f64::max);
    let (low, high) = (10f64.powf(smallest.log10().floor()), 10f64.powf(largest.log10().ceil()));
    let area = SVGBackend::new(path, (WIDTH, 400)).into_drawing_area();
    area.fill(&WHITE).map_err(failed)?;
    let (plot, legend) = area.split_horizontally(WIDTH as i32 - 220);
    let mut chart = ChartBuilder::on(&plot)
        .caption(title, (FONT, 15).into_font().color(&INK))
        .margin(8)
        .x_label_area_size(34)
        .y_label_area_size(64)
        .build_cartesian_2d(
            (1f64..right).log_scale().base(2.0),
            (low..high.max(low * 10.0)).log_scale(),
        )
        .map_err(failed)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .bold_line_style(GRID)
        .x_desc(below)
        .x_label_formatter(&|x| plain(*x))
        .y_label_formatter(&|y| plain(*y))
        .label_style((FONT, 11).into_font().color(&INK))
        .draw()
        .map_err(failed)?;
    for (number, line) in lines.iter().enumerate() {
        let colour = SERIES[number % SERIES.len()];
        let points = line.points.iter().copied().filter(|point| point.1 > 0.0);
        chart
            .draw_series(LineSeries::new(points.clone(), colour.stroke_width(2)))
            .map_err(failed)?;
        chart.draw_series(points.map(|at| Circle::new(at, 3, colour.filled()))).map_err(failed)?;
        let y = 50 + 20 * number as i32;
        legend.draw(&Rectangle::new([(6, y - 4), (20, y + 4)], colour.filled())).map_err(failed)?;
        let style = (FONT, 12).into_font().color(&INK).pos(Pos::new(HPos::Left, VPos::Center));
        legend.draw(&Text::new(line.label.clone(), (26, y), style)).map_err(failed)?;
    }
    area.present().map_err(failed)
}

fn colour(kind: Kind) -> RGBColor {
    match kind {
        Kind::Leaselock | Kind::Fair | Kind::Newcomer | Kind::Before => SERIES[0],
        Kind::OneMachine => SERIES[2],
        Kind::Naive | Kind::Baton | Kind::Baseline => SERIES[7],
        _ => SERIES[1],
    }
}

fn plain(value: f64) -> String {
    if value >= 1.0 {
        number(Some(value)).trim_end_matches(".00").trim_end_matches(".0").to_owned()
    } else {
        format!("{value}")
    }
}

/// The errors of `plotters` borrow its backend, so only their text can be returned.
fn failed(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("a chart could not be drawn: {error}")
}
