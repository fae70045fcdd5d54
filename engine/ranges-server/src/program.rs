//! A service with its name, routes and commands.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use axum::Router;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _, Subcommand as _};
use ranges::{Admin, Client, Config, NodeBuilder, Service};
use server_common::text::printable;

use crate::cli::{Builtin, Target};
use crate::server::Parts;
use crate::settings::InvalidSettings;
use crate::{CommandError, Result};

type Handler<S> = Box<dyn FnOnce(&ArgMatches, Client<S>) -> Result>;

/// A server program that can be extended. [`run`](crate::run) is the same without extensions.
///
/// ```no_run
/// use ranges::kv::KeyValue;
/// use ranges_server::axum::{Router, routing::get};
/// use ranges_server::{Program, clap::Command};
///
/// fn main() -> std::process::ExitCode {
///     Program::new(KeyValue)
///         .routes(|kv| {
///             let motd = async move || kv.get("motd").await.ok().flatten().unwrap_or_default();
///             Router::new().route("/motd", get(motd))
///         })
///         .command(Command::new("greet").about("Set the message of the day"), |_, kv| {
///             Ok(kv.put("motd", "hello").wait().map(drop)?)
///         })
///         .run()
/// }
/// ```
#[must_use = "call `run`"]
pub struct Program<S: Service> {
    parts: Parts<S>,
    commands: Vec<(Command, Handler<S>)>,
}

impl<S: Service> Program<S> {
    /// Creates a program that is named after its executable.
    pub fn new(service: S) -> Self {
        let path = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&path).file_name().and_then(|name| name.to_str()).unwrap_or("ranges");
        let parts = Parts {
            name: name.to_owned(),
            service: Arc::new(service),
            client_routes: Vec::new(),
            operator_routes: Vec::new(),
            adjust: Box::new(|builder, _| Ok(builder)),
        };
        Self { parts, commands: Vec::new() }
    }

    /// Sets the name in messages, metrics and generated files. Set it if the executable may be
    /// renamed, so that the metrics keep their names.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.parts.name = name.into();
        self
    }

    /// Adds HTTP routes for clients and operators. `routes` is called for each node, with a
    /// [restricted](Client::restricted) client.
    ///
    /// They share one thread with the built-in routes, so they must not block. They must not use
    /// the paths of those: `/`, `/v1/…`, `/metrics` and the probes.
    pub fn routes(mut self, routes: impl Fn(Client<S>) -> Router + 'static) -> Self {
        self.parts.client_routes.push(Box::new(routes));
        self
    }

    /// Like [`Program::routes`], for operators only. A call of [`Admin`] blocks, so make it in
    /// `tokio::task::spawn_blocking`.
    pub fn operator_routes(
        mut self,
        routes: impl Fn(Client<S>, Admin) -> Router + 'static,
    ) -> Self {
        self.parts.operator_routes.push(Box::new(routes));
        self
    }

    /// Adds a command, whose `handler` gets a client of a running cluster. The command also gets
    /// the flags with which `status` finds the cluster.
    pub fn command(
        mut self,
        command: Command,
        handler: impl FnOnce(&ArgMatches, Client<S>) -> Result<(), CommandError> + 'static,
    ) -> Self {
        self.commands.push((
            Target::augment_args(command.clone()).about(about(&command)),
            Box::new(handler),
        ));
        self
    }

    /// Changes the builder of each node before its start, for example to use another database.
    pub fn node(
        mut self,
        adjust: impl Fn(NodeBuilder<S>, &Config) -> Result<NodeBuilder<S>, CommandError> + 'static,
    ) -> Self {
        self.parts.adjust = Box::new(adjust);
        self
    }

    /// Runs the command that the process was started with. The exit code is 2 after a mistake in
    /// the command line or the configuration, and 1 after any other failure.
    #[must_use = "return it from `main`"]
    pub fn run(self) -> ExitCode {
        self.run_with(std::env::args_os().skip(1))
    }

    /// Like [`Program::run`], with these arguments after the program's name.
    #[must_use = "return it from `main`"]
    pub fn run_with(self, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> ExitCode {
        let name = self.parts.name.clone();
        let arguments =
            [name.clone().into()].into_iter().chain(arguments.into_iter().map(Into::into));
        let matches = match self.definition().try_get_matches_from(arguments) {
            Ok(matches) => matches,
            Err(error) => {
                // The reader of the help may have exited.
                let _ = error.print();
                return ExitCode::from(if error.use_stderr() { 2 } else { 0 });
            }
        };
        let Err(error) = self.dispatch(&matches) else { return ExitCode::SUCCESS };
        let lines = Vec::from_iter(error.to_string().lines().map(printable));
        eprintln!("{name}: {}", lines.join("\n"));
        ExitCode::from(if error.is::<InvalidSettings>() { 2 } else { 1 })
    }

    fn definition(&self) -> Command {
        let own = self.commands.iter().map(|(command, _)| command.clone());
        Builtin::augment_subcommands(Command::new(self.parts.name.clone()))
            .subcommands(own)
            .about("A sharded, replicated service")
            .version(format!("service version {}", S::VERSION))
            .subcommand_required(true)
            .arg_required_else_help(true)
    }

    fn dispatch(self, matches: &ArgMatches) -> Result {
        for (command, handler) in self.commands {
            if let Some(own) = matches.subcommand_matches(command.get_name()) {
                return handler(own, Target::from_arg_matches(own)?.client()?);
            }
        }
        Builtin::from_arg_matches(matches)?.run(&self.parts)
    }
}

impl<S: Service> std::fmt::Debug for Program<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Program").field("name", &self.parts.name).finish_non_exhaustive()
    }
}

/// Adding arguments replaces the description with theirs.
fn about(command: &Command) -> clap::builder::StyledStr {
    command.get_about().cloned().unwrap_or_default()
}
