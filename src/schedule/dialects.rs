//! Error hints for schedules written in other schedulers' syntax.
//!
//! We refuse these expressions instead of translating them automatically, because the same text
//! means different times to different schedulers. A sixth field may be the second or the year, and
//! day 1 may be Sunday or Monday.
//!
//! But a user who translates by hand and drops the wrong field gets a schedule that skips most
//! runs. So the hint states how we interpreted the text, and what to write in that case. If we
//! aren't sure of the translation, we don't suggest one.

use jiff::Span;

use super::pattern::Pattern;
use super::zone::Zone;

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// The largest seconds field that we suggest simply dropping. A call in the last tenth of a minute
/// may count towards the next minute, so dropping a later second isn't safe.
const LAST_HARMLESS_SECOND: u32 = 50;

/// Returns a hint on what to write instead of the refused `text`, whose fields must be separated by
/// single spaces.
pub(super) fn hint(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ=")) {
        return for_zone_prefix(rest);
    }
    if let Some(interval) = text.strip_prefix("@every ").or(argument_of("rate", text)) {
        return for_interval(interval);
    }
    if let Some(expression) = from_systemd(text).filter(|expression| is_valid(expression)) {
        return Some(format!("if this is a systemd schedule, write '{expression}'"));
    }

    let fields: Vec<_> = argument_of("cron", text).unwrap_or(text).split(' ').collect();
    for_fields(&fields)
}

fn for_zone_prefix(text: &str) -> Option<String> {
    let (zone, expression) = text.split_once(' ')?;
    Zone::find(zone).ok()?;
    let advice = if is_valid(expression) {
        format!("write '{expression}'")
    } else {
        for_fields(&expression.split(' ').collect::<Vec<_>>())?
    };
    Some(format!("give {zone} as the time zone, and {advice}"))
}

/// Returns the hint for robfig/cron's `@every 5m` and AWS's `rate(5 minutes)`.
fn for_interval(text: &str) -> Option<String> {
    if !is_valid(text) {
        return None;
    }
    let span: Span = text.parse().ok()?;
    let duration = format!("{span:#}").replace(' ', "");
    // Suggest UTC, because these intervals ignore clock changes.
    Some(format!(
        "write '{duration}' with the time zone UTC; its periods start at multiples of that time on \
         the clock, and not when the scheduler was started"
    ))
}

/// Returns the hint for an expression with six or seven fields.
///
/// Quartz and AWS require a `?` in one of their day fields. Its position tells us whether the first
/// field is the second (Quartz) or the minute (AWS).
fn for_fields(fields: &[&str]) -> Option<String> {
    let is_aws = fields.get(2) == Some(&"?") || fields.get(4) == Some(&"?");
    let may_be_quartz = fields.get(3) == Some(&"?") || fields.get(5) == Some(&"?");

    match *fields {
        [minute, hour, day, month, weekday, "*"] if is_aws => {
            let weekday = named_weekdays(weekday)?;
            let expression = with_second("0", [minute, hour, day, month, &weekday])?;
            Some(format!("if the last field is the year, as in AWS, write '{expression}'"))
        }
        [second, minute, hour, day, month, weekday, "*"] if may_be_quartz => {
            let weekday = named_weekdays(weekday)?;
            let expression = with_second(second, [minute, hour, day, month, &weekday])?;
            Some(format!("if this is a Quartz schedule, write '{expression}'"))
        }
        [second, minute, hour, day, month, weekday] if !is_aws => {
            let expression = with_second(second, [minute, hour, day, month, weekday])?;
            let hint = format!(
                "if the first field is the second, as in Spring and NestJS, write '{expression}'"
            );
            let for_quartz = named_weekdays(weekday)
                .and_then(|named| with_second(second, [minute, hour, day, month, &named]));
            match for_quartz {
                Some(other) if may_be_quartz && other != expression => {
                    Some(format!("{hint}; but for Quartz, whose day 1 is Sunday, write '{other}'"))
                }
                _ => Some(hint),
            }
        }
        _ => None,
    }
}

