//! Readings of clocks as plain values. Only [`crate::runtime::clock`] reads clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A reading of *B*, a monotonic clock that also counts while the machine is suspended (`CLOCK_BOOTTIME` on
/// Linux). Each machine has its own origin, so readings of two machines cannot be compared.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct BootTime(Duration);

impl BootTime {
    /// The reading at `since_origin` after the clock's origin.
    pub const fn new(since_origin: Duration) -> Self {
        Self(since_origin)
    }

    /// The time since the clock's origin.
    pub const fn since_origin(self) -> Duration {
        self.0
    }

    /// This reading, later by `by`. Saturates.
    #[must_use]
    pub const fn plus(self, by: Duration) -> Self {
        Self(self.0.saturating_add(by))
    }

    /// The time from `earlier` to this reading. Zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A reading of *W*, a wall clock, in microseconds since 1970-01-01T00:00:00Z. Its text is RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WallTime(i64);

impl WallTime {
    /// The reading `micros` microseconds after the Unix epoch.
    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    /// Microseconds since the Unix epoch. Negative before it.
    pub const fn micros(self) -> i64 {
        self.0
    }

    /// This reading, later by `by`. Saturates.
    #[must_use]
    pub fn plus(self, by: Duration) -> Self {
        Self(self.0.saturating_add(micros(by)))
    }

    /// This reading, earlier by `by`. Saturates.
    #[must_use]
    pub fn minus(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(micros(by)))
    }

    /// The time from `earlier` to this reading. Zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// The years 0 to 9999, which RFC 3339 can express. Other times are clamped, or a wrong clock would damage records.
const YEARS: (i64, i64) = (-62_167_219_200_000_000, 253_402_300_799_999_999);

impl Serialize for WallTime {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let time = DateTime::from_timestamp_micros(self.0.clamp(YEARS.0, YEARS.1));
        to.serialize_str(&time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Micros, true))
    }
}

impl<'de> Deserialize<'de> for WallTime {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let time = DateTime::parse_from_rfc3339(&String::deserialize(from)?);
        Ok(Self(time.map_err(de::Error::custom)?.timestamp_micros().clamp(YEARS.0, YEARS.1)))
    }
}

impl From<SystemTime> for WallTime {
    fn from(time: SystemTime) -> Self {
        match time.duration_since(UNIX_EPOCH) {
            Ok(after) => Self(micros(after)),
            Err(before) => Self(micros(before.duration()).saturating_neg()),
        }
    }
}

impl From<WallTime> for SystemTime {
    fn from(wall: WallTime) -> Self {
        let distance = Duration::from_micros(wall.0.unsigned_abs());
        let shifted = if wall.0 >= 0 {
            UNIX_EPOCH.checked_add(distance)
        } else {
            UNIX_EPOCH.checked_sub(distance)
        };
        shifted.unwrap_or(UNIX_EPOCH)
    }
}

/// Readings of both clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClockReading {
    /// The monotonic clock.
    pub boot: BootTime,
    /// The wall clock.
    pub wall: WallTime,
}

impl ClockReading {
    /// The time from `earlier` to this moment, by the clock that moved further.
    ///
    /// The wall clock detects that a machine was frozen together with its monotonic clock (hazard H7). The
    /// monotonic clock detects that the wall clock was set back (hazard H8).
    pub fn since(self, earlier: Self) -> Duration {
        self.boot.since(earlier.boot).max(self.wall.since(earlier.wall))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(boot: u64, wall: i64) -> ClockReading {
        ClockReading {
            boot: BootTime::new(Duration::from_secs(boot)),
            wall: WallTime::from_micros(wall * 1_000_000),
        }
    }

    #[test]
    fn elapsed_is_the_larger_of_both_clocks() {
        assert_eq!(moment(15, 105).since(moment(10, 100)), Duration::from_secs(5));
        assert_eq!(moment(11, 160).since(moment(10, 100)), Duration::from_secs(60));
        assert_eq!(moment(20, 40).since(moment(10, 100)), Duration::from_secs(10));
    }

    #[test]
    fn wall_time_survives_a_round_trip_through_system_time() {
        for micros in [0, 1, -1, 1_795_227_959_644_000, -62_000_000_000] {
            let wall = WallTime::from_micros(micros);
            assert_eq!(WallTime::from(SystemTime::from(wall)), wall);
        }
    }

    #[test]
    fn arithmetic_saturates_instead_of_wrapping() {
        assert_eq!(WallTime::from_micros(5).since(WallTime::from_micros(9)), Duration::ZERO);
        assert_eq!(WallTime::from_micros(i64::MAX).plus(Duration::MAX).micros(), i64::MAX);
        assert_eq!(BootTime::default().since(BootTime::new(Duration::MAX)), Duration::ZERO);
    }
}
