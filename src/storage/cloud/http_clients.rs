//! Makes the plain HTTP clients of one store, with its proxy and its root certificates.
//!
//! We do not leave that to `object_store`, whose client follows redirects. It would take a session
//! token, or the secret in the body of a login, to whichever host an answer names. That client also
//! finds its proxy and its roots by the variables of the process, whereas a store may have
//! [variables](Variables) of its own.

use std::sync::Arc;

use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use object_store::ClientOptions;
use object_store::client::{ClientConfigKey, HttpClient};
use proto::types::error::Result;
use reqwest::{Certificate, ClientBuilder, NoProxy, Proxy, redirect};

use crate::runtime::variables::Variables;
use crate::storage::cloud::certificates::{self, ROOTS_ARE_FILES, RootFiles, SystemRoots};
use crate::storage::cloud::http_options::{self, is_on};
use crate::storage::options::OpenOptions;

/// Why no client can be made for HTTPS.
pub(super) const NO_ROOTS: &str = "this host has no root certificates, which HTTPS needs";

#[derive(Clone, Debug, Default)]
pub(super) struct HttpClients {
    variables: Variables,
    /// The caller's, which are trusted beside the system's.
    own_roots: Arc<[Certificate]>,
}

/// What the requests of a client need.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    /// Decides which of the variables names the proxy.
    pub(super) is_https: bool,
    /// Whether they must avoid every proxy, also one in the options.
    pub(super) is_direct: bool,
    pub(super) roots: SystemRoots,
}

impl HttpClients {
    /// # Errors
    /// The caller's root certificates are invalid.
    pub(super) fn new(options: &OpenOptions) -> Result<Self> {
        let own_roots = certificates::parse(&options.root_certificates)?.into();
        Ok(Self { variables: options.variables.clone(), own_roots })
    }

    pub(super) fn variables(&self) -> &Variables {
        &self.variables
    }

    /// Makes a client, which has no connections yet.
    ///
    /// # Errors
    /// The options are invalid, or the route needs root certificates and there are none.
    pub(super) fn make(
        &self,
        options: &ClientOptions,
        route: Route,
    ) -> object_store::Result<HttpClient> {
        // rustls needs a provider of cryptography for the process. This fails if the program has
        // chosen one already, which then stays.
        #[cfg(feature = "ring")]
        #[allow(
            deprecated,
            reason = "it lacks post-quantum algorithms, but the program has chosen it"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();

        let builder = ClientBuilder::new().redirect(redirect::Policy::none());
        let builder = http_options::apply(builder, options)?;
        let builder = self.with_proxy(builder, options, route)?;
        let builder = self.with_roots(builder, options, route.roots)?;
        Ok(HttpClient::new(builder.build().map_err(client_error)?))
    }

    /// The host and port of the proxy that the variables choose for `uri`. `None` means a direct
    /// connection: no such variable is set, or `NO_PROXY` lists the host.
    pub(super) fn proxy_for(&self, uri: &Uri) -> Option<String> {
        let proxy = self.proxy(uri.scheme_str() == Some("https"))?;
        let matcher = Matcher::builder().all(proxy).no(self.proxy_excludes()).build_lossy();
        matcher.intercept(uri)?.uri().authority().map(ToString::to_string)
    }

    fn with_proxy(
        &self,
        builder: ClientBuilder,
        options: &ClientOptions,
        route: Route,
    ) -> object_store::Result<ClientBuilder> {
        // This only turns off the proxy in the variables of the process.
        let builder = builder.no_proxy();
        if route.is_direct {
            return Ok(builder);
        }

        let option = |key| options.get_config_value(&key);
        let (address, excludes) = if let Some(address) = option(ClientConfigKey::ProxyUrl) {
            (address, option(ClientConfigKey::ProxyExcludes).unwrap_or_default())
        } else if let Some(address) = self.proxy(route.is_https) {
            (address, self.proxy_excludes().to_owned())
        } else {
            return Ok(builder);
        };
        let proxy = Proxy::all(address).map_err(client_error)?;
        Ok(builder.proxy(proxy.no_proxy(NoProxy::from_string(&excludes))))
    }

    /// The proxy in the variables, by the rules that the client has for those of the process.
    fn proxy(&self, is_https: bool) -> Option<String> {
        // In a CGI program, whoever sends the header `Proxy` sets HTTP_PROXY.
        if self.variables.exact("REQUEST_METHOD").is_some() {
            return None;
        }
        let for_scheme = if is_https { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let candidates = [for_scheme, "ALL_PROXY"].map(|name| self.in_either_case(name));
        let proxy = candidates.into_iter().flatten().find(|address| is_proxy_address(address))?;
        Some(if proxy.contains("://") { proxy.to_owned() } else { format!("http://{proxy}") })
    }

    fn proxy_excludes(&self) -> &str {
        self.in_either_case("NO_PROXY").unwrap_or_default()
    }

    fn in_either_case(&self, name: &str) -> Option<&str> {
        self.variables.exact(name).or_else(|| self.variables.exact(&name.to_ascii_lowercase()))
    }

    fn with_roots(
        &self,
        builder: ClientBuilder,
        options: &ClientOptions,
        wanted: SystemRoots,
    ) -> object_store::Result<ClientBuilder> {
        let mut roots = Vec::new();
        if let Some(text) = options.get_config_value(&ClientConfigKey::ProxyCaCertificate) {
            roots.push(Certificate::from_pem(text.as_bytes()).map_err(client_error)?);
        }
        if wanted == SystemRoots::None || is_on(options, ClientConfigKey::AllowInvalidCertificates)?
        {
            return Ok(builder.tls_certs_only(roots));
        }

        roots.extend_from_slice(&self.own_roots);
        if is_on(options, ClientConfigKey::NoSystemCertificates)? {
            return Ok(builder.tls_certs_only(roots));
        }
        if !ROOTS_ARE_FILES {
            return Ok(builder.tls_certs_merge(roots));
        }

        roots.extend(RootFiles::read(&self.variables, wanted));
        if roots.is_empty() {
            return Err(object_store::Error::Generic { store: "TLS", source: NO_ROOTS.into() });
        }
        Ok(builder.tls_certs_only(roots))
    }
}

fn client_error(error: reqwest::Error) -> object_store::Error {
    object_store::Error::Generic { store: "HTTP client", source: error.into() }
}

/// The client ignores a variable with any other value.
fn is_proxy_address(text: &str) -> bool {
    let matcher = Matcher::builder().all(text).build_lossy();
    matcher.intercept(&Uri::from_static("http://example.invalid/")).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_choose_the_proxy_by_scheme_and_host() {
        let proxy = |uri, variables: &[(&str, &str)]| {
            let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
            let clients = HttpClients { variables: Variables::new(variables), ..<_>::default() };
            clients.proxy_for(&Uri::from_static(uri)).unwrap_or_default()
        };
        let both = [("https_proxy", "user:secret@secure:1"), ("ALL_PROXY", "http://any:2")];
        assert_eq!(proxy("https://store", &both), "secure:1");
        assert_eq!(proxy("http://store", &both), "any:2");
        assert_eq!(proxy("http://store", &[("HTTP_PROXY", "ftp://a"), both[1]]), "any:2");
        assert_eq!(proxy("http://store", &[("HTTP_PROXY", ""), both[0]]), "");
        assert_eq!(proxy("http://a.store", &[("no_proxy", "store"), both[1]]), "");
        assert_eq!(proxy("http://store", &[("REQUEST_METHOD", "GET"), both[1]]), "");
    }
}
