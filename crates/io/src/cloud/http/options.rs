//! Applies `object_store`'s client options, such as `connect_timeout`, to our HTTP clients.
//!
//! `object_store` only applies them to clients that it creates itself, which we can't use because
//! they follow redirects. The proxy and root certificate options are handled in `clients.rs`.

use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use hyper_util::client::legacy::connect::dns::GaiResolver;
use object_store::client::ClientConfigKey as Key;
use object_store::{ClientOptions, Result};
use proto::types::rng::Randomness;
use reqwest::ClientBuilder;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tower_service::Service;

use crate::cloud::settings::means_on;
use crate::config::duration;
use crate::runtime::rng::SystemRandomness;
use crate::secrets::builder_errors::InvalidOption;

const USER_AGENT: &str = concat!("leaselock/", env!("CARGO_PKG_VERSION"));

/// The default connect timeout, which matches boto3's. It's long because connecting over a slow
/// link takes several round trips, and each unresponsive DNS server adds five seconds.
pub(in crate::cloud) const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns our default HTTP client options, which the user's settings may override.
///
/// There's no request timeout, because the transport sets one per request, based on the TTL and the
/// store's latency. `object_store`'s fixed 30 seconds would cut off requests that are allowed to
/// take longer.
pub(in crate::cloud) fn client_options() -> ClientOptions {
    ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT)
}

/// Applies `options` to `builder`.
///
/// # Errors
/// Fails if an option's value can't be parsed.
pub(super) fn apply(mut builder: ClientBuilder, options: &ClientOptions) -> Result<ClientBuilder> {
    if let Some(time) = duration(options, Key::Timeout)? {
        builder = builder.timeout(time);
    }
    if let Some(time) = duration(options, Key::ConnectTimeout)? {
        builder = builder.connect_timeout(time);
    }
    if let Some(time) = duration(options, Key::ReadTimeout)? {
        builder = builder.read_timeout(time);
    }

    if let Some(time) = duration(options, Key::PoolIdleTimeout)? {
        builder = builder.pool_idle_timeout(time);
    }
    if let Some(count) = integer(options, Key::PoolMaxIdlePerHost)? {
        builder = builder.pool_max_idle_per_host(count);
    }
    if is_on(options, Key::RandomizeAddresses)? {
        builder = builder.dns_resolver(RandomOrder);
    }

    if is_on(options, Key::Http1Only)? {
        builder = builder.http1_only();
    }
    if is_on(options, Key::Http2Only)? {
        builder = builder.http2_prior_knowledge();
    }
    if let Some(time) = duration(options, Key::Http2KeepAliveTimeout)? {
        builder = builder.http2_keep_alive_timeout(time);
    }
    let frame_size = integer::<u32>(options, Key::Http2MaxFrameSize)?;
    builder = builder
        .http2_keep_alive_interval(duration(options, Key::Http2KeepAliveInterval)?)
        .http2_keep_alive_while_idle(is_on(options, Key::Http2KeepAliveWhileIdle)?)
        .http2_max_frame_size(frame_size);

    // Any crate in the application can enable compression, which would hide an object's length.
    builder = builder.no_gzip().no_brotli().no_zstd().no_deflate();

    let user_agent = options.get_config_value(&Key::UserAgent);
    Ok(builder
        .user_agent(user_agent.as_deref().unwrap_or(USER_AGENT))
        .https_only(!is_on(options, Key::AllowHttp)?)
        .danger_accept_invalid_certs(is_on(options, Key::AllowInvalidCertificates)?))
}

/// Whether a boolean option is enabled.
///
/// # Errors
/// Fails if the value isn't a recognised boolean.
pub(super) fn is_on(options: &ClientOptions, key: Key) -> Result<bool> {
    let parse_switch = |text: &str| {
        let means_off = ["0", "false", "off", "no", "n"].contains(&&*text.to_ascii_lowercase());
        if means_off { Some(false) } else { means_on(text).then_some(true) }
    };
    Ok(parse(options, key, "use true or false", parse_switch)?.unwrap_or(false))
}

fn duration(options: &ClientOptions, key: Key) -> Result<Option<Duration>> {
    let hint = "use a duration such as 30s, 10m or PT10M, and not the ambiguous unit M";
    parse(options, key, hint, |text| duration::parse(text).ok())
}

fn integer<T: FromStr>(options: &ClientOptions, key: Key) -> Result<Option<T>> {
    parse(options, key, "use a whole number", |text| text.parse().ok())
}

/// Parses an option's value, or returns `None` if it isn't set.
fn parse<T>(
    options: &ClientOptions,
    key: Key,
    hint: &'static str,
    parse_text: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>> {
    let Some(text) = options.get_config_value(&key) else { return Ok(None) };
    match parse_text(&text) {
        Some(value) => Ok(Some(value)),
        None => Err(InvalidOption { key, hint }.into()),
    }
}

/// A DNS resolver that shuffles a host's addresses, to spread connections across them. The system
/// resolver sorts them, which would send every connection to the same server.
struct RandomOrder;

impl Resolve for RandomOrder {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            // Unlike tokio's lookup, this one is cancelled if it's dropped while queued for a
            // thread. Otherwise a renewal could wait behind abandoned lookups (hazard H79).
            let lookup = GaiResolver::new().call(name.as_str().parse()?);
            let mut addresses: Vec<SocketAddr> = lookup.await?.collect();
            addresses.sort_by_cached_key(|_| SystemRandomness.bits());
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_that_does_not_fit_its_option_is_refused() {
        for (key, valid) in [
            (Key::Timeout, "5 s"),
            (Key::ConnectTimeout, "1m 30s"),
            (Key::ReadTimeout, "90 seconds"),
            (Key::PoolIdleTimeout, "PT1H"),
            (Key::PoolMaxIdlePerHost, "0"),
            (Key::RandomizeAddresses, "Off"),
            (Key::Http1Only, "no"),
            (Key::Http2Only, "YES"),
            (Key::Http2KeepAliveInterval, "10s"),
            (Key::Http2KeepAliveTimeout, "10s"),
            (Key::Http2KeepAliveWhileIdle, "1"),
            (Key::Http2MaxFrameSize, "16384"),
            (Key::AllowHttp, "true"),
            (Key::AllowInvalidCertificates, "false"),
        ] {
            let with =
                |value| apply(ClientBuilder::new(), &ClientOptions::new().with_config(key, value));

            assert!(with(valid).is_ok(), "{key:?}");
            assert!(with("10M").is_err(), "{key:?}");
            assert!(with("maybe").unwrap_err().to_string().contains(key.as_ref()), "{key:?}");
        }
    }
}
