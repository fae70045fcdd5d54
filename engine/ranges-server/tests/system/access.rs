//! Whom a node without tokens serves, and which tokens it takes.

use std::fs;
use std::path::Path;

use ranges::remote::{ConnectError, ConnectOptions, ServeOptions, connect};
use ranges::{Config, Error, Failure, Node, StartError};
use test_support::certs::Authority;
use test_support::hosts::Hosts;
use test_support::process::{Process, run as run_tool};
use test_support::wait::wait_for;

use crate::node::{PROGRAM, curl, refusal, run};
use crate::service::Store;

#[test]
fn a_short_token_is_refused() {
    let dir = test_support::temp_dir();
    let (address, long) = (([127, 0, 0, 1], 0).into(), "0123456789abcdef");
    let open = ServeOptions::new(address);
    for (options, cause) in [
        (open.clone().token(""), "a client's token has 0 characters"),
        (open.clone().token(long).operator_token(&long[1..]), "an operator's token has 15"),
        (open.token(long).operator_token(long), "is also an operator's"),
    ] {
        let config = Config::new(1, dir.path().join("data"), [(1, address)]);
        let error = Node::builder(config, Store).serve(options).start().unwrap_err();
        assert!(matches!(&error, StartError::Config(text) if text.contains(cause)), "{error}");
    }

    let tokens = "client_token_file = 'client'\noperator_token_file = 'operator'";
    let config = format!("node = 1\ndata = 'data'\nnodes.1 = '127.0.0.1:7800'\n{tokens}");
    for (name, text) in [("node.toml", &*config), ("client", long), ("operator", "a")] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let error = run(dir.path(), "start --config node.toml --check").unwrap_err();
    assert!(error.starts_with("2: ") && error.contains("at least 16"), "{error}");
    assert!(error.contains("`range-store generate secret FILE`"), "{error}");
}

#[test]
fn without_tokens_only_local_clients_are_served() {
    let Some(curl_path) = test_support::find("curl") else { return };
    let Some(hosts) = Hosts::enter() else { return };
    let (dir, host) = (test_support::temp_dir(), Hosts::peers()[0].ip());
    let start = |settings: &str| {
        let ports = "listen_client = '0.0.0.0:7700'\nlisten_http = '0.0.0.0:7900'";
        let node = format!("node = 1\ndata = 'data'\ncores = 1\nnodes.1 = '{host}:7800'");
        let text = format!("{node}\ninsecure_peers = true\n{ports}\n{settings}");
        fs::write(dir.path().join("node.toml"), text).unwrap();
        let mut command = hosts.at(1, Path::new(PROGRAM));
        command.args(["start", "--config", "node.toml"]).current_dir(&dir);
        let mut process = Process::spawn(command, &dir.path().join("node.log"));
        process.wait_for_output("is up");
        process
    };
    let remote = |options| connect::<Store>(&format!("{host}:7700"), options).wait();
    let get = |path| curl(&format!("http://{host}:7900{path}"), &[]);

    let mut node = start("");
    let error = remote(ConnectOptions::new()).unwrap_err();
    assert!(matches!(&error, ConnectError::Refused(it) if it.contains("`insecure_clients`")));
    for path in ["/v1/read/a", "/v1/status", "/metrics"] {
        assert_eq!(refusal(get(path)), (403, "forbidden".to_owned()));
    }
    wait_for("the probes answer", || get("/readyz").0 == 200);
    let local = ["-s", "--noproxy", "*", "http://127.0.0.1:7900/v1/read/a"];
    assert_eq!(run_tool(hosts.at(1, &curl_path).args(local)), "null\n");
    node.terminate();

    let mut node = start("insecure_clients = true");
    assert_eq!(remote(ConnectOptions::new()).unwrap().read("a", ()).wait(), Ok(None));
    let (_, status) = get("/v1/status");
    for setting in ["insecure_clients", "insecure_peers"] {
        assert!(status.contains(&format!("node 1: `{setting}` is set")), "{status}");
    }
    node.terminate();

    let [cert, key, ca] = Authority::new().write_files(&host.to_string(), dir.path());
    let _node = start(&format!("client_tls = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}"));
    let client = remote(ConnectOptions::new().tls_ca(&ca).tls_identity(&cert, &key)).unwrap();
    assert_eq!(client.read("a", ()).wait(), Ok(None));
    assert!(matches!(client.delete_keys(..).wait(), Err(Error::Failed(Failure::Forbidden(_)))));
    let [cert, key, ca] = [&cert, &key, &ca].map(|path| path.to_str().unwrap());
    let identity = ["--cert", cert, "--key", key, "--cacert", ca];
    let status_of = |path| curl(&format!("https://{host}:7900{path}"), &identity).0;
    assert_eq!(["/v1/read/a", "/v1/status"].map(status_of), [200, 403]);
}
