//! Scans over HTTP, of a service that filters keys. It runs in a copy of this test's binary.

use std::process::{Command, ExitCode};
use std::{env, fs};

use ranges::{Rows, Service};
use ranges_server::Program;
use serde_json::{Value, json};
use test_support::ports::port_with;
use test_support::process::Process;

use crate::node::curl;

/// Set in the copy of the test.
const IS_SERVER: &str = "IS_SERVER";

/// A key has a length, and replies with a string that long. It is skipped if that is 0, and fails
/// if it is negative.
struct Lengths;

impl Service for Lengths {
    type Command = i32;
    type Query = ();
    type Reply = String;
    type Error = i32;

    fn apply(&self, _: &[u8], length: i32, rows: &mut Rows<'_>) -> Result<String, i32> {
        rows.store("length", &length);
        Ok(String::new())
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<String, i32> {
        let length: i32 = rows.load("length").unwrap();
        if length > 0 { Ok("x".repeat(length as usize)) } else { Err(length) }
    }

    fn skips_key(length: &i32) -> bool {
        *length == 0
    }
}

#[test]
fn a_scan_omits_skipped_keys_names_a_failing_one_and_bounds_its_pages() {
    if env::var_os(IS_SERVER).is_some() {
        let code = Program::new(Lengths).run_with(["start", "--config", "node.toml"]);
        return assert_eq!(code, ExitCode::SUCCESS);
    }
    let Some(_) = test_support::find("curl") else { return };
    let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
    let config = format!("node = 1\ndata = 'data'\nnodes.1 = '127.0.0.1:{}'", port + 100);
    fs::write(dir.path().join("node.toml"), config).unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(test_support::own_arguments()).current_dir(&dir).env(IS_SERVER, "1");
    let mut node = Process::spawn(command, &dir.path().join("node.log"));
    node.wait_for_output("is up");

    let url = |path: &str| format!("http://127.0.0.1:{}/v1/{path}", port + 200);
    let large = 3 << 20;
    for (key, length) in
        [("a", 1), ("b", 0), ("c", 2), ("d", -1), ("e", large), ("f", large), ("g", large)]
    {
        assert_eq!(curl(&url(&format!("write/{key}")), &["-d", &length.to_string()]).0, 200);
    }
    let scan = |parameters: &str| {
        let (status, body) = curl(&url(&format!("scan?{parameters}")), &[]);
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    let items = json!([{"key": "a", "reply": "x"}, {"key": "c", "reply": "xx"}]);
    assert_eq!(scan("end=d"), (200, json!({"items": items, "cursor": null})));
    assert_eq!(scan("limit=2"), (200, json!({"items": items, "cursor": "6300"})));
    let (status, failure) = scan("cursor=6300");
    assert_eq!((status, &failure["key"], &failure["detail"]), (409, &json!("d"), &json!(-1)));
    assert_eq!(scan("start=e").1["cursor"], "6600");
    assert_eq!(scan("limit=0").0, 400);
    node.terminate();
}
