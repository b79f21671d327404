//! Finds the wall-clock times that match a schedule, independently of any time zone.
//!
//! Times here are seconds since the start of 1970 in local time, as if the clocks had never
//! changed. croner can search within a zone itself, but we need different rules for missing and
//! repeated hours, and those rules must also apply to durations.

use croner::parser::CronParser;
use croner::{Cron, Direction};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo, Timestamp};

const MINUTE: i64 = 60;
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// Ten years. Without a limit, the first period could end after the last representable year.
const MAX_DURATION: i64 = 3660 * DAY;

const MINUTE_FIELD: usize = 0;
const HOUR_FIELD: usize = 1;
const DAY_FIELD: usize = 2;

const MONTH_LENGTHS: [i8; 4] = [28, 29, 30, 31];
/// The longest gap between two firings, in months: 29 February can take 40 years to fall on the
/// same weekday again.
const MAX_GAP: usize = 40 * 12;

const EXAMPLES: &str = "use five fields such as '30 1 * * *' (minute, hour, day of the month, month, \
                        day of the week), a name such as @daily, or a duration such as 10m";

#[derive(Clone)]
pub(super) enum Pattern {
    /// One expression, or one for each of the [`MONTH_LENGTHS`] if it has a day such as `L-2`,
    /// which croner lacks. They differ only in their day of the month.
    Cron(Vec<Cron>),
    /// Fires at every multiple of this many seconds.
    Every(i64),
}

/// Why an expression is invalid. The caller adds the text that the user wrote, of which the
/// expression may be a translation.
pub(super) struct Refusal {
    pub(super) reason: String,
    pub(super) hint: String,
}

impl Pattern {
    /// Parses an expression whose fields are separated by single spaces.
    pub(super) fn parse(text: &str) -> Result<Self, Refusal> {
        let fields = text.split_whitespace().count();
        if text.starts_with('@') {
            Self::parse_name(text)
        } else if fields == 5 {
            Self::parse_cron(text)
        } else if let Ok(span) = text.parse() {
            Self::from_duration(text, span)
        } else if fields > 1 {
            // Don't guess at a sixth field. It is the second in some schedulers and the year in
            // others, and they also disagree on its position.
            Err(refusal(&format!("it has {fields} fields, and cron has 5"), EXAMPLES))
        } else {
            Err(refusal("it is neither a cron expression nor a duration", EXAMPLES))
        }
    }

    fn parse_name(text: &str) -> Result<Self, Refusal> {
        let hint =
            "use @hourly, @daily, @weekly, @monthly or @yearly, or a duration alone, such as 10m";
        if text.eq_ignore_ascii_case("@reboot") {
            return Err(refusal("it is an event, and has no periods", hint));
        }
        Self::parse_cron(text).map_err(|_| refusal("it is not a known schedule name", hint))
    }

    fn parse_cron(text: &str) -> Result<Self, Refusal> {
        // Kubernetes and croniter accept steps such as `5/15`, which croner calls sloppy.
        let parser = CronParser::builder().sloppy_ranges(true).build();
        let mut texts = MONTH_LENGTHS.map(|length| for_month_of(length, text)).to_vec();
        if texts.iter().all(|other| *other == texts[0]) {
            texts.truncate(1);
        }
        let Ok(crons) = texts.iter().map(|text| parser.parse(text)).collect() else {
            return Err(invalid_field(text, &parser));
        };

        let pattern = Self::Cron(crons);
        if pattern.at_or_after(0).is_none() {
            return Err(refusal("it never fires", "choose a day that these months have"));
        }
        Ok(pattern)
    }

    fn from_duration(text: &str, span: Span) -> Result<Self, Refusal> {
        // jiff parses `01:30:00` as 90 minutes, but the user most likely meant that time every
        // night.
        if text.contains(':') {
            return Err(refusal("it looks like a time of day", EXAMPLES));
        }
        let Ok(duration) = span.to_duration(SpanRelativeTo::days_are_24_hours()) else {
            let hint = "use @monthly, @yearly or a cron expression such as '0 0 1 */3 *'";
            return Err(refusal("months and years have no fixed length", hint));
        };
        if duration.subsec_nanos() != 0 || !(1..=MAX_DURATION).contains(&duration.as_secs()) {
            let reason = "a duration must be whole seconds, from 1s to 3660d";
            return Err(refusal(reason, EXAMPLES));
        }
        Ok(Self::Every(duration.as_secs()))
    }

    /// Returns the first matching time at or after `time`.
    pub(super) fn at_or_after(&self, time: i64) -> Option<i64> {
        match self {
            Self::Cron(crons) => search(crons, time, Direction::Forward),
            Self::Every(length) => Some(time + (-time).rem_euclid(*length)),
        }
    }

    /// Returns the last matching time at or before `time`.
    pub(super) fn at_or_before(&self, time: i64) -> Option<i64> {
        match self {
            Self::Cron(crons) => search(crons, time, Direction::Backward),
            Self::Every(length) => Some(time - time.rem_euclid(*length)),
        }
    }

