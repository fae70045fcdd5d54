//! A program with its own routes and commands. It runs in copies of this test's binary.

use std::process::{Command as Shell, ExitCode};
use std::{env, fs};

use ranges_server::Program;
use ranges_server::axum::Router;
use ranges_server::axum::routing::get;
use ranges_server::clap::{Arg, Command as Subcommand};
use test_support::ports::port_with;
use test_support::process::{Process, run};

use crate::node::{curl, secret};
use crate::service::{Command, Store};

/// The arguments of the program, in a copy of the test.
const ARGUMENTS: &str = "PROGRAM_ARGUMENTS";

fn program() -> Program<Store> {
    let announce = Subcommand::new("announce").arg(Arg::new("text").required(true));
    Program::new(Store)
        .routes(|store| {
            let motd = async move || store.read("motd", ()).await.unwrap().unwrap_or_default();
            Router::new().route("/motd", get(motd))
        })
        .routes(|store| {
            let clear = async move || store.delete_keys(..).await.unwrap_err().to_string();
            Router::new().route("/clear", get(clear))
        })
        .operator_routes(|_, _| Router::new().route("/private", get(async || "for operators")))
        .command(announce, |matches, store| {
            let text = matches.get_one::<String>("text").unwrap().clone();
            Ok(store.write("motd", Command::Put(text)).wait().map(drop)?)
        })
        .node(|builder, _| Ok(builder.engine_config(|engine| engine.segment_bytes = 16 << 20)))
}

#[test]
fn own_routes_and_commands_use_the_tokens_of_the_server() {
    if let Ok(arguments) = env::var(ARGUMENTS) {
        return assert_eq!(program().run_with(arguments.split(' ')), ExitCode::SUCCESS);
    }
    let Some(_) = test_support::find("curl") else { return };
    let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
    let tokens = "client_token_file = 'client'\noperator_token_file = 'operator'";
    let config = format!("node = 1\ndata = 'data'\n{tokens}\nnodes.1 = '127.0.0.1:{}'", port + 100);
    fs::write(dir.path().join("node.toml"), config).unwrap();
    crate::node::run(dir.path(), "generate secret client operator").unwrap();
    let [client, operator] =
        ["client", "operator"].map(|it| format!(":{}", secret(dir.path(), it)));
    let command = |line: &str| {
        let mut command = Shell::new(env::current_exe().unwrap());
        command.args(test_support::own_arguments()).current_dir(&dir);
        command.env(ARGUMENTS, format!("{line} --config node.toml"));
        command
    };
    let mut node = Process::spawn(command("start"), &dir.path().join("node.log"));
    node.wait_for_output("is up");

    run(&mut command("announce hello"));
    let send =
        |path, user: &str| curl(&format!("http://127.0.0.1:{}{path}", port + 200), &["-u", user]);
    assert!(send("/clear", &client).1.contains("needs an operator's token"));
    assert_eq!(send("/motd", &client), (200, "hello".to_owned()));
    assert_eq!([send("/motd", ":none").0, send("/private", &client).0], [401, 403]);
    assert_eq!(send("/private", &operator), (200, "for operators".to_owned()));
    node.terminate();
}
