//! Selects a request's proxy from `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.
//!
//! The HTTP client silently ignores a proxy address that it can't parse, and connects directly. On
//! a corporate network, that failure would look like an outage, so we reject such an address with
//! an error. An unusable `ALL_PROXY` only causes a warning.

use std::sync::atomic::{AtomicBool, Ordering};

use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use proto::types::error::{Error, ErrorKind, Result};
use url::Url;

use crate::runtime::log_queue::log_later;
use crate::runtime::variables::Variables;

pub(super) const HINT: &str = "write it as http://USER:PASSWORD@HOST:PORT, and percent-encode special \
     characters in the username and password, such as %5C for a backslash; SOCKS is not supported; \
     list hosts that need no proxy in NO_PROXY";

/// Ensures that we warn only once, since the variables are checked on every request.
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// The environment variable that sets the proxy for one URL scheme.
pub(super) struct ProxyVariable<'a> {
    name: &'static str,
    /// The proxy's URL, or `None` if the variable's value is unusable.
    pub(super) address: Option<String>,
    /// The value of `NO_PROXY`.
    pub(super) excluded_hosts: &'a str,
}

impl<'a> ProxyVariable<'a> {
    pub(super) fn for_scheme(variables: &'a Variables, is_https: bool) -> Option<Self> {
        // In a CGI program, any client can set `HTTP_PROXY` by sending a `Proxy` header.
        if variables.exact("REQUEST_METHOD").is_some() {
            return None;
        }
        let names = if is_https {
            ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]
        } else {
            ["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]
        };
        let (name, value) =
            names.into_iter().find_map(|name| Some((name, variables.get(name)?)))?;
        // Fall back to the lowercase variable. boto3 prefers that one, so it works on hosts where
        // only the lowercase variable is usable.
        let in_lower_case = variables.get(&name.to_ascii_lowercase());
        let address = usable_address(value).or_else(|| usable_address(in_lower_case?));
        let excluded_hosts = variables.get("NO_PROXY").or(variables.get("no_proxy"));
        Some(Self { name, address, excluded_hosts: excluded_hosts.unwrap_or_default() })
    }

    fn applies_to(&self, uri: &Uri) -> bool {
        // boto3 accepts HOST:PORT entries in `NO_PROXY`, but the HTTP client doesn't. If the proxy
        // is unusable, the client connects directly anyway, which is what such an entry asks for.
        let server = uri.authority().map(|server| server.as_str());
        let is_listed = self.excluded_hosts.split(',').any(|entry| Some(entry.trim()) == server);
        if is_listed && self.address.is_none() {
            return false;
        }
        // We only want to know whether the host is excluded, so any valid proxy URL will do.
        let matcher = Matcher::builder().all("http://proxy.invalid").no(self.excluded_hosts);
        matcher.build_lossy().intercept(uri).is_some()
    }
}

/// Returns the host and port of the proxy that `variables` select for `uri`, or `None` for a direct
/// connection.
///
/// # Errors
/// Fails if the proxy is unusable. The error omits the variable's value, which may contain a
/// password.
pub(super) fn proxy_for(variables: &Variables, uri: &Uri) -> Result<Option<String>> {
    let variable = ProxyVariable::for_scheme(variables, uri.scheme_str() == Some("https"));
    let Some(ProxyVariable { name, address, .. }) = variable.filter(|it| it.applies_to(uri)) else {
        return Ok(None);
    };
    if let Some(address) = address {
        return Ok(server_of(&address));
    }

    let message =
        format!("the environment variable {name} is not a proxy URL that leaselock can use");
    // Only warn about `ALL_PROXY`. boto3 doesn't read it, and so works on hosts where it's set to a
    // SOCKS proxy.
    if !name.eq_ignore_ascii_case("ALL_PROXY") {
        return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(HINT));
    }
    if !HAS_WARNED.swap(true, Ordering::Relaxed) {
        log_later!(WARN, target: "leaselock::proxy", "{message}, and is ignored");
    }
    Ok(None)
}

/// Converts a proxy variable's `value` to a URL. Returns `None` if the HTTP client would ignore it
/// or misread it.
fn usable_address(value: &str) -> Option<String> {
    let address = if value.contains("://") { value.to_owned() } else { format!("http://{value}") };
    let url = Url::parse(&address).ok()?;
    // A `/`, `?` or `#` in the password ends the authority early, so the username would be parsed
    // as the proxy's host.
    let has_split_password = url[url::Position::BeforePath..].contains('@');
    let is_http = matches!(url.scheme(), "http" | "https");
    if is_http && !has_split_password && server_of(&address).is_some() {
        Some(address)
    } else {
        None
    }
}

/// Returns the host and port of `address`, without the username and password.
fn server_of(address: &str) -> Option<String> {
    let uri: Uri = address.parse().ok()?;
    uri.authority()?.as_str().rsplit('@').next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(uri: &'static str, variables: &[(&str, &str)]) -> Result<String> {
        let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
        proxy_for(&Variables::new(variables), &Uri::from_static(uri)).map(Option::unwrap_or_default)
    }

    #[test]
    fn variables_choose_the_proxy_by_scheme_and_host() {
        let secure = ("https_proxy", "CORP%5Cana:secret@secure:1");
        let any = ("ALL_PROXY", "http://any:2");
        let socks = ("HTTP_PROXY", "socks5://socks:3");
        for (uri, variables, expected) in [
            ("https://store", [secure, any], "secure:1"),
            ("https://store", [secure, socks], "secure:1"),
            ("http://store", [secure, any], "any:2"),
            ("http://store", [secure, ("HTTP_PROXY", " ")], ""),
            ("http://store", [secure, ("all_proxy", "socks5://socks:3")], ""),
            ("http://a.store", [("no_proxy", "store"), any], ""),
            ("http://a.store", [("NO_PROXY", "store"), socks], ""),
            ("http://127.0.0.1:9", [("NO_PROXY", "*"), socks], ""),
            ("http://store:9", [("NO_PROXY", "a, store:9"), socks], ""),
            ("http://store", [("REQUEST_METHOD", "GET"), any], ""),
        ] {
            assert_eq!(proxy(uri, &variables).unwrap(), expected, "{uri} with {variables:?}");
        }
    }

    /// Unix only, because variable names are case-insensitive on Windows.
    #[cfg(unix)]
    #[test]
    fn name_in_lower_case_stands_in_for_an_empty_or_unusable_one() {
        for (uri, name) in [("https://store", "https_proxy"), ("http://store", "http_proxy")] {
            for value in ["", "socks5://socks:3"] {
                let chosen = proxy(uri, &[(name, "lower:4"), (&name.to_uppercase(), value)]);
                assert_eq!(chosen.unwrap(), "lower:4", "{name} beside {value:?}");
            }

            let error = proxy(uri, &[(name, "socks5://socks:3")]).expect_err("is unusable too");
            assert!(error.to_string().contains(name), "{error}");
        }
    }

    #[test]
    fn unusable_proxy_is_refused_without_its_value() {
        for value in [
            "http://ana:HUSH^@proxy:3128",
            r"http://CORP\ana:HUSH@proxy:3128",
            "http://ana:1/HUSH@proxy:3128",
            "ana:#HUSH@proxy:3128",
            "http://proxy:HUSH",
            "socks5://HUSH:1080",
            "ftp://HUSH",
        ] {
            let variables = [("HTTPS_PROXY", value), ("ALL_PROXY", "http://any:2")];
            let text = format!("{:?}", proxy("https://store", &variables).expect_err(value));
            assert!(text.contains("HTTPS_PROXY") && !text.contains("HUSH"), "{text}");
        }
    }
}
