//! Timestamps as plain values. This crate never reads a clock.
//!
//! Monotonic and wall-clock timestamps have separate types, so they can't be mixed up. The protocol
//! specification calls the two clocks *B* and *W*.
//!
//! All arithmetic saturates. A timestamp may come from a record written by a host with a wildly
//! wrong clock, and callers use `Duration::MAX` to mean "forever". Neither may cause a panic.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A timestamp from a monotonic clock that keeps running while the host is suspended
/// (`CLOCK_BOOTTIME` on Linux).
///
/// Each host has its own origin, so timestamps from different hosts can't be compared.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct BootTime(Duration);

impl BootTime {
    /// Creates a timestamp from the time elapsed since the clock's origin.
    pub const fn new(since_origin: Duration) -> Self {
        Self(since_origin)
    }

    /// Returns the time elapsed since the clock's origin.
    pub const fn since_origin(self) -> Duration {
        self.0
    }

    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub const fn plus(self, by: Duration) -> Self {
        Self(self.0.saturating_add(by))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A wall-clock timestamp, in microseconds since 1970-01-01T00:00:00Z. Serialised as RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WallTime(i64);

impl WallTime {
    /// Creates a timestamp from microseconds since the Unix epoch.
    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the Unix epoch, which are negative for earlier times.
    pub const fn micros(self) -> i64 {
        self.0
    }

    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub fn plus(self, by: Duration) -> Self {
        Self(self.0.saturating_add(micros(by)))
    }

    /// Subtracts a duration, saturating on overflow.
    #[must_use]
    pub fn minus(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(micros(by)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Self) -> Duration {
        let difference = self.micros().saturating_sub(earlier.micros());
        Duration::from_micros(u64::try_from(difference).unwrap_or(0))
    }

    /// Clamps the timestamp to the four-digit years that RFC 3339 can express.
    fn clamp_to_rfc3339(self) -> Self {
        self.clamp(START_OF_YEAR_0, END_OF_YEAR_9999)
    }
}

/// Converts a duration to whole microseconds, saturating on overflow.
pub fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

const START_OF_YEAR_0: WallTime = WallTime(-62_167_219_200_000_000);
const END_OF_YEAR_9999: WallTime = WallTime(253_402_300_799_999_999);

impl Serialize for WallTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Without clamping, a host with a wildly wrong clock would write an unparseable time. That
        // would corrupt the record, and its lock would count as held.
        let micros = self.clamp_to_rfc3339().micros();
        let time = DateTime::from_timestamp_micros(micros).unwrap_or_default();
        serializer.serialize_str(&time.to_rfc3339_opts(SecondsFormat::Micros, true))
    }
}

impl<'de> Deserialize<'de> for WallTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let time = DateTime::parse_from_rfc3339(&text).map_err(de::Error::custom)?;

        // A UTC offset can push a valid string out of range, as in `9999-12-31T23:59:59-23:59`.
        // Clamp here too, so that the value doesn't change when the record is written back.
        Ok(Self(time.timestamp_micros()).clamp_to_rfc3339())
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
        let distance = Duration::from_micros(wall.micros().unsigned_abs());
        let shifted = if wall.micros() >= 0 {
            UNIX_EPOCH.checked_add(distance)
        } else {
            UNIX_EPOCH.checked_sub(distance)
        };
        // The range of `SystemTime` depends on the platform.
        shifted.unwrap_or(UNIX_EPOCH)
    }
}

/// Readings of the monotonic and wall clocks, taken at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClockReading {
    /// The monotonic clock.
    pub boot: BootTime,
    /// The wall clock.
    pub wall: WallTime,
}

impl ClockReading {
    /// Returns the time elapsed since `earlier`, according to whichever clock advanced more.
    ///
    /// Either clock can underestimate, which would let a holder trust its lease for too long: the
    /// monotonic clock may stop while a virtual machine is frozen, and the wall clock may be set
    /// back. An overestimate is safe, since it only ends a lease early.
    pub fn since(self, earlier: Self) -> Duration {
        self.boot.since(earlier.boot).max(self.wall.since(earlier.wall))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks(boot: u64, wall: i64) -> ClockReading {
        ClockReading {
            boot: BootTime::new(Duration::from_secs(boot)),
            wall: WallTime::from_micros(wall * 1_000_000),
        }
    }

    #[test]
    fn elapsed_is_the_larger_of_both_clocks() {
        assert_eq!(clocks(15, 105).since(clocks(10, 100)), Duration::from_secs(5));
        assert_eq!(clocks(11, 160).since(clocks(10, 100)), Duration::from_secs(60));
        assert_eq!(clocks(20, 40).since(clocks(10, 100)), Duration::from_secs(10));
    }

    #[test]
    fn wall_time_survives_a_round_trip_through_system_time() {
        for micros in [0, 1, -1, 1_795_227_959_644_000, -62_000_000_000] {
            let wall = WallTime::from_micros(micros);
            assert_eq!(WallTime::from(SystemTime::from(wall)), wall);
        }
    }

    #[test]
    fn times_of_very_wrong_clocks_can_be_read() {
        let written = |micros| serde_json::json!(WallTime::from_micros(micros));

        assert_eq!(written(253_402_300_800_000_000), "9999-12-31T23:59:59.999999Z");
        assert_eq!(written(i64::MAX), "9999-12-31T23:59:59.999999Z");
        assert_eq!(written(-62_167_219_200_000_001), "0000-01-01T00:00:00.000000Z");
        assert_eq!(written(i64::MIN), "0000-01-01T00:00:00.000000Z");
    }

    #[test]
    fn offset_cannot_take_a_time_beyond_the_year_9999() {
        let read: WallTime = serde_json::from_str(r#""9999-12-31T23:59:59-23:59""#).unwrap();

        assert_eq!(read, END_OF_YEAR_9999);
    }

    #[test]
    fn arithmetic_saturates_instead_of_wrapping() {
        assert_eq!(WallTime::from_micros(5).since(WallTime::from_micros(9)), Duration::ZERO);
        assert_eq!(WallTime::from_micros(i64::MAX).plus(Duration::MAX).micros(), i64::MAX);
        assert_eq!(BootTime::default().since(BootTime::new(Duration::MAX)), Duration::ZERO);
    }
}
