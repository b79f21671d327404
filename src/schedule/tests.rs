use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::*;

const BERLIN: &str = "Europe/Berlin";
const NEW_YORK: &str = "America/New_York";
/// A zone whose clocks change by 30 minutes.
const LORD_HOWE: &str = "Australia/Lord_Howe";
/// A zone whose clocks change at midnight.
const SANTIAGO: &str = "America/Santiago";

const MICROSECOND: Duration = Duration::from_micros(1);

fn schedule(text: &str, zone: &str) -> Schedule {
    Schedule::parse(text, Some(zone)).unwrap()
}

fn at(text: &str) -> SystemTime {
    text.parse::<Timestamp>().unwrap().try_into().unwrap()
}

/// Returns consecutive periods, starting with the one that contains `from`.
fn periods(schedule: &Schedule, from: SystemTime) -> impl Iterator<Item = Period> {
    let first = schedule.period_at(from).unwrap();
    std::iter::successors(Some(first), |period| Some(schedule.period_at(period.end()).unwrap()))
}

/// Checks the period starts after `from`. Each is written as its day, time and UTC offset.
#[track_caller]
fn assert_starts(text: &str, zone: &str, from: &str, expected: &[&str]) {
    let starts: Vec<_> = periods(&schedule(text, zone), at(from))
        .take(expected.len())
        .map(|period| period.end_text())
        .map(|end| format!("{} {}{}", &end[8..10], &end[11..16], &end[19..]))
        .collect();
    assert_eq!(starts, expected, "{text} in {zone}");
}

/// Checks the dates of the first periods that start in 2024. That year begins on a Monday.
#[track_caller]
fn assert_days(text: &str, expected: &[&str]) {
    let days: Vec<_> = periods(&schedule(text, "UTC"), at("2023-12-31T23:59:59Z"))
        .take(expected.len())
        .map(|period| period.end_text()[..10].to_owned())
        .collect();
    assert_eq!(days, expected, "{text}");
}

/// A schedule that fires only at multiples of 15 minutes, with its expected behaviour when the
/// clocks change.
struct Case {
    text: &'static str,
    matches: fn(DateTime) -> bool,
    makes_up: bool,
    repeats: bool,
}

const fn fixed(text: &'static str, matches: fn(DateTime) -> bool) -> Case {
    Case { text, matches, makes_up: true, repeats: false }
}

const fn rhythm(text: &'static str, matches: fn(DateTime) -> bool) -> Case {
    Case { text, matches, makes_up: true, repeats: true }
}

const fn hourly(text: &'static str, matches: fn(DateTime) -> bool) -> Case {
    Case { text, matches, makes_up: false, repeats: true }
}

const CASES: [Case; 12] = [
    fixed("@daily", |t| (t.hour(), t.minute()) == (0, 0)),
    fixed("1d", |t| (t.hour(), t.minute()) == (0, 0)),
    fixed("30 1 * * *", |t| (t.hour(), t.minute()) == (1, 30)),
    fixed("15 2 * * *", |t| (t.hour(), t.minute()) == (2, 15)),
    fixed("30 23 * * *", |t| (t.hour(), t.minute()) == (23, 30)),
    fixed("0,45 0-3 * * *", |t| t.hour() <= 3 && [0, 45].contains(&t.minute())),
    fixed("0 2 * * SUN", |t| {
        (t.weekday().to_sunday_zero_offset(), t.hour(), t.minute()) == (0, 2, 0)
    }),
    rhythm("0 */2 * * *", |t| t.hour() % 2 == 0 && t.minute() == 0),
    rhythm("2h", |t| t.hour() % 2 == 0 && t.minute() == 0),
    rhythm("*/30 2,23 * * *", |t| [2, 23].contains(&t.hour()) && t.minute() % 30 == 0),
    hourly("45 * * * *", |t| t.minute() == 45),
    hourly("1h", |t| t.minute() == 0),
];

