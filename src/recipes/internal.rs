//! Tells the records that the recipes keep for themselves from those of the user.

use leaselock::once::JOBS_FOLDER;

use crate::recipes::each::Part;
use crate::recipes::output;

/// Whether `name` is a record that a tool of this library keeps for itself, so that a list for people
/// should leave it out.
///
/// Its last part is then `=batch` for a [batch](crate::each), or is `=output`
/// for [kept output](crate::output). Or it is the marker of a scheduled job, in the folder
/// [`=jobs/`](JOBS_FOLDER). No [escaped](crate::escape) text looks like that.
///
/// ```
/// assert!(leaselock::is_internal_name("etl/nightly/=output"));
/// assert!(!leaselock::is_internal_name("etl/nightly"));
/// ```
#[doc(hidden)]
pub fn is_internal_name(name: &str) -> bool {
    let is_of_batch = matches!(Part::of(name), Some((_, Part::Batch)));
    // A store that lies inside this one has such a folder too.
    let is_marker = name.split_inclusive('/').any(|part| part == JOBS_FOLDER);
    is_of_batch || is_marker || name.ends_with(output::SUFFIX)
}