/// Translates five cron `fields` plus a seconds field into our syntax. Returns `None` if there is
/// no certain equivalent.
fn with_second(second: &str, fields: [&str; 5]) -> Option<String> {
    let fields = fields.map(|field| if field == "?" { "*" } else { field });
    let [_, _, day, _, weekday] = fields;
    // Schedulers disagree on whether both day fields must match, on which weekday a step starts
    // from, and on the rarer uses of `L`.
    let has_both_days = day != "*" && weekday != "*";
    let has_rare_last = (day.contains('L') && day != "L") || weekday == "L";
    if has_both_days || weekday.contains('/') || has_rare_last {
        return None;
    }

    if second.parse().is_ok_and(|second: u32| second <= LAST_HARMLESS_SECOND) {
        return Some(fields.join(" ")).filter(|expression| is_valid(expression));
    }
    let step: u32 = match second {
        "*" => 1,
        _ => second.strip_prefix("*/").or(second.strip_prefix("0/"))?.parse().ok()?,
    };
    let is_even = fields == ["*"; 5] && 60_u32.checked_rem(step) == Some(0);
    is_even.then(|| format!("{step}s"))
}

/// Replaces the numbers in a Quartz or AWS day-of-week field, where 1 is Sunday, with day names.
fn named_weekdays(field: &str) -> Option<String> {
    let mut named = String::new();
    for (index, letter) in field.char_indices() {
        // In `6#3` (the third Friday), only the first number is a day.
        let is_day = !field[..index].ends_with('#');
        match letter.to_digit(10) {
            Some(number) if is_day => {
                named.push_str(WEEKDAYS.get(usize::try_from(number).ok()?.checked_sub(1)?)?);
            }
            _ => named.push(letter),
        }
    }
    Some(named)
}

/// Translates a `systemd.time(7)` calendar event: either a keyword such as `daily`, or the form
/// `[WEEKDAYS] [*-MONTH-DAY] HOUR:MINUTE[:00]`.
fn from_systemd(text: &str) -> Option<String> {
    let text = text.strip_prefix("OnCalendar=").unwrap_or(text);
    let expression = match text.to_ascii_lowercase().as_str() {
        "minutely" => "* * * * *",
        "hourly" => "@hourly",
        "daily" => "@daily",
        // Not `@weekly`, which fires on Sunday. systemd's week starts on Monday.
        "weekly" => "0 0 * * MON",
        "monthly" => "@monthly",
        "quarterly" => "0 0 1 1,4,7,10 *",
        "semiannually" => "0 0 1 1,7 *",
        "yearly" | "annually" => "@yearly",
        _ => return from_calendar_event(text),
    };
    Some(expression.to_owned())
}

fn from_calendar_event(text: &str) -> Option<String> {
    let parts: Vec<_> = text.split(' ').collect();
    let is_weekday = |part: &str| part.starts_with(|letter: char| letter.is_ascii_alphabetic());
    let (weekday, date, time) = match parts[..] {
        [time] => ("*", "*-*-*", time),
        [weekday, time] if is_weekday(weekday) => (weekday, "*-*-*", time),
        [date, time] => ("*", date, time),
        [weekday, date, time] if is_weekday(weekday) => (weekday, date, time),
        _ => return None,
    };
    let ["*", month, day] = date.split('-').collect::<Vec<_>>()[..] else { return None };
    let (hour, minute, second) = match time.split(':').collect::<Vec<_>>()[..] {
        [hour, minute] => (hour, minute, "0"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };

    let fields = [minute, hour, day, month, weekday].map(|field| field.replace("..", "-"));
    with_second(second, fields.each_ref().map(String::as_str))
}

/// If `text` has the form `NAME(…)`, returns the part between the parentheses.
fn argument_of<'a>(name: &str, text: &'a str) -> Option<&'a str> {
    Some(text.strip_prefix(name)?.strip_prefix('(')?.strip_suffix(')')?.trim())
}

fn is_valid(expression: &str) -> bool {
    Pattern::parse(expression).is_ok()
}
