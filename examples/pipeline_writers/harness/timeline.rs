//! Draws an SVG timeline of which writer owned each partition.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use super::supervisor::{Event, History};

const LANE: u32 = 14;
const TOP: u32 = 64;
const LEFT: f64 = 90.0;
const WIDTH: f64 = 1060.0;

/// Returns an SVG with one lane per partition, coloured by the writer that owned it.
pub(crate) fn draw(history: &History, partitions: u32, title: &str) -> String {
    let length = (history.to - history.from).as_secs_f64().max(0.001);
    let x = |at: Duration| LEFT + at.saturating_sub(history.from).as_secs_f64() / length * WIDTH;
    let y = |partition: u32| TOP + LANE * partition;
    let bottom = y(partitions);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {}\"><title>{title}</title>\
         <style>text{{font:12px system-ui,sans-serif;fill:#64748b}}</style>\
         <text x=\"{LEFT}\" y=\"16\">{title}. A triangle is a late write that was refused.</text>\n",
        LEFT + WIDTH + 60.0,
        bottom + 20,
    );
    // Writing to a `String` can't fail, so the results below are ignored.
    for partition in 0..partitions {
        let _ =
            write!(svg, "<text x=\"4\" y=\"{}\">partition {partition}</text>", y(partition) + 10);
    }
    let mut spans = BTreeMap::new();
    for (writer, event) in &history.events {
        if let Event::Acknowledged(rows) = event {
            let span = spans.entry((rows.partition, rows.token, writer));
            span.or_insert((rows.read_at, rows.read_at)).1 = rows.read_at;
        }
    }
    for ((partition, token, writer), (from, to)) in spans {
        let (x, width, y, colour) = (x(from), x(to) - x(from) + 2.0, y(partition), colour(*writer));
        let _ = writeln!(
            svg,
            "<rect x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{}\" fill=\"{colour}\">\
             <title>writer {writer}, token {token}</title></rect>",
            LANE - 3
        );
    }
    for (writer, event) in &history.events {
        let colour = colour(*writer);
        let (at, text, line) = match event {
            Event::Killed { at } => (at, "killed", 30),
            Event::Frozen { at } => (at, "frozen", 43),
            Event::Thawed { at } => (at, "thawed", 56),
            Event::Refused { at, partition } => {
                let (x, y) = (x(*at), y(*partition));
                let _ = writeln!(svg, "<path fill=\"{colour}\" d=\"M{x:.1} {y}l5 10h-10z\"/>");
                continue;
            }
            _ => continue,
        };
        let x = x(*at);
        let _ = writeln!(
            svg,
            "<path stroke=\"{colour}\" d=\"M{x:.1} {line}V{bottom}\"/>\
             <text x=\"{:.1}\" y=\"{line}\" style=\"fill:{colour}\">{writer} {text}</text>",
            x + 3.0
        );
    }
    for second in (0..=length as u64).step_by((length / 20.0).ceil() as usize) {
        let x = x(history.from + Duration::from_secs(second));
        let _ = write!(svg, "<text x=\"{x:.1}\" y=\"{}\">{second} s</text>", bottom + 14);
    }
    svg + "</svg>\n"
}

/// Returns a writer's colour. Consecutive hues are a golden angle apart, to keep them distinct.
fn colour(writer: usize) -> String {
    format!("hsl({:.0},65%,45%)", (215.0 + 137.5 * writer as f64) % 360.0)
}