/// A reference implementation: finds the firing times like a daemon that checks the clock every 15
/// minutes.
fn watch_the_clock(
    case: &Case,
    zone: &TimeZone,
    from: SystemTime,
    to: SystemTime,
) -> Vec<SystemTime> {
    let tick = Duration::from_mins(15);
    let clock = |time: SystemTime| zone.to_datetime(Timestamp::try_from(time).unwrap());

    let mut firings = Vec::new();
    let mut first_unseen = clock(from);
    let mut time = from;
    while time < to {
        let shown = clock(time);
        let mut fires = (case.matches)(shown) && (case.repeats || shown >= first_unseen);
        while first_unseen <= shown {
            fires |= case.makes_up && (case.matches)(first_unseen);
            first_unseen = first_unseen.checked_add(tick).unwrap();
        }
        if fires {
            firings.push(time);
        }
        time += tick;
    }
    firings
}

fn assert_periods_tile(zone: &str, year: i32) {
    let from = at(&format!("{year}-01-01T00:00:00Z"));
    let to = at(&format!("{}-01-01T00:00:00Z", year + 1));
    for case in &CASES {
        let schedule = schedule(case.text, zone);
        let rules = TimeZone::get(zone).ok().or_else(|| zone::built_in(zone)).unwrap();
        let firings = watch_the_clock(case, &rules, from, to);
        assert!(firings.len() >= 52, "{schedule}");

        // Query the last instant of the period, so that both the backward and the forward search
        // have to find a firing time.
        for pair in firings.windows(2) {
            let period = schedule.period_at(pair[1] - MICROSECOND).unwrap();
            assert_eq!([period.start(), period.end()], pair, "{schedule}: {period:?}");
        }
    }
}

#[test]
fn periods_tile_a_year_in_berlin() {
    assert_periods_tile(BERLIN, 2024);
}

#[test]
#[ignore = "slow"]
fn periods_tile_a_year_in_new_york() {
    // The database's files list explicit changes only up to 2037, and give a rule for later years.
    assert_periods_tile(NEW_YORK, 2038);
}

#[test]
#[ignore = "slow"]
fn periods_tile_a_year_on_lord_howe() {
    assert_periods_tile(LORD_HOWE, 2024);
}

#[test]
#[ignore = "slow"]
fn periods_tile_a_year_in_santiago() {
    assert_periods_tile(SANTIAGO, 2024);
}

#[test]
fn periods_tile_the_year_in_which_samoa_left_out_a_day() {
    assert_periods_tile("Pacific/Apia", 2011);
}

#[test]
fn every_instant_around_a_change_is_in_the_period_that_it_is_given() {
    for zone in [BERLIN, NEW_YORK, LORD_HOWE, SANTIAGO] {
        let rules = zone::built_in(zone).unwrap();
        for change in rules.following("2024-01-01T00:00:00Z".parse().unwrap()).take(2) {
            let from = at(&change.timestamp().to_string()) - Duration::from_hours(2);
            for text in CASES.iter().map(|case| case.text).chain(["35m", "100m", "*/5 * * * *"]) {
                let schedule = schedule(text, zone);
                let mut period = schedule.period_at(from).unwrap();
                for minute in (0..4 * 60).step_by(5) {
                    let time = from + Duration::from_secs(60 * minute);
                    let found = schedule.period_at(time).unwrap();
                    if time == period.end() {
                        assert_eq!(found.start(), time, "{schedule}: {found:?}");
                        period = found.clone();
                    }
                    assert_eq!(found, period, "{schedule}");
                }
            }
        }
    }
}

#[test]
fn missing_time_starts_its_period_when_the_clocks_jump() {
    let spring = "2024-03-30T23:30:00Z";
    assert_starts("30 2 * * *", BERLIN, spring, &["31 03:00+02:00", "01 02:30+02:00"]);
    assert_starts("30 2,3 * * *", BERLIN, spring, &["31 03:00+02:00", "31 03:30+02:00"]);
    assert_starts("30 0-23 * * *", BERLIN, spring, &["31 01:30+01:00", "31 03:00+02:00"]);
    assert_starts("0 */2 * * *", BERLIN, spring, &["31 03:00+02:00", "31 04:00+02:00"]);
    assert_starts("15 2 * * *", LORD_HOWE, "2024-10-05T12:00:00Z", &["06 02:30+11:00"]);
    assert_starts(
        "@daily",
        SANTIAGO,
        "2024-09-07T12:00:00Z",
        &["08 01:00-03:00", "09 00:00-03:00"],
    );
}

