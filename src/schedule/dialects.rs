//! Translates schedules written in other schedulers' syntax into ours.
//!
//! We accept a spelling only if it has one meaning. A sixth field may be the second or the year,
//! and day 1 may be Sunday or Monday. A wrong guess gives a schedule that skips most runs, so such
//! a spelling is refused, with a hint that states our interpretation and what to write for it.
//!
//! Records store the translation, so their readers need to know only our own syntax.

use jiff::Span;

use super::fields::{self, named_weekdays};
use super::pattern::{Pattern, days_before_last};

/// The largest seconds field that we simply drop. A call in the last tenth of a minute may count
/// towards the next minute, so dropping a later second isn't safe.
const LAST_HARMLESS_SECOND: u32 = 50;

/// What a text means, as an expression of ours.
pub(super) struct Translation<'a> {
    /// If the text has no certain translation, this is the text without its zone. It may be invalid
    /// either way.
    pub(super) expression: String,
    /// The name of the time zone that the text contains.
    pub(super) zone: Option<&'a str>,
    /// Whether the expression is a duration of elapsed time, which ignores clock changes.
    pub(super) is_interval: bool,
    /// What to write instead, if the meaning depends on the scheduler.
    pub(super) hint: Option<String>,
}

/// How one dialect reads a text.
enum Reading {
    /// As this expression.
    Certain(String),
    /// As this duration of elapsed time.
    Interval(String),
    /// Not as all other dialects do. Contains the hint for the user.
    Ambiguous(String),
}

/// Translates `text`, whose fields must be separated by single spaces.
pub(super) fn translate(text: &str) -> Translation<'_> {
    let unchanged = |text: &str, zone| Translation {
        expression: text.to_owned(),
        zone,
        is_interval: false,
        hint: None,
    };

    // Only systemd puts a zone at the end.
    if let Some((event, zone)) = text.rsplit_once(' ')
        && zone.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && let Some(expression) = from_systemd(event)
    {
        return Translation { expression, ..unchanged(event, Some(zone)) };
    }

    let after_prefix = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ="));
    let mut translation = match after_prefix.and_then(|rest| rest.split_once(' ')) {
        Some((zone, schedule)) => unchanged(schedule, Some(zone)),
        None => unchanged(text, None),
    };
    match read(&translation.expression) {
        Some(Reading::Certain(expression)) => translation.expression = expression,
        Some(Reading::Interval(duration)) => {
            translation.expression = duration;
            translation.is_interval = true;
        }
        Some(Reading::Ambiguous(hint)) => {
            let place = if translation.zone.is_some() { "after the time zone, " } else { "" };
            translation.hint = Some(format!("{place}{hint}"));
        }
        None => {}
    }
    translation
}

/// Reads a schedule without a zone. Returns `None` if it is ours already, or in no known dialect.
fn read(text: &str) -> Option<Reading> {
    // Records have the expression, and a call warns if it changes. So never rewrite a valid one.
    if is_valid(text) {
        return None;
    }
    if let Some(interval) = text.strip_prefix("@every ").or(argument_of("rate", text)) {
        return read_interval(interval);
    }
    if let Some(expression) = from_name(text) {
        return Some(Reading::Certain(expression.to_owned()));
    }
    if let Some(expression) = from_systemd(text) {
        return read_systemd(text, expression);
    }

    let aws_argument = argument_of("cron", text);
    let fields: Vec<_> = aws_argument.unwrap_or(text).split(' ').collect();
    read_fields(&fields, aws_argument.is_some())
}

/// Reads the argument of robfig/cron's `@every 5m` or AWS's `rate(5 minutes)`.
fn read_interval(text: &str) -> Option<Reading> {
    if !is_valid(text) {
        return None;
    }
    let span: Span = text.parse().ok()?;
    Some(Reading::Interval(format!("{span:#}").replace(' ', "")))
}

fn from_name(text: &str) -> Option<&'static str> {
    match text.to_ascii_lowercase().as_str() {
        "@every_second" | "@secondly" => Some("1s"),
        "@every_minute" | "@minutely" => Some("* * * * *"),
        "@quarterly" => Some("0 0 1 1,4,7,10 *"),
        _ => None,
    }
}

/// Reads five to seven fields. `is_aws` says that they were written inside `cron(…)`.
///
/// Only a day field can be `?`, and only the weekday can be a weekday's name. Their position tells
/// us whether the first of six fields is the second (Quartz, Spring) or the minute (AWS).
fn read_fields(fields: &[&str], is_aws: bool) -> Option<Reading> {
    let has_days_at = |day: usize, weekday: usize| {
        let names_a_day = |field: &&str| field.split([',', '-', '#']).any(fields::is_weekday);
        [day, weekday].iter().any(|index| fields.get(*index) == Some(&"?"))
            || fields.get(weekday).is_some_and(names_a_day)
    };

    match *fields {
        [minute, hour, day, month, weekday] if !is_aws => {
            Some(Reading::Certain(fields::expression([minute, hour, day, month, weekday])))
        }
        [minute, hour, day, month, weekday, "*"] if has_days_at(2, 4) => {
            read_with_year("0", [minute, hour, day, month, weekday], is_aws)
        }
        [second, minute, hour, day, month, weekday, "*"] => {
            read_with_year(second, [minute, hour, day, month, weekday], is_aws)
        }
        // Alibaba Cloud also writes `cron(…)`, but with the second first.
        [second, minute, hour, day, month, weekday] if !has_days_at(2, 4) => {
            read_without_year(second, [minute, hour, day, month, weekday], has_days_at(3, 5))
        }
        _ => None,
    }
}

