//! Parses the durations that users write in options, variables and configuration files.

use std::time::Duration;

use jiff::fmt::temporal::SpanParser;
use jiff::{Span, SpanRelativeTo};

/// Parses a duration with units, such as `30s` or `1h30m`, or in ISO 8601 form, such as `PT10M`.
///
/// A day is 24 hours, a month 30.44 days and a year 365.25 days.
///
/// # Errors
/// The error says what to write instead, and leaves it to the caller to name the setting. The unit
/// `M` is refused, because it means minutes to some programs and months to others.
pub fn parse(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if let Ok(span) = SpanParser::new().parse_span(text) {
        return from_iso(span);
    }

    // jiff's own format with units would refuse `1.5d` and `1y`.
    let has_capital_m = text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M");
    let error = match humantime::parse_duration(text) {
        Ok(duration) if !has_capital_m => return Ok(duration),
        Ok(_) => None,
        Err(error) => Some(error),
    };

    let lower = text.to_ascii_lowercase();
    let is_valid_in_lower_case = humantime::parse_duration(&lower).is_ok();
    Err(if is_valid_in_lower_case && has_capital_m {
        let months = text.replace('M', "months").to_ascii_lowercase();
        format!("the unit M is ambiguous: write {lower} for minutes, or {months} for months")
    } else if is_valid_in_lower_case {
        format!("units are in lower case: write {lower}")
    } else if error == Some(humantime::DurationError::NumberOverflow) {
        "it is too large or too precise: try a smaller number or another unit".to_owned()
    } else {
        "expected a duration with a unit, such as 30s, 5m, 1h30m or PT10M".to_owned()
    })
}

fn from_iso(span: Span) -> Result<Duration, String> {
    // `P10M` is ten months, but is more often `PT10M` without its `T`.
    let Ok(duration) = span.to_duration(SpanRelativeTo::days_are_24_hours()) else {
        return Err("ISO 8601 months and years have no fixed length: write days, as in P30D, or \
                    put T before minutes, as in PT10M"
            .to_owned());
    };
    duration.try_into().map_err(|_| "a duration cannot be negative".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn units_and_iso_8601_are_read() {
        for (text, millis) in [
            ("0", 0),
            (" 1h 30m\r\n", 5_400_000),
            ("1.5d", DAY * 3 / 2),
            ("1month", DAY * 3044 / 100),
            ("1y", DAY * 36525 / 100),
            ("PT0S", 0),
            ("PT10M", 600_000),
            (" pt10m\n", 600_000),
            ("PT0.5S", 500),
            ("PT1,5H", 5_400_000),
            ("P1D", DAY),
            ("P1W", 7 * DAY),
            ("P1DT12H", DAY * 3 / 2),
            ("P0Y0M1DT0H0M0S", DAY),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_malformed_durations_are_refused() {
        let ambiguous = ["10M", "10 M", "0.125M", "1h 30M", "10M30s", "1y 1M", "P1M", "P1Y", "30"];
        let malformed = ["", "P", "PT", "-5m", "-PT5M", "PT-5M", "01:30:00", "forever", "30S"];
        for text in ambiguous.into_iter().chain(malformed) {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn error_for_a_capital_offers_what_to_write() {
        for (text, offers) in [
            ("10M", &["10m", "10months"][..]),
            ("1H30M", &["1h30m", "1h30months"]),
            ("2D", &["2d"]),
        ] {
            let error = parse(text).unwrap_err();
            for offer in offers {
                assert!(error.split(' ').any(|word| word == *offer), "{error}");
                assert!(parse(offer).is_ok(), "{offer}");
            }
        }
    }
}
