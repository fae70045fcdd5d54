//! The admin port. Calls of `Admin` block, so each connection has a thread.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use ranges::Node;
use serde_json::to_string as to_json;

use super::Result;
use super::service::Store;

const USAGE: &str = "expected `status`, `metrics`, `check`, `split KEY`, `add NODE ADDRESS`, \
                     `drain NODE`, `remove NODE`, `replace OLD NEW ADDRESS`, `backup DIRECTORY`, \
                     `restore DIRECTORY` or `repair-ids`";

pub(super) fn listen(listener: &TcpListener, node: &Node<Store>) {
    thread::scope(|scope| {
        for stream in listener.incoming() {
            match stream {
                Ok(stream) => drop(scope.spawn(move || serve(&stream, node))),
                // The process may be out of file descriptors.
                Err(_) => thread::sleep(Duration::from_millis(100)),
            }
        }
    });
}

fn serve(mut stream: &TcpStream, node: &Node<Store>) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        let reply = execute(node, &line?).unwrap_or_else(|error| format!("error {error}"));
        stream.write_all(format!("{reply}\n").as_bytes())?;
    }
    Ok(())
}

fn execute(node: &Node<Store>, line: &str) -> Result<String> {
    let admin = node.admin();
    let report = |progress| println!("{line}: {progress}");
    match Vec::from_iter(line.split_whitespace())[..] {
        ["status"] => return Ok(format!("ok {}", to_json(&admin.status()?)?)),
        ["metrics"] => return Ok(node.prometheus("range_store") + "ok"),
        ["check"] => {
            if let Some(range) = admin.check()?.iter().find(|range| !range.is_ok()) {
                return Err(format!("replicas differ or are down: {}", to_json(range)?).into());
            }
        }
        ["split", key] => admin.split_at(key)?,
        ["add", id, address] => admin.add_node(id.parse()?, address.parse()?)?,
        ["drain", id] => admin.drain_node(id.parse()?)?,
        ["remove", id] => admin.remove_node(id.parse()?)?,
        ["replace", old, new, address] => {
            admin.replace_node(old.parse()?, new.parse()?, address.parse()?)?;
        }
        ["backup", dir] => return Ok(format!("ok {}", admin.backup(dir, report)?)),
        ["restore", dir] => return Ok(format!("ok {}", admin.restore(dir, report)?)),
        ["repair-ids"] => return Ok(format!("ok {}", admin.repair_request_ids()?)),
        _ => return Err(USAGE.into()),
    }
    Ok("ok".into())
}