/// Reads an expression whose last field, which was `*`, is the year.
fn read_with_year(second: &str, fields: [&str; 5], is_aws: bool) -> Option<Reading> {
    let [minute, hour, day, month, weekday] = fields;
    let named = named_weekdays(weekday)?;
    let expression = with_second(second, [minute, hour, day, month, &named])?;
    if is_aws || named == weekday {
        return Some(Reading::Certain(expression));
    }
    let hint = format!("if day 1 is Sunday, as in Quartz and AWS, write '{expression}'");
    is_valid(&expression).then_some(Reading::Ambiguous(hint))
}

/// Reads six fields, of which the first is probably the second, or certainly if `is_second_first`.
fn read_without_year(second: &str, fields: [&str; 5], is_second_first: bool) -> Option<Reading> {
    let [minute, hour, day, month, weekday] = fields;
    let expression = with_second(second, fields)?;
    let for_quartz = named_weekdays(weekday)
        .and_then(|named| with_second(second, [minute, hour, day, month, &named]))
        .filter(|other| is_second_first && *other != expression);
    if is_second_first && for_quartz.is_none() {
        return Some(Reading::Certain(expression));
    }

    let mut hint =
        format!("if the first field is the second, as in Spring and NestJS, write '{expression}'");
    if let Some(other) = for_quartz {
        hint += &format!("; but for Quartz, whose day 1 is Sunday, write '{other}'");
    }
    is_valid(&expression).then_some(Reading::Ambiguous(hint))
}

/// Translates five cron `fields` plus a seconds field into our syntax. Returns `None` if there is
/// no certain equivalent.
fn with_second(second: &str, fields: [&str; 5]) -> Option<String> {
    let fields = fields.map(|field| if field == "?" { "*" } else { field });
    let [_, _, day, _, weekday] = fields;
    // Schedulers disagree on whether both day fields must match (unless a `+` says so), on which
    // weekday a step starts from, and on the rarer uses of `L`.
    let has_both_days = day != "*" && weekday != "*" && !weekday.starts_with('+');
    let has_open_step = weekday.split(',').any(|item| item.contains('/') && !item.contains('-'));
    let is_usual_last = matches!(day, "L" | "LW") || days_before_last(day).is_some();
    let has_rare_last = (day.contains('L') && !is_usual_last) || weekday == "L";
    if has_both_days || has_open_step || has_rare_last {
        return None;
    }

    if second.parse().is_ok_and(|second: u32| second <= LAST_HARMLESS_SECOND) {
        return Some(fields::expression(fields));
    }
    let step: u32 = match second {
        "*" => 1,
        _ => second.strip_prefix("*/").or(second.strip_prefix("0/"))?.parse().ok()?,
    };
    let is_even = fields == ["*"; 5] && 60_u32.checked_rem(step) == Some(0);
    is_even.then(|| format!("{step}s"))
}

/// Decides whether `text`, which systemd would read as `expression`, can mean anything else.
fn read_systemd(text: &str, expression: String) -> Option<Reading> {
    // Cron's week starts on Sunday, and `01:30:00` is 90 minutes to an Azure timer trigger.
    let is_bare_time = text.chars().all(|letter| letter.is_ascii_digit() || letter == ':');
    if !is_bare_time && !text.eq_ignore_ascii_case("weekly") {
        return Some(Reading::Certain(expression));
    }
    let hint = format!("if this is a systemd schedule, write '{expression}'");
    is_valid(&expression).then_some(Reading::Ambiguous(hint))
}

/// Translates a `systemd.time(7)` calendar event: either a keyword such as `daily`, or the form
/// `[WEEKDAYS] [*-MONTH-DAY] [HOUR:MINUTE[:SECOND]]`.
fn from_systemd(text: &str) -> Option<String> {
    let text = text.trim_prefix("OnCalendar=");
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
    let is_weekdays = |part: &&str| {
        let is_range = |item: &str| item.replace("..", "-").split('-').all(fields::is_weekday);
        part.split(',').all(is_range)
    };
    let mut parts = text.split(' ').peekable();
    let weekday = parts.next_if(is_weekdays).unwrap_or("*");
    let date = parts.next_if(|part| part.starts_with("*-")).unwrap_or("*-*-*");
    let time = parts.next().unwrap_or("0:0");
    if parts.next().is_some() {
        return None;
    }

    let ["*", month, day] = date.split('-').collect::<Vec<_>>()[..] else { return None };
    let (hour, minute, second) = match time.split(':').collect::<Vec<_>>()[..] {
        [hour, minute] => (hour, minute, "0"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let is_numeric = |field: &&str| {
        let is_allowed = |letter: char| letter.is_ascii_digit() || "*,./".contains(letter);
        !field.is_empty() && field.chars().all(is_allowed)
    };
    if ![month, day, hour, minute, second].iter().all(is_numeric) {
        return None;
    }

    // systemd requires both day fields to match.
    let plus = if day != "*" && weekday != "*" { "+" } else { "" };
    let weekday = format!("{plus}{weekday}");
    let fields = [minute, hour, day, month, &weekday].map(|field| field.replace("..", "-"));
    with_second(second, fields.each_ref().map(String::as_str))
}

/// If `text` has the form `NAME(…)`, returns the part between the parentheses.
fn argument_of<'a>(name: &str, text: &'a str) -> Option<&'a str> {
    Some(text.strip_prefix(name)?.strip_circumfix('(', ')')?.trim())
}

fn is_valid(expression: &str) -> bool {
    Pattern::parse(expression).is_ok()
}
