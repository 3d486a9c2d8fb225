//! A minimal HTTP/1.1 client that sends exactly what a test specifies, one request per connection.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use crate::process::TIMEOUT;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// The text after the code in the status line.
    pub reason: String,
    /// Headers, by lower-case name.
    pub headers: BTreeMap<String, String>,
    /// Body, with the transfer encoding removed.
    pub body: Vec<u8>,
    /// Whether the entire body arrived.
    pub complete: bool,
}

impl Response {
    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns a header's value, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Parses each line of the body as JSON.
    ///
    /// # Panics
    /// If a line is not JSON.
    #[track_caller]
    pub fn json_lines(&self) -> Vec<serde_json::Value> {
        let text = self.text();
        text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
    }
}

/// Sends a request and reads the whole response. Adds only `Host`, `Connection` and `Content-Length` to `headers`.
///
/// # Panics
/// If the connection fails or no response arrives.
#[track_caller]
pub fn request(to: SocketAddr, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
    let mut stream = TcpStream::connect(to).expect("connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set timeout");
    let mut head = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    if headers.iter().all(|(name, _)| !name.eq_ignore_ascii_case("host")) {
        head.push_str(&format!("Host: {to}\r\n"));
    }
    if !body.is_empty() && headers.iter().all(|(name, _)| !name.eq_ignore_ascii_case("transfer-encoding")) {
        head.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    headers.iter().for_each(|(name, value)| head.push_str(&format!("{name}: {value}\r\n")));
    stream.write_all(format!("{head}\r\n").as_bytes()).expect("write");
    // The server may respond and close before it has read the whole body.
    let _ = stream.write_all(body);
    let (mut response, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    while !is_complete(&response) {
        match stream.read(&mut buffer) {
            Ok(more @ 1..) => response.extend_from_slice(&buffer[..more]),
            // A read with a timeout is not restarted after a signal, such as that of another test's child.
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            _ => break,
        }
    }
    parse_response(&response, method)
}

/// Returns whether `Content-Length` bytes have arrived. Some servers ignore `Connection: close`.
fn is_complete(response: &[u8]) -> bool {
    let Some(end) = response.windows(4).take(1 << 14).position(|four| four == b"\r\n\r\n") else { return false };
    let head = String::from_utf8_lossy(&response[..end]).to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    length.is_some_and(|length| response.len() >= end + 4 + length)
}

#[track_caller]
fn parse_response(response: &[u8], method: &str) -> Response {
    let end = response.windows(4).position(|four| four == b"\r\n\r\n").expect("an answer has a head");
    let head = String::from_utf8_lossy(&response[..end]).into_owned();
    let mut lines = head.lines();
    let mut words = lines.next().unwrap_or_default().splitn(3, ' ').skip(1);
    let status = words.next().and_then(|code| code.parse().ok()).expect("a status");
    let reason = words.next().unwrap_or_default().to_owned();
    let headers: BTreeMap<String, String> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let rest = &response[end + 4..];
    let (body, complete) = if headers.get("transfer-encoding").is_some_and(|how| how == "chunked") {
        decode_chunked(rest)
    } else {
        let length = headers.get("content-length").and_then(|length| length.parse().ok());
        (rest.to_vec(), method == "HEAD" || length.is_none_or(|length: usize| length == rest.len()))
    };
    Response { status, reason, headers, body, complete }
}

/// Decodes a chunked body and reports whether its last chunk arrived (RFC 9112, 7.1).
fn decode_chunked(mut rest: &[u8]) -> (Vec<u8>, bool) {
    let mut body = Vec::new();
    while let Some(end) = rest.windows(2).position(|two| two == b"\r\n") {
        let length = usize::from_str_radix(&String::from_utf8_lossy(&rest[..end]), 16).unwrap_or(usize::MAX);
        if length == 0 {
            return (body, true);
        }
        let Some(piece) = rest.get(end + 2..(end + 2).saturating_add(length)) else { break };
        body.extend_from_slice(piece);
        rest = rest.get(end + 4 + length..).unwrap_or_default();
    }
    (body, false)
}