    /// Whether the pattern fires at regular intervals of at most an hour, and so needs no time
    /// zone. Each firing then gets its own period whichever zone the scheduler uses, even one such
    /// as India's, whose offset from UTC isn't a whole number of hours.
    pub(super) fn suits_every_zone(&self) -> bool {
        match self {
            Self::Cron(crons) => {
                let mut days = crons[0].as_str().split(' ').skip(HOUR_FIELD + 1);
                let has_every_day = days.all(|field| matches!(field, "*" | "?"));

                let fires_at = |time: &i64| self.at_or_after(*time) == Some(*time);
                let minutes = (0..2 * HOUR / MINUTE).map(|minute| minute * MINUTE);
                let firings: Vec<_> = minutes.filter(fires_at).collect();
                let is_even =
                    firings.windows(3).all(|three| three[1] - three[0] == three[2] - three[1]);

                has_every_day && has_every_hour(crons) && is_even
            }
            Self::Every(length) => *length <= HOUR,
        }
    }

    /// Whether to fire when the clocks jump forward over a matching time. No scheduler does this if
    /// the hour is `*`, so an extra period there would only be reported as skipped.
    pub(super) fn makes_up_for_missing_times(&self) -> bool {
        match self {
            Self::Cron(crons) => !(has_every_hour(crons) && begins_with_star(crons, HOUR_FIELD)),
            Self::Every(length) => *length > HOUR,
        }
    }

    /// Whether to fire again when the clocks are put back and a matching time repeats. A recurring
    /// interval does, but a fixed time of day doesn't. The check for `*` is the same as in Debian's
    /// cron.
    pub(super) fn fires_again_at_repeated_times(&self) -> bool {
        match self {
            Self::Cron(crons) => {
                has_every_hour(crons)
                    || begins_with_star(crons, MINUTE_FIELD)
                    || begins_with_star(crons, HOUR_FIELD)
            }
            Self::Every(length) => *length < DAY,
        }
    }
}

/// Returns `n` if `item` is `L-n`, which means `n` days before the last day of the month.
pub(super) fn days_before_last(item: &str) -> Option<i8> {
    let days = item.strip_prefix(['L', 'l'])?.strip_prefix('-')?;
    days.parse().ok().filter(|days| (0..=30).contains(days))
}

/// Replaces each day such as `L-2` in `text` with its number in a month of `length` days.
fn for_month_of(length: i8, text: &str) -> String {
    let numbered = |item: &str| match days_before_last(item) {
        Some(days) if days < length => (length - days).to_string(),
        // This month is too short to have that day, so it has no 31st either.
        Some(_) => "31".to_owned(),
        None => item.to_owned(),
    };
    let mut fields: Vec<_> = text.split(' ').map(str::to_owned).collect();
    if let Some(days) = fields.get_mut(DAY_FIELD) {
        *days = days.split(',').map(numbered).collect::<Vec<_>>().join(",");
    }
    fields.join(" ")
}

/// Returns the nearest match of a [`Pattern::Cron`] in `direction`, which may be `time` itself.
fn search(crons: &[Cron], mut time: i64, direction: Direction) -> Option<i64> {
    let find = |cron: &Cron, from: DateTime| match direction {
        Direction::Forward => to_seconds(cron.find_next_occurrence(&from, true).ok()?),
        Direction::Backward => to_seconds(cron.find_previous_occurrence(&from, true).ok()?),
    };
    if let [cron] = crons {
        return find(cron, to_civil(time)?);
    }

    // Each expression is right only in months of its own length, so search one month at a time.
    for _ in 0..=MAX_GAP {
        let from = to_civil(time)?;
        let length = from.days_in_month();
        let start = to_seconds(from.first_of_month().start_of_day())?;
        let month = start..start + i64::from(length) * DAY;

        let cron = &crons[MONTH_LENGTHS.iter().position(|it| *it == length)?];
        if let Some(found) = find(cron, from).filter(|found| month.contains(found)) {
            return Some(found);
        }
        time = if direction == Direction::Forward { month.end } else { month.start - 1 };
    }
    None
}

fn has_every_hour(crons: &[Cron]) -> bool {
    crons[0].pattern.hours.values().len() == 24
}

/// Also works for names such as `@hourly`, because croner has expanded them to five fields.
fn begins_with_star(crons: &[Cron], field: usize) -> bool {
    crons[0].as_str().split(' ').nth(field).is_some_and(|field| field.starts_with('*'))
}

fn to_civil(seconds: i64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(seconds).ok()?))
}

fn to_seconds(time: DateTime) -> Option<i64> {
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

fn refusal(reason: &str, hint: &str) -> Refusal {
    Refusal { reason: reason.to_owned(), hint: hint.to_owned() }
}

/// Returns the error for an expression that croner refuses. croner's own errors, such as "Number
/// out of bounds", don't name the field, so we parse one field at a time to find it.
fn invalid_field(text: &str, parser: &CronParser) -> Refusal {
    const FIELDS: [(&str, &str); 5] = [
        ("minute", "0 to 59"),
        ("hour", "0 to 23"),
        ("day of the month", "1 to 31"),
        ("month", "1 to 12 or JAN to DEC"),
        ("day of the week", "0 to 7 or SUN to SAT"),
    ];
    for (index, (field, (name, values))) in text.split(' ').zip(FIELDS).enumerate() {
        let mut alone = ["*"; 5];
        alone[index] = field;
        if parser.parse(&for_month_of(31, &alone.join(" "))).is_err() {
            let hint = format!(
                "the {name} is {values}, or *, a list (1,3), a range (1-5) or a step (*/2)"
            );
            return refusal(&format!("its {name} cannot be {field:?}"), &hint);
        }
    }
    refusal("it is not a cron expression", EXAMPLES)
}
