//! A web proxy that records each request's URL and responds with 403, without forwarding anything.
//!
//! It also terminates TLS for `https://` requests. A test can therefore see which object a client
//! requests from Amazon or Azure, without any packet leaving the host.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::{Arc, Mutex};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

type Urls = Arc<Mutex<Vec<String>>>;

/// The proxy, listening on a free loopback port. It stops with the runtime that started it.
#[derive(Debug)]
pub struct RecordingProxy {
    address: SocketAddr,
    urls: Urls,
}

impl RecordingProxy {
    /// Starts the proxy.
    ///
    /// # Panics
    /// Panics if no port is free, or if `openssl` can't create a certificate.
    pub async fn start() -> Self {
        let tls = acceptor();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("has an address");
        let urls = Urls::default();

        let noted = Arc::clone(&urls);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, tls.clone(), Arc::clone(&noted)));
            }
        });
        Self { address, urls }
    }

    /// Returns the store options that route all of a store's requests through this proxy.
    pub fn options(&self) -> [(&'static str, String); 3] {
        [
            ("proxy_url", format!("http://{}", self.address)),
            ("allow_invalid_certificates", "true".to_owned()),
            ("allow_http", "true".to_owned()),
        ]
    }

    /// Returns the URLs requested since the last call, exactly as they were sent.
    pub fn take_urls(&self) -> Vec<String> {
        std::mem::take(&mut *self.urls.lock().expect("is not poisoned"))
    }
}

async fn serve(mut client: TcpStream, tls: TlsAcceptor, urls: Urls) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (method, target) = request_line(&mut client).await?;
    if method != "CONNECT" {
        // A plain HTTP request to a proxy has the full URL as its target.
        return refuse(client, target, &urls).await;
    }

    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    let mut client = tls.accept(client).await?;
    let (_, path) = request_line(&mut client).await?;
    let host = target.trim_end_matches(":443");
    refuse(client, format!("https://{host}{path}"), &urls).await
}

/// Reads a request head, and returns the method and target.
async fn request_line(client: &mut (impl AsyncRead + Unpin)) -> io::Result<(String, String)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    let mut words = head.split(' ').map(str::to_owned);
    Ok((words.next().unwrap_or_default(), words.next().unwrap_or_default()))
}

async fn refuse(mut client: impl AsyncWrite + Unpin, url: String, urls: &Urls) -> io::Result<()> {
    urls.lock().expect("is not poisoned").push(url);
    let response = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    client.write_all(response).await?;
    client.shutdown().await
}

/// Returns a TLS acceptor with a new self-signed certificate.
fn acceptor() -> TlsAcceptor {
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy \
                     -keyout key.pem -out certificate.pem";
    let folder = tempfile::tempdir().expect("a temporary directory");
    let made = Command::new("openssl").args(arguments.split(' ')).current_dir(&folder).output();
    assert!(made.expect("openssl is installed").status.success());

    crate::test_store::install_crypto_provider();
    let file = |name| folder.path().join(name);
    let certificate = CertificateDer::from_pem_file(file("certificate.pem")).expect("is one");
    let key = PrivateKeyDer::from_pem_file(file("key.pem")).expect("is a key");
    let config = crate::test_store::tls_server();
    let config = config.with_single_cert(vec![certificate], key).expect("they match");
    TlsAcceptor::from(Arc::new(config))
}