#[test]
fn hourly_schedule_goes_on_through_both_changes() {
    for text in ["30 * * * *", "30 */1 * * *"] {
        assert_starts(text, BERLIN, "2024-03-31T00:00:00Z", &["31 01:30+01:00", "31 03:30+02:00"]);
    }
    for text in ["30 * * * *", "30 0-23 * * *"] {
        assert_starts(text, BERLIN, "2024-10-27T00:00:00Z", &["27 02:30+02:00", "27 02:30+01:00"]);
    }
    assert_starts(
        "@hourly",
        NEW_YORK,
        "2024-11-03T04:30:00Z",
        &["03 01:00-04:00", "03 01:00-05:00"],
    );
}

#[test]
fn fixed_time_that_is_repeated_starts_one_period() {
    assert_starts(
        "30 2 * * *",
        BERLIN,
        "2024-10-27T00:00:00Z",
        &["27 02:30+02:00", "28 02:30+01:00"],
    );
    assert_starts(
        "45 1 * * *",
        LORD_HOWE,
        "2024-04-06T12:00:00Z",
        &["07 01:45+11:00", "08 01:45+10:30"],
    );
    assert_starts(
        "30 23 * * *",
        SANTIAGO,
        "2024-04-06T12:00:00Z",
        &["06 23:30-03:00", "07 23:30-04:00"],
    );
}

#[test]
fn either_day_field_is_enough_if_both_are_restricted() {
    assert_days("0 0 3 * MON", &["2024-01-01", "2024-01-03", "2024-01-08"]);
    assert_days("0 0 */10 * FRI", &["2024-01-01", "2024-01-05", "2024-01-11"]);
    assert_days("0 0 13 * +FRI", &["2024-09-13", "2024-12-13"]);
    assert_days("0 0 3 * *", &["2024-01-03", "2024-02-03"]);
    assert_days("0 0 ? * tue", &["2024-01-02", "2024-01-09"]);
}

#[test]
fn days_have_their_usual_names_and_numbers() {
    for sunday in ["@weekly", "0 0 * * 0", "0 0 * * 7", "0 0 * * Sun"] {
        assert_days(sunday, &["2024-01-07", "2024-01-14"]);
    }
    // Before 5.1.3, croner let such a step continue to 7, which also means Sunday.
    assert_days("0 0 * * MON/2", &["2024-01-01", "2024-01-03", "2024-01-05", "2024-01-08"]);
    assert_days("0 0 * * SAT-SUN", &["2024-01-06", "2024-01-07", "2024-01-13"]);
    assert_days("0 0 31 * *", &["2024-01-31", "2024-03-31"]);
    assert_days("0 0 L * *", &["2024-01-31", "2024-02-29"]);
    assert_days("0 0 6W * *", &["2024-01-05", "2024-02-06"]);
    assert_days("0 0 * * FRI#2", &["2024-01-12", "2024-02-09"]);
    assert_days("0 0 * * 5L", &["2024-01-26", "2024-02-23"]);
    assert_days("0 0 5/15 * *", &["2024-01-05", "2024-01-20", "2024-02-05"]);
    assert_days("0 0 29 FEB *", &["2024-02-29", "2028-02-29"]);
    assert_days("@monthly", &["2024-01-01", "2024-02-01"]);
    assert_days("@YEARLY", &["2024-01-01", "2025-01-01"]);
}

