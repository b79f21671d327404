//! Prints a schedule's periods, for example to check how it handles a daylight saving time change.
//!
//! ```sh
//! cargo run --example periods -- '30 2 * * *' Europe/Berlin 2026-03-28T00:00:00Z 2026-03-31T00:00:00Z
//! ```

use std::error::Error;
use std::time::SystemTime;

use chrono::DateTime;
use leaselock::schedule::Schedule;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [expression, zone, from, to] = match arguments.as_slice() {
        [] => ["30 2 * * *", "Europe/Berlin", "2026-03-28T00:00:00Z", "2026-03-31T00:00:00Z"],
        [expression, zone, from, to] => [expression, zone, from, to].map(String::as_str),
        _ => return Err("usage: periods EXPRESSION ZONE FROM TO".into()),
    };
    let schedule = Schedule::parse(expression, Some(zone))?;
    let mut time = SystemTime::from(DateTime::parse_from_rfc3339(from)?);
    let end = SystemTime::from(DateTime::parse_from_rfc3339(to)?);

    while time < end {
        let period = schedule.period_at(time)?;
        println!("{} to {}", period.start_text(), period.end_text());
        time = period.end();
    }
    Ok(())
}
