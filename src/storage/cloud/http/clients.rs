//! Creates a store's underlying HTTP clients, configured with its proxy and root certificates.
//!
//! We don't use `object_store`'s client, for two reasons:
//!
//! - It follows redirects, so it would forward a session token, or the secret in a login request's
//!   body, to whichever host a response names.
//! - It takes its proxy and root certificates from the process's environment, but a store may have
//!   its own [variables](Variables).

use std::sync::Arc;

use http::Uri;
use object_store::ClientOptions;
use object_store::client::{ClientConfigKey, HttpClient};
use proto::types::error::Result;
use reqwest::{Certificate, ClientBuilder, NoProxy, Proxy, redirect};

use crate::runtime::variables::Variables;
use crate::storage::cloud::http::certificates::{self, ROOTS_ARE_FILES, RootFiles, SystemRoots};
use crate::storage::cloud::http::late_connections::LateConnections;
use crate::storage::cloud::http::options::{self, InvalidOption, is_on};
use crate::storage::cloud::http::proxy::{self, ProxyVariable};
use crate::storage::config::options::OpenOptions;

/// The error message for when an HTTPS client can't be created for lack of root certificates.
pub(in crate::storage::cloud) const NO_ROOTS: &str =
    "this host has no root certificates, which HTTPS needs";

#[derive(Clone, Debug, Default)]
pub(in crate::storage::cloud) struct HttpClients {
    variables: Variables,
    /// The caller's root certificates, which are trusted in addition to the system's.
    own_roots: Arc<[Certificate]>,
    /// `None` for credential service clients, whose requests already wait long enough for a
    /// connection.
    late_connections: Option<LateConnections>,
}

/// How a client has to reach its server.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage::cloud) struct Route {
    /// Determines which environment variable the proxy is read from.
    pub(in crate::storage::cloud) is_https: bool,
    /// Whether requests must bypass all proxies, including one set in the options.
    pub(in crate::storage::cloud) is_direct: bool,
    pub(in crate::storage::cloud) roots: SystemRoots,
}

impl HttpClients {
    /// # Errors
    /// Fails if the caller's root certificates are invalid.
    pub(in crate::storage::cloud) fn new(options: &OpenOptions) -> Result<Self> {
        let own_roots = certificates::parse(&options.root_certificates)?.into();
        Ok(Self { variables: options.variables.clone(), own_roots, late_connections: None })
    }

    pub(super) fn with_late_connections(self, late_connections: LateConnections) -> Self {
        Self { late_connections: Some(late_connections), ..self }
    }

    pub(in crate::storage::cloud) fn variables(&self) -> &Variables {
        &self.variables
    }

    /// Creates a client with an empty connection pool.
    ///
    /// # Errors
    /// Fails if the options are invalid, or if the route needs root certificates and there are
    /// none.
    pub(in crate::storage::cloud) fn make(
        &self,
        options: &ClientOptions,
        route: Route,
    ) -> object_store::Result<HttpClient> {
        // rustls needs a process-wide crypto provider. Installing fails if the application has
        // already chosen one, in which case we keep that one.
        #[cfg(feature = "ring")]
        #[allow(
            deprecated,
            reason = "it lacks post-quantum algorithms, but the program has chosen it"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();

        let builder = ClientBuilder::new().redirect(redirect::Policy::none());
        let builder = options::apply(builder, options)?;
        let builder = self.with_proxy(builder, options, route)?;
        let mut builder = self.with_roots(builder, options, route.roots)?;
        if let Some(late_connections) = &self.late_connections {
            builder = builder.connector_layer(late_connections.clone());
        }
        Ok(HttpClient::new(builder.build().map_err(client_error)?))
    }

    /// Returns the proxy that a client with these `options` uses for `uri`, or `None` if it
    /// connects directly.
    ///
    /// # Errors
    /// Fails if an environment variable specifies a proxy that we can't use. The caller must not
    /// send the request in that case, because the client would connect directly.
    pub(in crate::storage::cloud) fn proxy_for(
        &self,
        options: &ClientOptions,
        uri: &Uri,
    ) -> Result<Option<String>> {
        match options.get_config_value(&ClientConfigKey::ProxyUrl) {
            Some(address) => Ok(Some(address)),
            None => proxy::proxy_for(&self.variables, uri),
        }
    }

    fn with_proxy(
        &self,
        builder: ClientBuilder,
        options: &ClientOptions,
        route: Route,
    ) -> object_store::Result<ClientBuilder> {
        // This only disables the proxy from the process's environment. We can still add one below.
        let builder = builder.no_proxy();
        if route.is_direct {
            return Ok(builder);
        }

        let option = |key| options.get_config_value(&key);
        let (address, excludes) = if let Some(address) = option(ClientConfigKey::ProxyUrl) {
            (address, option(ClientConfigKey::ProxyExcludes).unwrap_or_default())
        } else if let Some(variable) = ProxyVariable::for_scheme(&self.variables, route.is_https)
            && let Some(address) = variable.address
        {
            (address, variable.excluded_hosts.to_owned())
        } else {
            return Ok(builder);
        };
        // Discard the parser's error, which could quote the password.
        let invalid = InvalidOption { key: ClientConfigKey::ProxyUrl, hint: proxy::HINT };
        let proxy = Proxy::all(address).map_err(|_| invalid)?;
        Ok(builder.proxy(proxy.no_proxy(NoProxy::from_string(&excludes))))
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