#[test]
fn days_can_count_back_from_the_end_of_the_month() {
    assert_days("0 0 L-2 * *", &["2024-01-29", "2024-02-27", "2024-03-29", "2024-04-28"]);
    assert_days("0 0 l-0 FEB ?", &["2024-02-29", "2025-02-28"]);
    assert_days("0 0 15,L-1,L * *", &["2024-01-15", "2024-01-30", "2024-01-31", "2024-02-15"]);
    assert_days("0 0 L-30 * *", &["2024-01-01", "2024-03-01", "2024-05-01"]);
    assert_days("0 0 L-28 2 *", &["2024-02-01", "2028-02-01"]);
    assert_days("0 0 L-2 * +FRI", &["2024-03-29", "2024-06-28"]);

    let period = schedule("30 9 L-2 * *", BERLIN).period_at(at("2025-03-28T12:00:00Z")).unwrap();
    assert_eq!(period.start_text(), "2025-02-26T09:30:00+01:00");
    assert_eq!(period.end_text(), "2025-03-29T09:30:00+01:00");
}

#[test]
fn durations_count_from_1970_on_the_clock_of_the_zone() {
    let noon = "2024-06-01T12:04:00Z";
    assert_starts("10m", "UTC", noon, &["01 12:10+00:00", "01 12:20+00:00"]);
    for text in ["1h30m", "1h 30m", "90min", "5400s", "PT90M"] {
        assert_starts(text, "UTC", noon, &["01 13:30+00:00", "01 15:00+00:00"]);
    }
    assert_starts("1h", "Asia/Kolkata", noon, &["01 18:00+05:30"]);
    assert_starts("24h", BERLIN, noon, &["02 00:00+02:00"]);
    assert_days("1w", &["2024-01-04", "2024-01-11"]);
}

#[test]
fn periods_are_counted_from_the_first_time_to_just_before_the_second() {
    let hourly = schedule("@hourly", "UTC");
    let (one, four) = (at("2024-06-01T01:00:00Z"), at("2024-06-01T04:00:00Z"));

    assert_eq!(hourly.periods_between(one, four), 3);
    assert_eq!(hourly.periods_between(one + MICROSECOND, four), 2);
    assert_eq!(hourly.periods_between(one, four + MICROSECOND), 4);
    assert_eq!(hourly.periods_between(one, one), 0);
    assert_eq!(hourly.periods_between(four, one), 0);
    assert_eq!(schedule("1s", "UTC").periods_between(UNIX_EPOCH, four), Schedule::MAX_COUNT);

    let (autumn, next_day) = (at("2024-10-27T00:00:00+02:00"), at("2024-10-28T00:00:00+01:00"));
    assert_eq!(schedule("@hourly", BERLIN).periods_between(autumn, next_day), 25);
}

#[test]
fn absurd_times_are_errors() {
    let (early, late) = (at("1969-12-31T23:59:59Z"), at("4000-01-01T00:00:00Z"));
    for text in ["0 0 29 2 *", "3660d"] {
        let schedule = schedule(text, NEW_YORK);
        for time in [early, late] {
            assert_eq!(schedule.period_at(time).unwrap_err().kind(), ErrorKind::InvalidOptions);
        }
        assert!(schedule.period_at(UNIX_EPOCH).is_ok());
        assert!(schedule.period_at(late - Duration::from_secs(1)).is_ok());
        assert_eq!(schedule.periods_between(late, at("9999-01-01T00:00:00Z")), 0);
    }
}

