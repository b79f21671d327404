//! Reads and writes HTTP/1.1 messages.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The maximum size of a message head, in bytes.
const HEAD_LIMIT: usize = 256 * 1024;
/// The maximum number of headers in a message.
const MAX_HEADERS: usize = 128;

pub(super) type Headers = Vec<(String, String)>;

#[derive(Clone)]
pub(super) struct Request {
    pub(super) method: String,
    pub(super) target: String,
    pub(super) is_http_1_0: bool,
    pub(super) headers: Headers,
    pub(super) body: Vec<u8>,
}

const PRECONDITIONS: [&str; 6] = [
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
    "x-goog-if-generation-match",
    "x-goog-if-metageneration-match",
];

impl Request {
    pub(super) fn is_conditional(&self) -> bool {
        self.target.contains("ifGenerationMatch=")
            || PRECONDITIONS.iter().any(|name| header(&self.headers, name).is_some())
    }

    pub(super) fn strip_preconditions(&mut self) {
        self.headers
            .retain(|(name, _)| !PRECONDITIONS.iter().any(|gone| name.eq_ignore_ascii_case(gone)));
        if let Some((path, query)) = self.target.split_once('?') {
            let query: Vec<_> =
                query.split('&').filter(|pair| !pair.starts_with("ifGenerationMatch=")).collect();
            self.target = format!("{path}?{}", query.join("&"));
        }
    }

    pub(super) fn closes_connection(&self) -> bool {
        match header(&self.headers, "connection") {
            Some(value) if has_token(value, "close") => true,
            Some(value) if has_token(value, "keep-alive") => false,
            _ => self.is_http_1_0,
        }
    }

    /// Serialises the request for the store, without the client's hop-by-hop headers.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut out = format!("{} {} HTTP/1.1\r\n", self.method, self.target).into_bytes();
        for (name, value) in &self.headers {
            if !is_connection_header(name) && !name.eq_ignore_ascii_case("expect") {
                out.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
            }
        }
        let had_body = header(&self.headers, "content-length").is_some()
            || header(&self.headers, "transfer-encoding").is_some();
        if had_body {
            out.extend_from_slice(format!("Content-Length: {}\r\n", self.body.len()).as_bytes());
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(&self.body);
        out
    }
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) reason: String,
    pub(super) headers: Headers,
    pub(super) body: Vec<u8>,
}

impl Response {
    /// Serialises the response's head for a body of `length` bytes.
    pub(super) fn head(&self, method: &str, length: usize) -> Vec<u8> {
        let mut out = format!("HTTP/1.1 {} {}\r\n", self.status, self.reason).into_bytes();
        for (name, value) in &self.headers {
            if !is_connection_header(name) {
                out.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
            }
        }
        if has_body(method, self.status) {
            out.extend_from_slice(format!("Content-Length: {length}\r\n").as_bytes());
        } else if let Some(length) = header(&self.headers, "content-length") {
            // A HEAD response carries the length that the body would have had.
            if self.status != 204 {
                out.extend_from_slice(format!("Content-Length: {length}\r\n").as_bytes());
            }
        }
        out.extend_from_slice(b"\r\n");
        out
    }

    pub(super) fn bytes(&self, method: &str) -> Vec<u8> {
        let mut out = self.head(method, self.body.len());
        if has_body(method, self.status) {
            out.extend_from_slice(&self.body);
        }
        out
    }

    pub(super) fn half_head(&self, method: &str) -> Vec<u8> {
        let mut head = self.head(method, self.body.len());
        head.truncate(head.len() / 2);
        head
    }

    pub(super) fn half_body(&self, method: &str) -> Option<Vec<u8>> {
        if !has_body(method, self.status) {
            return None;
        }
        let body: &[u8] = if self.body.is_empty() { b"<?xml version=" } else { &self.body };
        let mut out = self.head(method, body.len());
        out.extend_from_slice(&body[..body.len() / 2]);
        Some(out)
    }
}

pub(super) fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| &**value)
}

pub(super) fn has_token(value: &str, token: &str) -> bool {
    value.split(',').any(|part| part.trim().eq_ignore_ascii_case(token))
}

/// Whether a header is specific to one connection (hop-by-hop). The proxy writes its own for the
/// next hop.
pub(super) fn is_connection_header(name: &str) -> bool {
    const NAMES: [&str; 8] = [
        "connection",
        "keep-alive",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "content-length",
    ];
    NAMES.iter().any(|of| name.eq_ignore_ascii_case(of))
}

