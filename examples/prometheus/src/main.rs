//! Exports the library's metrics to Prometheus.
//!
//! The example installs an exporter as a service would, uses a lock, and breaks its lease. It then
//! scrapes its own endpoint and prints the metrics.
//!
//! Run with `cargo run -p leaselock-prometheus-example -- [ADDRESS]`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use leaselock::Break;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address: SocketAddr = match std::env::args().nth(1) {
        Some(address) => address.parse()?,
        // Let the OS pick a free port.
        None => TcpListener::bind("127.0.0.1:0")?.local_addr()?,
    };
    // Set histogram buckets. Without them the exporter emits summaries, whose quantiles can't be
    // aggregated across processes.
    let seconds = [0.01, 0.1, 1.0, 5.0, 30.0, 60.0, 300.0, 900.0, 3600.0];
    PrometheusBuilder::new()
        .with_http_listener(address)
        .set_buckets_for_metric(Matcher::Prefix("leaselock_".to_owned()), &seconds)?
        .install()?;

    let directory = tempfile::tempdir()?;
    let store = leaselock::open(format!("file://{}", directory.path().display())).await?;
    let lock = store.lock("examples/prometheus").ttl(Duration::from_secs(10));
    let guard = lock.acquire().await?;
    println!("busy: {}", lock.try_acquire().await.expect_err("is held"));
    guard.renew().await?;
    guard.release().await?;

    let guard = lock.acquire().await?;
    lock.break_lease(Break::force().reason("to see it in the metrics")).await?;
    println!("lost: {}", guard.lost().await);
    store.shutdown().await;

    let page = tokio::task::spawn_blocking(move || read(address)).await??;
    let mut lines: Vec<_> = page.lines().filter(|line| line.starts_with("leaselock_")).collect();
    lines.sort_unstable();
    for line in lines.iter().filter(|line| !line.contains("_bucket")) {
        println!("{line}");
    }
    let lost = "leaselock_lost_total{reason=\"broken\"} 1";
    if lines.contains(&lost) {
        Ok(())
    } else {
        Err(format!("the page has no line {lost}:\n{page}").into())
    }
}

/// Scrapes the metrics endpoint, as Prometheus would.
fn read(address: SocketAddr) -> std::io::Result<String> {
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(Duration::from_secs(10)))?;
    write!(connection, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut page = String::new();
    connection.read_to_string(&mut page)?;
    Ok(page)
}
