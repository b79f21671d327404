//! Boxes over the locks: details, a question, the help.

use crate::display;
use crate::watch::columns::fit;
use crate::watch::frame::{Frame, Style, wrap};
use crate::watch::keys::HELP;
use crate::watch::model::{Model, Target};

pub(super) fn details(frame: &mut Frame, model: &Model, top: usize) {
    let Some(lock) = model.selected() else { return };
    let lines = wrapped(lock.details.get(top..).unwrap_or_default(), frame.width);
    show(frame, " j k scroll, b break, Esc back ", frame.width, frame.height(), &lines);
}

/// Returns whether the whole question is visible.
pub(super) fn question(frame: &mut Frame, target: &Target) -> bool {
    let mut lines = vec![
        format!("Release {} by force?", display::printable(&target.name)),
        String::new(),
        format!("  holder  {}", target.holder),
        format!("  token   {}", target.token),
    ];
    if let Some(note) = &target.note {
        lines.push(format!("  note    {note}"));
    }
    if target.others > 0 {
        lines.push(format!("  {} other holders keep the lock", target.others));
    }
    lines.push(String::new());
    lines.push("The lock stays busy until the holder has stopped.".to_owned());
    lines.push("A lock that nothing renews is free at once.".to_owned());
    lines.push("y break   n cancel".to_owned());
    let width = frame.width.min(64);
    let mut lines = wrapped(&lines, width);
    let is_whole = lines.len() + BORDERS <= frame.height() && width > 20;
    if !is_whole {
        lines = wrapped(&["n: the terminal is too small for the question"], width);
    }
    show(frame, " break ", width, lines.len() + BORDERS, &lines);
    is_whole
}

pub(super) fn help(frame: &mut Frame) {
    let width = frame.width.min(72);
    let lines = wrapped(&HELP, width);
    show(frame, " help ", width, lines.len() + BORDERS, &lines);
}

/// The cells of both borders, in each direction.
const BORDERS: usize = 2;

/// Wraps lines to the space between the borders.
fn wrapped<T: AsRef<str>>(lines: &[T], width: usize) -> Vec<String> {
    let inside = width.saturating_sub(BORDERS).max(2);
    lines.iter().flat_map(|line| wrap(line.as_ref(), inside)).map(str::to_owned).collect()
}

/// Draws a box in the middle of the screen.
fn show(frame: &mut Frame, title: &str, width: usize, height: usize, lines: &[String]) {
    let height = height.min(frame.height());
    let inside = width.saturating_sub(BORDERS);
    let (x, y) = ((frame.width - width) / 2, (frame.height() - height) / 2);
    frame.put(x, y, &format!("┌{title:─<inside$.inside$}┐"), Style::Plain);
    for row in 1..height {
        let text = fit(lines.get(row - 1).map_or("", String::as_str), inside);
        frame.put(x, y + row, &format!("│{text}│"), Style::Plain);
    }
    if height > 1 {
        frame.put(x, y + height - 1, &format!("└{}┘", "─".repeat(inside)), Style::Plain);
    }
}
