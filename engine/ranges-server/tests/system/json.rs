//! HTTP means what the Rust types mean. The program runs in a copy of this test's binary.

use std::process::{Command as Shell, ExitCode};
use std::{env, fs};

use ranges::{RequestId, Rows, Service};
use ranges_server::Program;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use test_support::ports::port_with;
use test_support::process::Process;
use test_support::settings::Rng;

use crate::node::{curl, refusal};

/// Set in the copy.
const IS_NODE: &str = "JSON_NODE";

struct Numbers;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    Add(u64),
    Swap { old: Option<u64>, new: u64 },
    Echo(Vec<f64>),
    Invert(f64),
    Spoil,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Reply {
    Number(u64),
    Doubles(Vec<f64>),
}

impl Service for Numbers {
    type Command = Command;
    type Query = ();
    type Reply = Reply;
    /// The sum that does not fit.
    type Error = u128;

    fn apply(&self, _: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<Reply, u128> {
        let current = rows.load::<u64>("");
        let new = match command {
            Command::Add(added) => u128::from(current.unwrap_or(0)) + u128::from(added),
            Command::Swap { old, new } if old == current => new.into(),
            Command::Swap { .. } => return Err(0),
            Command::Echo(doubles) => return Ok(Reply::Doubles(doubles)),
            Command::Invert(double) => return Ok(Reply::Doubles(vec![1.0 / double])),
            Command::Spoil => {
                rows.store("", "text");
                return Ok(Reply::Number(0));
            }
        };
        rows.store("", &new);
        Ok(Reply::Number(new.try_into().map_err(|_| new)?))
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Reply, u128> {
        Ok(Reply::Number(rows.load("").unwrap_or(0)))
    }
}

struct Server {
    node: Process,
    port: u16,
    _dir: tempfile::TempDir,
}

impl Server {
    /// Returns `None` if the test cannot run, or this process has been the node.
    fn start() -> Option<Self> {
        if env::var_os(IS_NODE).is_some() {
            let code = Program::new(Numbers).run_with(["start", "--config", "node.toml"]);
            assert_eq!(code, ExitCode::SUCCESS);
            return None;
        }
        test_support::find("curl")?;
        let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
        let config =
            format!("node = 1\ndata = 'data'\ncores = 1\nnodes.1 = '127.0.0.1:{}'", port + 100);
        fs::write(dir.path().join("node.toml"), config).unwrap();
        let mut command = Shell::new(env::current_exe().unwrap());
        command.args(test_support::own_arguments()).current_dir(&dir).env(IS_NODE, "1");
        let mut node = Process::spawn(command, &dir.path().join("node.log"));
        node.wait_for_output("is up");
        Some(Self { node, port: port + 200, _dir: dir })
    }

    fn send(&self, path: &str, options: &[&str]) -> (u16, String) {
        curl(&format!("http://127.0.0.1:{}/v1/{path}", self.port), options)
    }

    fn write(&self, key: &str, command: &str) -> (u16, String) {
        self.send(&format!("write/{key}"), &["-d", command])
    }
}

fn ok(body: &str) -> (u16, String) {
    (200, body.to_owned())
}

#[test]
fn numbers_arrive_exactly_or_fail() {
    let Some(server) = Server::start() else { return };
    let mut rng = Rng::new(1);
    let doubles = Vec::from_iter((0..1000).map(|_| rng.next_u64() as f64 / 2e16));
    let json = serde_json::to_string(&doubles).unwrap();
    assert_eq!(server.write("a", &format!(r#"{{"echo": {json}}}"#)), ok(&json));

    let (status, body) = server.write("a", r#"{"invert": 0}"#);
    assert!(status == 500 && body.contains("infinity"), "{status} {body}");

    let max = u64::MAX;
    assert_eq!(server.write("a", &format!(r#"{{"add": "{max}"}}"#)), ok(&max.to_string()));
    assert_eq!(server.send("read/a?large_integers=string", &[]), ok(&format!("\"{max}\"")));
    for (key, detail) in
        [("a", "18446744073709551616"), ("a?large_integers=string", r#""18446744073709551616""#)]
    {
        let (status, body) = server.write(key, r#"{"add": 1}"#);
        assert!(status == 409 && body.contains(&format!(r#""detail":{detail},"#)), "{body}");
    }
}

#[test]
fn a_write_is_applied_once_under_its_id_or_key() {
    let Some(server) = Server::start() else { return };
    let id = format!("Request-Id: {}", RequestId::random());
    let key = "Idempotency-Key: 8e03978e-40d5-43e8-bc93-6894a57f9324";
    for (path, header) in [("write/a", &*id), ("write/b", key)] {
        let add =
            |amount| server.send(path, &["-H", header, "-d", &format!(r#"{{"add": {amount}}}"#)]);
        assert_eq!([add(10), add(10)], [ok("10"), ok("10")]);
        assert_eq!(refusal(add(999)), (400, "invalid_id".to_owned()));
    }
    let of_proxy = "Request-Id: |4bf92f35.00f067aa.";
    assert_eq!(
        server.send("write/b", &["-H", key, "-H", of_proxy, "-d", r#"{"add": 10}"#]),
        ok("10")
    );
    assert_eq!(server.send("read/b", &["-H", of_proxy]), ok("10"));
}

#[test]
fn mistakes_are_named_and_blamed_on_their_side() {
    let Some(server) = Server::start() else { return };
    let (status, body) = server.write("a", r#"{"swap": {"Old": 1, "new": 2}}"#);
    assert!(status == 400 && body.contains("unknown field `Old`"), "{status} {body}");
    let (status, body) = server
        .send("write", &["-d", r#"[{"key": "a", "command": {"swap": {"Old": 1, "new": 2}}}]"#]);
    assert!(status == 400 && body.contains("unknown field `Old`"), "{status} {body}");

    server.write("b", r#"{"add": 1}"#);
    let page: Value = serde_json::from_str(&server.send("scan?start=&end=", &[]).1).unwrap();
    assert_eq!(page["items"], serde_json::json!([{"key": "b", "reply": 1}]));

    server.write("spoiled", r#""spoil""#);
    assert_eq!(refusal(server.send("read/spoiled", &[])), (500, "internal".to_owned()));
    assert!(server.node.output().contains(r#"key "spoiled""#));
}
