//! The usage of locks, from the options.

use std::time::Duration;

use crate::args::{CostArgs, TTL};
use crate::exit::{self, Failure};

/// The month of price lists: 365 days / 12.
pub(crate) const HOURS_PER_MONTH: f64 = 730.0;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The tolerance for a rounded number of cycles.
const ROUNDING: f64 = 0.001;

#[derive(Clone, Debug)]
pub(crate) struct Usage {
    pub(crate) ttl: Duration,
    pub(crate) locks: u64,
    pub(crate) hold: Duration,
    /// Acquisitions of each lock.
    pub(crate) cycles_per_day: f64,
    /// The average number of waiters in a cycle.
    pub(crate) waiters: f64,
    /// The wait of each of them.
    pub(crate) wait: Duration,
    /// One session holds all locks.
    pub(crate) session: bool,
    /// The process that acquires a lock has just released it.
    pub(crate) warm: bool,
}

impl Usage {
    pub(crate) fn new(args: &CostArgs) -> Result<Self, Failure> {
        let ttl = args.ttl;
        if !TTL.contains(&ttl) {
            let bound = if ttl < *TTL.start() { "at least 1s" } else { "at most 24h" };
            return Err(refused(format!("--ttl {} must be {bound}", shown(ttl))));
        }
        let hold = args.hold.unwrap_or_default();
        let cycles_per_day = match args.cycles_per_day {
            Some(cycles) => cycles,
            None if hold.is_zero() => {
                return Err(refused("--hold 0s needs --cycles-per-day"));
            }
            None => DAY.div_duration_f64(hold),
        };
        let held_per_day = hold.as_secs_f64() * cycles_per_day;
        if held_per_day > DAY.as_secs_f64() * (1.0 + ROUNDING) {
            return Err(refused(format!(
                "--hold {} does not fit into a day {} times",
                shown(hold),
                decimal(cycles_per_day)
            )));
        }
        Ok(Self {
            ttl,
            locks: args.locks,
            hold,
            cycles_per_day,
            waiters: args.waiters.unwrap_or_default(),
            wait: args.wait.unwrap_or_default(),
            session: args.session,
            warm: args.warm,
        })
    }

    /// Acquisitions of all locks.
    pub(crate) fn cycles_per_month(&self) -> f64 {
        self.locks as f64 * self.cycles_per_day * HOURS_PER_MONTH / 24.0
    }

    /// The calculation of the number of cycles.
    pub(crate) fn explain(&self) -> String {
        format!(
            "Cycles a month: {} × {} a day × {HOURS_PER_MONTH} h / 24 h = {}",
            self.locks(),
            decimal(self.cycles_per_day),
            decimal(self.cycles_per_month()),
        )
    }

    fn locks(&self) -> String {
        match self.locks {
            1 => "1 lock".to_owned(),
            many => format!("{many} locks"),
        }
    }

    pub(crate) fn describe(&self) -> String {
        let locks = self.locks();
        let each = if self.locks == 1 { "" } else { "each " };
        let often = match decimal(self.cycles_per_day).as_str() {
            "1" => "once".to_owned(),
            times => format!("{times} times"),
        };
        let mut text = format!(
            "{locks}, {each}held for {}, {often} a day, at a TTL of {}",
            shown(self.hold),
            shown(self.ttl),
        );
        if self.session {
            text.push_str(", under one session");
        }
        if self.warm {
            text.push_str(", acquired again by the same process");
        }
        if self.waiters > 0.0 {
            let waiters = decimal(self.waiters);
            text.push_str(&format!("; {waiters} waiting {} each time", shown(self.wait)));
        }
        text
    }
}

fn refused(message: impl Into<String>) -> Failure {
    Failure::new(exit::USAGE, message)
}

/// `30s`, `1h`.
pub(crate) fn shown(time: Duration) -> String {
    crate::display::exact_duration(time)
}

/// At most four decimals.
pub(crate) fn decimal(number: f64) -> String {
    let text = format!("{number:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