#[test]
fn bad_expressions_are_refused_with_the_reason() {
    for (text, reason) in [
        ("", "neither a cron expression nor a duration"),
        ("nightly", "neither a cron expression nor a duration"),
        ("10", "neither a cron expression nor a duration"),
        ("1M", "neither a cron expression nor a duration"),
        ("30 1 * *", "it has 4 fields"),
        ("0 30 1 * * *", "it has 6 fields"),
        ("60 1 * * *", "its minute cannot be \"60\""),
        ("*/0 1 * * *", "its minute cannot be"),
        ("0 24-2 * * *", "its hour cannot be \"24-2\""),
        ("0 22-2/0 * * *", "its hour cannot be"),
        ("0 0 28-0 * *", "its day of the month cannot be"),
        ("0 22-2 * * 7-0", "its day of the week cannot be"),
        ("H H * * *", "its minute cannot be"),
        ("cron(0 25 * * ? *)", "its hour cannot be"),
        ("0 0 0 * *", "its day of the month cannot be"),
        ("0 0 1 MÄR *", "its month cannot be"),
        ("0 0 * * 8", "its day of the week cannot be"),
        ("0 0 30 2 *", "never fires"),
        ("0 0 L-29 2 *", "never fires"),
        ("0 0 L-31 * *", "its day of the month cannot be"),
        ("0 0 L-2 13 *", "its month cannot be"),
        ("@reboot", "is an event"),
        ("@every 10M", "not a known schedule name"),
        ("CRON_TZ=Atlantis 0 0 * * *", "not a known time zone"),
        ("01:30:00", "time of day"),
        ("1month", "no fixed length"),
        ("0s", "whole seconds"),
        ("-5m", "whole seconds"),
        ("1500ms", "whole seconds"),
        ("3661d", "whole seconds"),
    ] {
        let error = Schedule::parse(text, None).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.message().contains(reason), "{error}");
        assert!(error.hint().is_some(), "{error}");
    }
}

#[test]
fn schedule_without_a_zone_gives_each_firing_its_own_period_in_any_zone() {
    let even = [
        ["1s", "7s", "90s", "10m", "45m", "1h", "@hourly"].as_slice(),
        &["* * * * *", "*/10 0-23 ? * *", "7,22,37,52 * * * *", "30 * * * *"],
    ];
    for text in even.concat() {
        let without_zone = Schedule::parse(text, None).unwrap();
        assert_eq!(without_zone.timezone(), "UTC");

        for zone in ["Asia/Kathmandu", "Asia/Kolkata", BERLIN] {
            for period in periods(&schedule(text, zone), at("2024-05-31T23:00:00Z")).take(50) {
                let begun = without_zone.periods_between(period.start(), period.end());
                assert_eq!(begun, 1, "{text} in {zone}");
            }
        }
    }
}

#[test]
fn any_other_schedule_needs_a_zone() {
    let uneven = [
        ["61m", "2h", "1d", "@daily"].as_slice(),
        &["*/7 * * * *", "0,10 * * * *", "0,15,30 * * * *", "30 1 * * *", "*/5 9-23 * * *"],
        &["0 */2 * * *", "*/5 * * * MON-FRI", "* * 1 * *", "* * * FEB *"],
    ];
    for text in uneven.concat() {
        let error = Schedule::parse(text, None).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.hint().unwrap().contains("the time zone of the scheduler"), "{error:?}");
    }
}

/// Returns the expressions suggested by the error hint for `text`.
fn suggestions(text: &str) -> Vec<String> {
    let error = Schedule::parse(text, Some("UTC")).unwrap_err();
    let advice = error.hint().unwrap().split("write '").skip(1);
    advice.map(|rest| rest.split('\'').next().unwrap().to_owned()).collect()
}

#[test]
fn six_fields_in_parentheses_need_a_sign_of_their_order() {
    let refusal = Schedule::parse("cron(0 0 20 * * *)", Some("UTC")).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::InvalidOptions);
}

