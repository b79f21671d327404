//! The only place that asks the system for random numbers.

use proto::types::rng::Randomness;

/// The operating system's randomness.
///
/// We ask the system for every number. The state of a generator in our own memory would be copied
/// by a fork, or by the cloning of a virtual machine, and both copies would then draw the same ids
/// and nonces (hazard H22).
#[derive(Debug)]
pub(crate) struct SystemRandomness;

impl Randomness for SystemRandomness {
    #[allow(clippy::disallowed_methods, reason = "only this file may")]
    fn bits(&self) -> u128 {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)
            .expect("the operating system has no randomness: no nonce can be made safely");
        u128::from_ne_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_randomness_does_not_repeat() {
        assert_ne!(SystemRandomness.bits(), SystemRandomness.bits());
    }
}
