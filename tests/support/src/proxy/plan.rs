//! What a plan sees of a request, and the faults that it can choose.

use std::time::{Duration, SystemTime};

use crate::proxy::http::header;

/// What the proxy does with one request.
///
/// "Commit" means that the proxy forwards the request and waits for the complete response, so the
/// request has taken effect in the store before the client notices the fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Forwards the request and returns the store's response.
    Pass,
    /// Forwards the request, then returns this status instead of the response.
    CommitThenStatus(u16),
    /// Forwards the request, then closes the connection without a response.
    CommitThenClose,
    /// Forwards the request, then resets the connection (RST).
    CommitThenReset,
    /// Forwards the request and returns the response after this delay.
    CommitThenDelay(Duration),
    /// Forwards the request, and holds the response until [`FaultProxy::release_responses`](super::FaultProxy::release_responses) is
    /// called.
    CommitThenHold,
    /// Forwards the request, returns the response's head and half its body, then closes the
    /// connection.
    ///
    /// If the response can't have a body, it's cut off in the head instead. Clients that don't read
    /// the body of a successful write won't notice this fault, so see also
    /// [`Fault::CommitThenHalfHead`].
    CommitThenHalfBody,
    /// Forwards the request, returns half of the response's head, then closes the connection.
    CommitThenHalfHead,
    /// Forwards the request, then closes only the proxy's sending side of the connection, without a
    /// response. The proxy keeps reading what the client sends.
    CommitThenHalfClose,
    /// Returns this status with an S3-style error body, without forwarding the request.
    Status(u16),
    /// Returns this status with this error code in the body, without forwarding the request.
    Code(u16, &'static str),
    /// Forwards the request, then returns this status and error code instead of the response.
    CommitThenCode(u16, &'static str),
    /// Returns a 404 like a gateway that has no route to the store, without forwarding the request.
    NoRoute,
    /// Returns a web page like a login portal that intercepts every request, without forwarding the
    /// request.
    Page(u16),
    /// Returns 200 with this XML, without forwarding the request.
    Xml(&'static str),
    /// Closes the connection without forwarding the request.
    CloseBefore,
    /// Resets the connection (RST) without forwarding the request.
    ResetBefore,
    /// Forwards the request after this delay, even if the client has disconnected. This simulates a
    /// write that is applied late.
    DelayBefore(Duration),
    /// Forwards the request without its preconditions, like a store that ignores them.
    ///
    /// This strips `If-Match`, `If-None-Match`, `If-Modified-Since`, `If-Unmodified-Since`,
    /// `x-goog-if-generation-match`, `x-goog-if-metageneration-match` and `ifGenerationMatch=`. The
    /// headers are signed, so it only works with a store that doesn't verify signatures.
    StripPreconditions,
    /// Forwards the request and returns the response without this header.
    StripResponseHeader(&'static str),
    /// Forwards the request and adds this header to the response, replacing any of the same name.
    AddResponseHeader(&'static str, String),
    /// Forwards the request and responds as if the store's clock showed this time. It becomes the
    /// `Date`, and also the `Last-Modified` of the object by which the library probes that clock.
    StoreTime(SystemTime),
    /// Forwards the request twice in sequence and returns the second response, like a load balancer that
    /// retries.
    Twice,
}

impl Fault {
    /// Returns the variant's name, as it appears in the log.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Pass => "Pass",
            Self::CommitThenStatus(_) => "CommitThenStatus",
            Self::CommitThenClose => "CommitThenClose",
            Self::CommitThenReset => "CommitThenReset",
            Self::CommitThenDelay(_) => "CommitThenDelay",
            Self::CommitThenHold => "CommitThenHold",
            Self::CommitThenHalfBody => "CommitThenHalfBody",
            Self::CommitThenHalfHead => "CommitThenHalfHead",
            Self::CommitThenHalfClose => "CommitThenHalfClose",
            Self::Status(_) => "Status",
            Self::Code(..) => "Code",
            Self::CommitThenCode(..) => "CommitThenCode",
            Self::NoRoute => "NoRoute",
            Self::Page(_) => "Page",
            Self::Xml(_) => "Xml",
            Self::CloseBefore => "CloseBefore",
            Self::ResetBefore => "ResetBefore",
            Self::DelayBefore(_) => "DelayBefore",
            Self::StripPreconditions => "StripPreconditions",
            Self::StripResponseHeader(_) => "StripResponseHeader",
            Self::AddResponseHeader(..) => "AddResponseHeader",
            Self::StoreTime(_) => "StoreTime",
            Self::Twice => "Twice",
        }
    }
}

/// A request, as passed to the plan.
#[derive(Clone, Debug)]
pub struct RequestView {
    /// The method in upper case.
    pub method: String,
    /// The percent-decoded path, without the query. Google's client encodes even dots, so on GCS a
    /// test would never find `.lock` in the raw path.
    pub path: String,
    /// The query without its `?`, or empty if there is none.
    pub query: String,
    /// The headers, in their original order.
    pub headers: Vec<(String, String)>,
    /// Whether this is a PUT or POST with a precondition.
    pub is_conditional_put: bool,
    /// The request's sequence number since the proxy started, counting from 1.
    pub seq: u64,
    /// For a PUT or POST, its sequence number among those to the same object, counting from 1. For
    /// other methods, 0.
    pub put_seq: u64,
}

impl RequestView {
    /// Returns the value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    /// Whether this is a PUT or POST.
    pub fn is_put(&self) -> bool {
        matches!(self.method.as_str(), "PUT" | "POST")
    }

    /// Whether this is a GET or HEAD.
    pub fn is_get(&self) -> bool {
        matches!(self.method.as_str(), "GET" | "HEAD")
    }

    /// Whether this is for the temporary object by whose date the library reads the store's clock.
    pub(super) fn is_time_probe(&self) -> bool {
        self.path.contains(".leaselock/time-")
    }
}