#[test]
fn spelling_with_one_meaning_is_translated() {
    for (text, expected) in [
        // Ranges that wrap
        ("0 22-2 * * *", "0 22-23,0-2 * * *"),
        ("50-10 12,23-0 28-3 11-2 *", "50-59,0-10 12,23,0 28-31,1-3 11-12,1-2 *"),
        ("0 0 * nov-feb FRI-MON", "0 0 * NOV-DEC,JAN-FEB FRI-SAT,SUN-MON"),
        ("0 0 1-7 * +6-0", "0 0 1-7 * +6,0"),
        ("0 0 * * 7-2", "0 0 * * 0-2"),
        // These are the values of croniter and node-cron.
        ("50-10/7 23-3/2 28-5/3 11-4/3 *", "50,57,4 23,1,3 28,31,3 11,2 *"),
        ("0 0 * * 5-2/2", "0 0 * * 5,0,2"),
        // Names
        ("0 0 * January,Sept Monday-Thurs", "0 0 * Jan,Sep Mon-Thu"),
        ("@every_minute", "* * * * *"),
        ("@quarterly", "0 0 1 1,4,7,10 *"),
        // Spring and Quartz
        ("30 0 4 * * MON-FRI", "0 4 * * MON-FRI"),
        ("0 0 9 ? * 0", "0 9 * * 0"),
        ("0 0 22-2 * * ?", "0 22-23,0-2 * * *"),
        ("0/30 * * * * ?", "30s"),
        ("0 15 10 ? * FRI#3", "15 10 * * FRI#3"),
        ("0 15 10 L * ? *", "15 10 L * *"),
        ("0 15 10 L-2 * ?", "15 10 L-2 * *"),
        ("0 15 10 LW * ?", "15 10 LW * *"),
        ("0 15 10 * * * *", "15 10 * * *"),
        // AWS
        ("0 12 * * ? *", "0 12 * * *"),
        ("cron(0 12 * * ? *)", "0 12 * * *"),
        ("cron(0/15 8-17 ? * 1,7 *)", "0/15 8-17 * * SUN,SAT"),
        ("cron(0 18 ? * 6L *)", "0 18 * * FRIL"),
        ("cron(0 18 ? * 6-2 *)", "0 18 * * FRI-SAT,SUN-MON"),
        ("cron(0 18 ? * 2-6/2 *)", "0 18 * * MON-FRI/2"),
        ("rate(5 minutes)", "5m"),
        ("rate(1 day)", "1d"),
        // robfig/cron
        ("@every 1h30m", "1h30m"),
        ("TZ=UTC 30 4 * * *", "30 4 * * *"),
        // systemd
        ("daily", "@daily"),
        ("OnCalendar=weekly", "0 0 * * MON"),
        ("OnCalendar=03:00", "00 03 * * *"),
        ("*-*-* 03:00:00", "00 03 * * *"),
        ("Mon..Fri 22:30", "30 22 * * Mon-Fri"),
        ("Saturday", "0 0 * * Sat"),
        ("Mon *-*-1..7 03:00", "00 03 1-7 * +Mon"),
        ("*-01,07-01 6:00", "00 6 01 01,07 *"),
        ("*:0/15", "0/15 * * * *"),
    ] {
        let translated = schedule(text, "UTC");
        assert_eq!(translated.to_string(), expected, "{text}");
        assert_eq!(Schedule::from_record(expected).unwrap(), translated);
    }
    assert_days("0 0 * * FRIL", &["2024-01-26", "2024-02-23"]);
    assert_days("0 0 * * FRI-MON", &["2024-01-01", "2024-01-05", "2024-01-06", "2024-01-07"]);
}

#[test]
fn valid_expression_is_stored_as_written() {
    for text in ["0 0 * * fri-sun", "0 0 * * 5-SUN", "05 0 ? jan +MON", "@midnight", "90 min"] {
        assert_eq!(schedule(text, "UTC").to_string(), text);
    }
}

#[test]
fn zone_in_the_schedule_counts_and_must_agree_with_the_option() {
    for text in
        ["CRON_TZ=Europe/Berlin 00 03 * * *", "*-*-* 03:00:00 europe/berlin", "03:00 Europe/Berlin"]
    {
        for option in [None, Some(BERLIN)] {
            assert_eq!(Schedule::parse(text, option).unwrap(), schedule("00 03 * * *", BERLIN));
        }
        let error = Schedule::parse(text, Some(NEW_YORK)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.message().contains(BERLIN) && error.message().contains(NEW_YORK), "{error}");
    }
}

#[test]
fn interval_of_another_scheduler_ignores_clock_changes() {
    for text in ["@every 2h", "rate(2 hours)"] {
        for zone in [None, Some(BERLIN)] {
            assert_eq!(Schedule::parse(text, zone).unwrap(), schedule("2h", "UTC"));
        }
        assert!(Schedule::parse(text, Some("Atlantis")).is_err());
    }
}

