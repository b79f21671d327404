//! A relay of TCP connections that can forget them, like a NAT or a balancer. It can also end TLS.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// A relay on a free loopback port. It ends with the runtime that started it.
#[derive(Clone, Debug)]
pub struct Relay {
    /// The address on which it listens.
    pub address: SocketAddr,
    forgotten: watch::Sender<()>,
    tls: Arc<Mutex<Option<Arc<rustls::ServerConfig>>>>,
}

impl Relay {
    /// Starts a relay in front of `upstream`.
    pub async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("has an address");
        let relay = Self { address, forgotten: watch::Sender::new(()), tls: Arc::default() };
        let this = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let tls = this.tls.lock().expect("is not poisoned").clone().map(TlsAcceptor::from);
                let forgotten = this.forgotten.subscribe();
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => forward(tls.accept(client).await?, upstream, forgotten).await,
                        None => forward(client, upstream, forgotten).await,
                    }
                });
            }
        });
        relay
    }

    /// Stops forwarding on all current connections, and leaves them open. Returns their number.
    pub fn forget(&self) -> usize {
        let connections = self.forgotten.receiver_count();
        self.forgotten.send_replace(());
        connections
    }

    /// New connections speak TLS, with the certificate and the key in these PEM files.
    pub fn present(&self, certificate: &Path, key: &Path) {
        crate::test_store::install_crypto_provider();
        let chain = vec![CertificateDer::from_pem_file(certificate).expect("is a certificate")];
        let key = PrivateKeyDer::from_pem_file(key).expect("is a key");
        let tls = crate::test_store::tls_server().with_single_cert(chain, key);
        *self.tls.lock().expect("is not poisoned") = Some(Arc::new(tls.expect("they match")));
    }
}

async fn forward(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    upstream: SocketAddr,
    mut forgotten: watch::Receiver<()>,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(upstream).await?;
    tokio::select! {
        biased;
        _ = forgotten.changed() => drop(forgotten),
        copied = copy_bidirectional(&mut client, &mut server) => return copied.map(drop),
    }
    tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
}