pub(super) fn has_body(method: &str, status: u16) -> bool {
    method != "HEAD" && status >= 200 && status != 204 && status != 304
}

pub(super) fn malformed(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// Reads one line, including its line ending.
pub(super) async fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    stream.take(HEAD_LIMIT as u64).read_until(b'\n', &mut line).await?;
    if !line.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line)
}

/// Reads all lines up to and including the next empty one.
pub(super) async fn read_head(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while head.len() <= HEAD_LIMIT {
        let line = read_line(stream).await?;
        head.extend_from_slice(&line);
        if line.trim_ascii().is_empty() {
            return Ok(head);
        }
    }
    Err(malformed("a head too long"))
}

pub(super) fn owned_headers(headers: &[httparse::Header<'_>]) -> Headers {
    let owned = |header: &httparse::Header<'_>| {
        (header.name.to_owned(), String::from_utf8_lossy(header.value).into_owned())
    };
    headers.iter().map(owned).collect()
}

/// Parses a request head. The body is left empty.
pub(super) fn parse_request(head: &[u8]) -> io::Result<Request> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut headers);
    if parsed.parse(head).map_err(malformed)?.is_partial() {
        return Err(malformed("no request line"));
    }
    Ok(Request {
        method: parsed.method.unwrap_or_default().to_owned(),
        target: parsed.path.unwrap_or_default().to_owned(),
        is_http_1_0: parsed.version == Some(0),
        headers: owned_headers(parsed.headers),
        body: Vec::new(),
    })
}

/// Parses a response head, leaving the body empty. Also returns whether the connection stays open
/// after this response.
pub(super) fn parse_response(head: &[u8]) -> io::Result<(Response, bool)> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Response::new(&mut headers);
    if parsed.parse(head).map_err(malformed)?.is_partial() {
        return Err(malformed("no status line"));
    }
    let response = Response {
        status: parsed.code.unwrap_or_default(),
        reason: parsed.reason.unwrap_or_default().to_owned(),
        headers: owned_headers(parsed.headers),
        body: Vec::new(),
    };
    let closes = header(&response.headers, "connection").is_some_and(|it| has_token(it, "close"));
    Ok((response, parsed.version == Some(1) && !closes))
}

pub(super) async fn read_sized(
    stream: &mut BufReader<TcpStream>,
    length: u64,
) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    if stream.take(length).read_to_end(&mut body).await? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(body)
}

pub(super) async fn read_chunks(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line = read_line(stream).await?;
        let Ok(httparse::Status::Complete((_, size))) = httparse::parse_chunk_size(&line) else {
            return Err(malformed("a chunk's size"));
        };
        if size == 0 {
            // Skip any trailers, and the final empty line.
            read_head(stream).await?;
            return Ok(body);
        }
        body.extend(read_sized(stream, size).await?);
        read_line(stream).await?;
    }
}

pub(super) fn length_of(headers: &Headers) -> io::Result<Option<u64>> {
    header(headers, "content-length")
        .map(|length| length.trim().parse().map_err(|_| malformed("a length")))
        .transpose()
}

pub(super) fn is_chunked(headers: &Headers) -> bool {
    header(headers, "transfer-encoding").is_some_and(|value| has_token(value, "chunked"))
}

/// Reads the next request, or returns `None` if the client has closed the connection.
pub(super) async fn read_request(client: &mut BufReader<TcpStream>) -> io::Result<Option<Request>> {
    if client.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let request = parse_request(&read_head(client).await?)?;
    let headers = &request.headers;
    if header(headers, "expect").is_some_and(|value| has_token(value, "100-continue")) {
        client.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
    }
    let body = if is_chunked(headers) {
        read_chunks(client).await?
    } else {
        read_sized(client, length_of(headers)?.unwrap_or(0)).await?
    };
    Ok(Some(Request { body, ..request }))
}

/// Reads a whole response. Also returns whether the connection can be reused.
pub(super) async fn read_response(
    store: &mut BufReader<TcpStream>,
    method: &str,
) -> io::Result<(Response, bool)> {
    loop {
        let (response, mut reusable) = parse_response(&read_head(store).await?)?;
        if response.status < 200 {
            continue;
        }
        let body = if !has_body(method, response.status) {
            Vec::new()
        } else if is_chunked(&response.headers) {
            read_chunks(store).await?
        } else if let Some(length) = length_of(&response.headers)? {
            read_sized(store, length).await?
        } else {
            reusable = false;
            let mut body = Vec::new();
            store.read_to_end(&mut body).await?;
            body
        };
        return Ok((Response { body, ..response }, reusable));
    }
}
