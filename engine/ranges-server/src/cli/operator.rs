//! The commands that call a node's routes for operators.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use bytes::BytesMut;
use engine::BlockingStream;
use ranges::{Progress, Status};
use serde_json::Value;
use server_common::address::parse_server;

use super::target::Endpoint;
use super::{Target, print};
use crate::Result;
use crate::http::{AdminCall, Line};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A running call sends a line every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const LINE_BYTES_MAX: usize = 256 << 20;

pub(super) fn status(target: &Target, as_json: bool) -> Result {
    let line = Response::of(&target.endpoint()?, "GET /v1/status", "")?.next_line()?;
    match as_json {
        true => print(&format!("{line}\n")),
        false => print(&serde_json::from_str::<Status>(&line).map_err(unexpected)?.to_string()),
    }
}

pub(super) fn call(target: &Target, mut call: AdminCall) -> Result {
    let (endpoint, mut has_totals) = (target.endpoint()?, false);
    if let AdminCall::AddNode { node, address }
    | AdminCall::ReplaceNode { new: node, address, .. } = &mut call
    {
        // The node has read its file before the new one was listed.
        *address = address.take().or_else(|| target.peer_address(*node));
    }
    if let AdminCall::Backup { directory }
    | AdminCall::Restore { directory }
    | AdminCall::VerifyBackup { directory } = &mut call
    {
        // The node has another working directory.
        *directory = std::path::absolute(&directory)?;
        eprintln!("using {} on the machine of {}", directory.display(), endpoint.http);
    }
    let Value::Object(tagged) = serde_json::to_value(&call)? else { unreachable!("it has fields") };
    let Some((name, fields)) = tagged.iter().next() else { unreachable!("it has a name") };
    let request = format!("POST /v1/admin/{name}");
    let mut response = Response::of(&endpoint, &request, &fields.to_string())?;
    loop {
        let line =
            response.next_line().map_err(|it| format!("{it}; the call may still be running"))?;
        if line.is_empty() {
            continue;
        }
        match serde_json::from_str(&line).map_err(unexpected)? {
            Line::Progress(progress) => {
                has_totals = true;
                eprintln!("{name}: {progress}");
            }
            Line::Result(totals) if has_totals => {
                return print(&format!("done: {}\n", serde_json::from_value::<Progress>(totals)?));
            }
            Line::Result(Value::Null) => return print("ok\n"),
            Line::Result(value) => return print(&format!("{value:#}\n")),
            Line::Error(message) => return Err(message.into()),
        }
    }
}

fn unexpected(error: serde_json::Error) -> String {
    format!("unexpected response ({error}); check that the address is a node's HTTP port")
}

/// The lines of a response. It is one of HTTP/1.0, whose body has no framing.
struct Response {
    stream: BlockingStream,
    input: BytesMut,
}

impl Response {
    /// `request` is the method and the path. Fails if the node refuses it.
    fn of(endpoint: &Endpoint, request: &str, body: &str) -> Result<Self> {
        let Endpoint { http, token, .. } = endpoint;
        let failed = |cause: &dyn std::fmt::Display| format!("cannot reach {http}: {cause}");
        let address = parse_server(&http.to_string()).map_err(|cause| failed(&cause))?;
        let secure = endpoint.load_tls()?.map(|tls| tls.dial(address.ip())).transpose()?;
        let socket = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).map_err(|error| {
            failed(&format!(
                "{error}; start the node, or choose another with --config, --node or --http"
            ))
        })?;
        let mut stream = BlockingStream::new(socket, secure, SILENCE_MAX)?;
        let token = token.as_ref().map(|token| format!("Authorization: Bearer {token}\r\n"));
        let head = format!("{}Content-Length: {}\r\n", token.unwrap_or_default(), body.len());
        stream.send(format!("{request} HTTP/1.0\r\n{head}\r\n{body}").as_bytes())?;

        let mut response = Self { stream, input: BytesMut::new() };
        let first = response.next_line().map_err(|error| failed(&error))?;
        let Some(status) = first.strip_prefix("HTTP/").and_then(|it| it.split(' ').nth(1)) else {
            return Err(failed(&"this is no HTTP port").into());
        };
        while !response.next_line()?.is_empty() {}
        // A failed call has its error as a line.
        if matches!(status, "200" | "409") {
            return Ok(response);
        }
        let error: Value = serde_json::from_str(&response.next_line()?).map_err(unexpected)?;
        let remedy = if status == "401" { ", with --token-file or --config" } else { "" };
        Err(format!("{http}: {}{remedy}", error["message"].as_str().unwrap_or(&first)).into())
    }

    fn next_line(&mut self) -> io::Result<String> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.input[searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.input.split_to(searched + end + 1);
                return Ok(String::from_utf8_lossy(&line).trim_end().to_owned());
            }
            searched = self.input.len();
            let explain = |error, bytes: &[u8]| match bytes.starts_with(b"HTTP/") {
                true => io::Error::other("the node does not use TLS; omit --ca"),
                false => io::Error::other(error),
            };
            match self.stream.receive(&mut self.input, explain) {
                Ok(true) if searched <= LINE_BYTES_MAX => {}
                Ok(_) => return Err(io::Error::other("the node has closed the connection")),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(io::Error::other(format!("no response for {SILENCE_MAX:?}")));
                }
                Err(error) => return Err(error),
            }
        }
    }
}
