//! Forwards a request to the store, within the profile and the policy that the proxy imitates.

use std::io;
use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::canned::coded_response;
use super::http::{Request, Response, read_response};
use super::plan::RequestView;
use super::shared::Shared;
use super::{draw, imitation, lock, now};
use crate::bucket::{Limits, Profile};
use crate::permissions::HttpRequest;

/// How long an idle connection to the store stays reusable. This is shorter than every server's
/// idle timeout, so that we never use a connection just as the server is closing it.
const IDLE_LIMIT: Duration = Duration::from_secs(1);

impl Shared {
    /// Forwards the request, and returns the response that a store with our profile would give.
    pub(super) async fn forward(
        &self,
        request: &Request,
        view: &RequestView,
    ) -> io::Result<Response> {
        let Profile { limits, dates, keys, .. } = *lock(&self.profile);
        let mut request = request.clone();
        let mut refusal = None;
        if let Some(keys) = keys {
            refusal = imitation::refuse_key(keys, &request);
            imitation::change_key(keys, &mut request)?;
        }

        let mut response = match refusal {
            Some(refusal) => refusal,
            None => self.ask_within(limits, &request).await?,
        };

        if let Some(dates) = dates {
            let share_of_lag = (draw(0, view.seq) % 1000) as f64 / 1000.0;
            imitation::change_dates(dates, &request, view, &mut response, share_of_lag);
        }
        Ok(response)
    }

    /// Returns the store's response, unless the request is throttled.
    async fn ask_within(&self, limits: Limits, request: &Request) -> io::Result<Response> {
        let now = SystemClock.now().boot;
        let object = request.target.split('?').next().unwrap_or_default();
        let is_write = matches!(request.method.as_str(), "PUT" | "DELETE");
        let is_admitted = if is_write {
            lock(&self.limiter).admit_write(&limits, object, now)
        } else {
            lock(&self.limiter).admit_read(&limits, now)
        };
        if !is_admitted {
            return Ok(imitation::throttle(limits.status, request));
        }

        let response = self.ask_store_if_permitted(request).await?;
        if is_write && response.status >= 300 {
            lock(&self.limiter).on_unchanged(&limits, object);
        }
        Ok(response)
    }

    async fn ask_store_if_permitted(&self, request: &Request) -> io::Result<Response> {
        let policy = lock(&self.policy).clone();
        let Some(policy) = policy else { return self.ask_store(request).await };

        let Request { method, target, headers, body, .. } = request;
        let asked = HttpRequest { method, target, headers, body };
        if policy.permits_http(asked) {
            let response = self.ask_store(request).await?;
            if response.status != 404 || policy.permits_http_miss(asked) {
                return Ok(response);
            }
        }
        Ok(coded_response(403, policy.denial_code()))
    }

    /// Sends the request to the store and reads the whole response.
    async fn ask_store(&self, request: &Request) -> io::Result<Response> {
        let bytes = request.bytes();
        if let Some(stream) = self.idle_connection() {
            match self.exchange(stream, request, &bytes).await {
                // The store closed the idle connection just as we used it. Only reads are safe to
                // retry.
                Err(_) if matches!(request.method.as_str(), "GET" | "HEAD") => {}
                result => return result,
            }
        }
        let stream = TcpStream::connect(self.upstream).await?;
        let _ = stream.set_nodelay(true);
        self.exchange(stream, request, &bytes).await
    }

    async fn exchange(
        &self,
        stream: TcpStream,
        request: &Request,
        bytes: &[u8],
    ) -> io::Result<Response> {
        let mut store = BufReader::new(stream);
        store.get_mut().write_all(bytes).await?;
        let (response, reusable) = read_response(&mut store, &request.method).await?;
        if reusable && store.buffer().is_empty() {
            lock(&self.idle).push((store.into_inner(), now()));
        }
        Ok(response)
    }

    fn idle_connection(&self) -> Option<TcpStream> {
        let mut idle = lock(&self.idle);
        while let Some((stream, since)) = idle.pop() {
            let fresh = now().duration_since(since).is_ok_and(|age| age < IDLE_LIMIT);
            // If a read would block, the store hasn't closed the connection.
            let open = stream
                .try_read(&mut [0; 1])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            if fresh && open {
                return Some(stream);
            }
        }
        None
    }
}