#[test]
fn spelling_with_several_meanings_gets_the_one_to_write() {
    for (text, expected) in [
        // The sixth field may be the second or the year.
        ("0 0 1 * * *", "0 1 * * *"),
        ("30 0 4 * * *", "0 4 * * *"),
        ("0 */5 * * * *", "*/5 * * * *"),
        ("0 30 09 * * 1-5", "30 09 * * 1-5"),
        ("*/10 * * * * *", "10s"),
        ("* * * * * *", "1s"),
        ("TZ=UTC 0 30 4 * * *", "30 4 * * *"),
        // Day 1 may be Sunday or Monday.
        ("0 15 10 ? * 2-6 *", "15 10 * * MON-FRI"),
        ("0 15 10 ? * 6#3 *", "15 10 * * FRI#3"),
        ("0 18 ? * 6L *", "0 18 * * FRIL"),
        ("weekly", "0 0 * * MON"),
        // This may be a time of day or a duration.
        ("01:30:00", "30 01 * * *"),
    ] {
        assert_eq!(suggestions(text), [expected], "{text}");
    }

    // Spring and Quartz both accept this, but number the days differently.
    assert_eq!(suggestions("0 0 9 ? * 2"), ["0 9 * * 2", "0 9 * * MON"]);
}

#[test]
fn expression_without_a_certain_translation_gets_none() {
    for text in [
        "0 0 9 1-7 * MON",
        "0 0 9 * * */2",
        "0 0 9 ? * L",
        "0 0 9 1,L * ?",
        "0 0 9 ? * 0 *",
        "0 0 9 * * ? 2030",
        "cron(0 9 * * ? 2030)",
        "*/7 * * * * *",
        "*/0 * * * * *",
        "*/10 * 9 * * *",
        "0,30 * * * * *",
        "58 * * * * *",
        "0 3 * * * ./job",
        "@every 500ms",
        "rate(1 month)",
        "CRON_TZ=Atlantis 0 3 * * *",
        "cron(0 9 * * *)",
        "2030-01-01 03:00",
        "*-02~03 03:00",
        "*-*-* 03:00 Berlin",
        "*-*-* 03:00 && job",
    ] {
        assert_eq!(suggestions(text), [""; 0], "{text}");
    }
}

#[test]
fn only_zones_on_which_hosts_agree_are_accepted() {
    for zone in ["", "Berlin", "CEST", "+02:00", "localtime", "Etc/Unknown", "/etc/localtime"] {
        let error = Schedule::parse("@daily", Some(zone)).unwrap_err();
        assert_eq!(error.message(), format!("{zone:?} is not a known time zone"));
    }
}

#[test]
fn fixed_offset_is_refused_with_the_nearest_names() {
    for (offset, names) in [
        ("+02:00", &[BERLIN, "Europe/Athens", "Etc/GMT-2"][..]),
        ("+02:00:00", &[BERLIN, "Etc/GMT-2"]),
        ("UTC-5", &[NEW_YORK, "Etc/GMT+5"]),
        ("gmt+0530", &["Asia/Kolkata"]),
        ("+5:45", &["Asia/Kathmandu"]),
        ("+09:05", &["Asia/Tokyo"]),
        ("+00:00", &["UTC"]),
    ] {
        let error = Schedule::parse("@daily", Some(offset)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(names.iter().all(|name| error.hint().unwrap().contains(name)), "{error:?}");
    }
}

#[test]
fn spelling_does_not_make_another_schedule() {
    let nightly = schedule(" 30\t1  * * *\n", "europe/berlin");
    assert_eq!(nightly.to_string(), "30 1 * * * (Europe/Berlin)");
    assert_eq!(nightly, schedule("30 1 * * *", BERLIN));
    assert_ne!(nightly, schedule("30 1 * * *", NEW_YORK));

    assert_eq!(Schedule::parse("5m", None).unwrap(), schedule("5m", "utc"));
    assert_eq!(schedule("10m", "UTC").to_string(), "10m");
}
