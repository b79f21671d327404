//! Tells the records that the recipes keep for themselves from those of the user.

use leaselock::once::JOB_MARKER;

use crate::recipes::each::Part;
use crate::recipes::output;

/// Whether `name` is a record that a tool of this library keeps for itself, so that a list for people
/// should leave it out.
///
/// Its last part is then `=batch` or begins with `=group-` for a [batch](crate::each), or is `=output`
/// for [kept output](crate::output), or the [marker](JOB_MARKER) of a scheduled job. No [escaped](crate::escape) text looks like that.
///
/// ```
/// assert!(leaselock::is_internal_name("etl/nightly/=output"));
/// assert!(!leaselock::is_internal_name("etl/nightly"));
/// ```
pub fn is_internal_name(name: &str) -> bool {
    let is_of_batch = matches!(Part::of(name), Some((_, Part::Batch | Part::Group)));
    let is_marker = name.rsplit_once('/').is_some_and(|(_, last)| last == JOB_MARKER);
    is_of_batch || is_marker || name.ends_with(output::SUFFIX)
}
