//! Tells the records that the recipes keep for themselves from those of the user.

use crate::recipes::each::Part;

/// Whether `name` is a record that a tool of this library keeps for itself, so that a list for people
/// should leave it out.
///
/// Its last part is then `=batch` or begins with `=group-` for a [batch](crate::each), or is `=output`
/// for [kept output](crate::output), or `=job`. No [escaped](crate::escape) text looks like that.
///
/// ```
/// assert!(leaselock::is_internal_name("etl/nightly/=output"));
/// assert!(!leaselock::is_internal_name("etl/nightly"));
/// ```
pub fn is_internal_name(name: &str) -> bool {
    let is_of_batch = matches!(Part::of(name), Some((_, Part::Batch | Part::Group)));
    is_of_batch || name.ends_with("/=output") || name.ends_with("/=job")
}
