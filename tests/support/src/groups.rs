//! Lists for the tests of `each` in groups.

use sha2::{Digest, Sha256};

/// A sorted list whose items all fall into the first of 256 groups, so that a short one fills a group.
pub fn items_of_one_group(count: usize) -> Vec<String> {
    let names = (0..).map(|number| format!("f{number:07}"));
    names.filter(|name| Sha256::digest(name)[0] == 0).take(count).collect()
}
