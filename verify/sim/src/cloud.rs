//! Models how the real clouds date their responses.
//!
//! The sources are in `tests/support/src/bucket/cloud.rs`.

use std::time::Duration;

use rand::rngs::SmallRng;

use crate::rng::Draw;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Azure,
    Google,
}

impl Cloud {
    pub(crate) fn has_digest_etags(self) -> bool {
        self == Self::S3
    }

    pub(crate) fn own_endpoint(self) -> &'static str {
        match self {
            Self::S3 => "https://s3.amazonaws.com",
            Self::Azure => "https://account.blob.core.windows.net",
            Self::Google => "https://storage.googleapis.com",
        }
    }

    /// Returns how far a response's date lags the clock that timestamps objects.
    pub(crate) fn date_lag(self, is_success: bool, rng: &mut SmallRng) -> Duration {
        match self {
            Self::S3 if !is_success => SECOND + rng.up_to(SECOND),
            Self::Azure => rng.up_to(SECOND),
            Self::S3 | Self::Google => Duration::ZERO,
        }
    }
}
