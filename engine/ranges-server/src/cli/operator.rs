//! The commands that call a node's routes for operators.

use std::io;
use std::time::Duration;

use ranges::{Progress, Status};
use serde_json::Value;
use server_common::address::parse_server;
use server_common::http_client::HttpClient;

use super::target::Endpoint;
use super::{Target, print};
use crate::Result;
use crate::http::{AdminCall, Line};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A running call sends a line every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) fn status(target: &Target, as_json: bool) -> Result {
    let line = request(&target.endpoint()?, "GET", "/v1/status", "")?.next_line()?;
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
    let path = format!("/v1/admin/{name}");
    let mut response = request(&endpoint, "POST", &path, &fields.to_string())?;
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

/// Returns the connection from which to read the lines of the response. Fails if the node refuses
/// the request.
fn request(endpoint: &Endpoint, method: &str, path: &str, body: &str) -> Result<HttpClient> {
    let Endpoint { http, token, .. } = endpoint;
    let failed = |cause: &dyn std::fmt::Display| format!("cannot reach {http}: {cause}");
    let address = parse_server(&http.to_string()).map_err(|cause| failed(&cause))?;
    let secure = endpoint.load_tls()?.map(|tls| tls.dial(address.ip())).transpose()?;
    let client = HttpClient::connect(address, secure, CONNECT_TIMEOUT, SILENCE_MAX);
    let client = client.map_err(|error| {
        failed(&format!(
            "{error}; start the node, or choose another with --config, --node or --http"
        ))
    })?;
    let mut client = client.explain_tls(|error, bytes| match bytes.starts_with(b"HTTP/") {
        true => io::Error::other("the node does not use TLS; omit --ca"),
        false => io::Error::other(error),
    });
    let bearer = token.as_ref().map(|token| format!("Bearer {token}"));
    let status = client.send(method, path, bearer.as_deref(), body).map_err(|it| failed(&it))?;
    // A failed call has its error as a line.
    if matches!(status.as_u16(), 200 | 409) {
        return Ok(client);
    }
    let error: Value = serde_json::from_str(&client.next_line()?).map_err(unexpected)?;
    let message = error["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
    let remedy = if status == 401 { ", with --token-file or --config" } else { "" };
    Err(format!("{http}: {message}{remedy}").into())
}
