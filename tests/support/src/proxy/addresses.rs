//! Finds the loopback addresses in a store's URL.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;

/// A loopback address in a URL.
pub(super) struct FoundAddress {
    pub(super) range: Range<usize>,
    pub(super) addr: SocketAddr,
    /// The colon before the port, in whichever percent-encoding the URL uses.
    pub(super) colon: &'static str,
}

pub(super) fn addresses(url: &str) -> Vec<FoundAddress> {
    let mut found: Vec<FoundAddress> = Vec::new();
    for host in ["127.0.0.1", "localhost"] {
        for (start, _) in url.match_indices(host) {
            let rest = &url[start + host.len()..];
            let colon = [":", "%3A", "%3a", "%253A", "%253a"].into_iter();
            let Some(colon) = colon.into_iter().find(|colon| rest.starts_with(colon)) else {
                continue;
            };
            let digits = rest[colon.len()..].bytes().take_while(u8::is_ascii_digit).count();
            let port = &rest[colon.len()..colon.len() + digits];
            if let Ok(port) = port.parse() {
                let range = start..start + host.len() + colon.len() + digits;
                let addr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
                found.push(FoundAddress { range, addr, colon });
            }
        }
    }
    found.sort_by_key(|address| address.range.start);
    found
}
