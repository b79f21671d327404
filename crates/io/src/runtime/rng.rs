//! The library's only source of random numbers from the operating system.

use proto::types::rng::Randomness;

/// Randomness from the operating system.
///
/// Every number is requested from the system rather than from an in-process generator. Forking the
/// process or cloning a virtual machine would copy a generator's state, and both copies would then
/// produce the same ids and nonces (hazard H22).
#[derive(Debug)]
pub(crate) struct SystemRandomness;

impl Randomness for SystemRandomness {
    #[allow(clippy::disallowed_methods, reason = "only this file may")]
    fn bits(&self) -> u128 {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect(
            "the operating system provided no random bytes, so no safe nonce can be generated",
        );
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
