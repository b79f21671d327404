//! A TCP relay that can silently forget its connections, like a NAT or a load balancer. It can also
//! terminate TLS and simulate a slow link.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// A relay listening on a free loopback port. It stops with the runtime that started it.
#[derive(Clone, Debug)]
pub struct Relay {
    /// The address that the relay listens on.
    pub address: SocketAddr,
    forgotten: watch::Sender<()>,
    tls: Arc<Mutex<Option<Arc<rustls::ServerConfig>>>>,
    link: Arc<Mutex<Link>>,
}

#[derive(Debug, Default)]
struct Link {
    handshake_delay: Duration,
    time_per_byte: Duration,
    traffic: usize,
}

impl Relay {
    /// Starts a relay in front of `upstream`.
    pub async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("has an address");
        let relay = Self {
            address,
            forgotten: watch::Sender::new(()),
            tls: Arc::default(),
            link: Arc::default(),
        };
        let this = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let tls = this.tls.lock().expect("is not poisoned").clone().map(TlsAcceptor::from);
                let forgotten = this.forgotten.subscribe();
                let this = this.clone();
                tokio::spawn(async move {
                    let Some(tls) = tls else {
                        return this.forward(client, upstream, forgotten).await;
                    };
                    let delay = this.link().handshake_delay;
                    pause(delay).await;
                    this.forward(tls.accept(client).await?, upstream, forgotten).await
                });
            }
        });
        relay
    }

    /// Stops forwarding on all current connections, but leaves them open. Returns how many there
    /// were.
    pub fn forget(&self) -> usize {
        let connections = self.forgotten.receiver_count();
        self.forgotten.send_replace(());
        connections
    }

    /// Makes new connections use TLS, with the certificate and key from these PEM files.
    pub fn present(&self, certificate: &Path, key: &Path) {
        crate::test_store::install_crypto_provider();
        let chain = vec![CertificateDer::from_pem_file(certificate).expect("is a certificate")];
        let key = PrivateKeyDer::from_pem_file(key).expect("is a key");
        let tls = crate::test_store::tls_server().with_single_cert(chain, key);
        *self.tls.lock().expect("is not poisoned") = Some(Arc::new(tls.expect("they match")));
    }

    /// Adds `delay` to every later TLS handshake.
    pub fn delay_handshakes(&self, delay: Duration) {
        self.link().handshake_delay = delay;
    }

    /// Limits the bandwidth of each connection, separately in each direction.
    pub fn limit_rate(&self, bytes_per_second: u32) {
        self.link().time_per_byte = Duration::from_secs(1) / bytes_per_second;
    }

    /// Returns the total bytes forwarded, in both directions.
    pub fn traffic(&self) -> usize {
        self.link().traffic
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().expect("is not poisoned")
    }

    async fn forward(
        &self,
        client: impl AsyncRead + AsyncWrite,
        upstream: SocketAddr,
        mut forgotten: watch::Receiver<()>,
    ) -> std::io::Result<()> {
        let (mut from_client, mut to_client) = tokio::io::split(client);
        let (mut from_server, mut to_server) = TcpStream::connect(upstream).await?.into_split();
        let requests = self.copy(&mut from_client, &mut to_server);
        let responses = self.copy(&mut from_server, &mut to_client);
        tokio::select! {
            biased;
            _ = forgotten.changed() => drop(forgotten),
            copied = futures::future::try_join(requests, responses) => return copied.map(drop),
        }
        tokio::io::copy(&mut from_client, &mut tokio::io::sink()).await.map(drop)
    }

    async fn copy(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> std::io::Result<()> {
        let mut buffer = vec![0; 16 << 10];
        loop {
            let length = from.read(&mut buffer).await?;
            if length == 0 {
                return to.shutdown().await;
            }
            let time = self.link().time_per_byte * length as u32;
            pause(time).await;
            self.link().traffic += length;
            to.write_all(&buffer[..length]).await?;
            to.flush().await?;
        }
    }
}

async fn pause(time: Duration) {
    if !time.is_zero() {
        SystemClock.sleep_until(SystemClock.now().boot.plus(time)).await;
    }
}
