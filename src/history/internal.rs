//! Distinguishes the library's internal records from the user's records.

use crate::each::Part;
use crate::once::JOBS_FOLDER;
use crate::output;

/// Returns whether `name` is one of this library's internal records, which lists shown to people
/// should omit.
///
/// A name is internal if:
/// - its last part is `=batch`, the record of a [batch](crate::each);
/// - its last part is `=output`, the [stored output](crate::output) of a job; or
/// - it's in the folder `=jobs/`, which contains the markers of scheduled jobs.
///
/// [Escaped](crate::escape) text never has any of these forms.
///
/// ```
/// assert!(leaselock::is_internal_name("etl/nightly/=output"));
/// assert!(!leaselock::is_internal_name("etl/nightly"));
/// ```
#[doc(hidden)]
pub fn is_internal_name(name: &str) -> bool {
    let is_of_batch = matches!(Part::of(name), Some((_, Part::Batch)));
    // Match at any depth, because a store nested inside this one has its own jobs folder.
    let is_marker = name.split_inclusive('/').any(|part| part == JOBS_FOLDER);
    is_of_batch || is_marker || name.ends_with(output::SUFFIX)
}
