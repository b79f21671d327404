//! Hints for the expressions of other schedulers.
//!
//! We refuse these and do not translate them, because the same text means different times to
//! different schedulers: a sixth field is the second or the year, and day 1 is Sunday or Monday. But
//! whoever translates by hand and drops the wrong field gets a schedule that skips most runs. So a
//! hint says how it has read the text, and gives what to write in that case. Where we are not sure
//! of the translation, there is none.

use jiff::Span;

use super::pattern::Pattern;
use super::zone::Zone;

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// A call in the last tenth of a minute may count for the next one, so a job that starts there cannot
/// simply leave its second out.
const LAST_HARMLESS_SECOND: u32 = 50;

/// What to write in place of `text`, which was refused. Its fields have single blanks between them.
pub(super) fn hint(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ=")) {
        return for_zone_prefix(rest);
    }
    if let Some(interval) = text.strip_prefix("@every ").or(argument_of("rate", text)) {
        return for_interval(interval);
    }
    if let Some(expression) = from_systemd(text).filter(|expression| is_valid(expression)) {
        return Some(format!("for what this means to systemd, write '{expression}'"));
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

/// For `@every 5m` of robfig/cron, and `rate(5 minutes)` of AWS.
fn for_interval(text: &str) -> Option<String> {
    if !is_valid(text) {
        return None;
    }
    let span: Span = text.parse().ok()?;
    let duration = format!("{span:#}").replace(' ', "");
    // An interval takes no notice when the clocks change.
    Some(format!(
        "write '{duration}' with the time zone UTC; its periods start at multiples of that time on \
         the clock, and not when the scheduler was started"
    ))
}

/// For six or seven fields. Quartz and AWS need a `?` in one of their day fields, and its place tells
/// which field comes first.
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
            Some(format!("for what this means to Quartz, write '{expression}'"))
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

/// Our expression for five `fields` and a field for the `second`.
fn with_second(second: &str, fields: [&str; 5]) -> Option<String> {
    let fields = fields.map(|field| if field == "?" { "*" } else { field });
    let [_, _, day, _, weekday] = fields;
    // Schedulers disagree on whether both day fields must match, on where a step through the week
    // begins, and on the rarer uses of `L`.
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

/// The day of the week of Quartz and AWS, which count from 1 for Sunday, with names for its numbers.
fn named_weekdays(field: &str) -> Option<String> {
    let mut named = String::new();
    for (index, letter) in field.char_indices() {
        // In `6#3`, the third Friday, only the first number is a day.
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

/// Translates a word of `systemd.time(7)`, or its form `[WEEKDAYS] [*-MONTH-DAY] HOUR:MINUTE[:00]`.
fn from_systemd(text: &str) -> Option<String> {
    let text = text.strip_prefix("OnCalendar=").unwrap_or(text);
    let expression = match text.to_ascii_lowercase().as_str() {
        "minutely" => "* * * * *",
        "hourly" => "@hourly",
        "daily" => "@daily",
        // The week of `@weekly` starts on Sunday.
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

/// What stands between the parentheses, if `text` is `NAME(…)`.
fn argument_of<'a>(name: &str, text: &'a str) -> Option<&'a str> {
    Some(text.strip_prefix(name)?.strip_prefix('(')?.strip_suffix(')')?.trim())
}

fn is_valid(expression: &str) -> bool {
    Pattern::parse(expression).is_ok()
}
