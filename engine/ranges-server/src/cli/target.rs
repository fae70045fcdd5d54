//! How a command finds a running node, and proves who runs it.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::Args;
use engine::{Address, NodeTls};
use ranges::remote::{ConnectOptions, connect};
use ranges::{Client, Service};

use super::start::DEV_PORT;
use crate::Result;
use crate::settings::{Choice, PORT_OFFSET, Settings, read_token};

// This is no doc comment, because it would become the description of a command. Without any flag,
// the target is the first node of `dev`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Target {
    /// Configuration file of the cluster, for a node's address, the token and the CA
    #[arg(long, global = true, env = "RANGES_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Node of that file to connect to [default: this machine's, or the first]
    #[arg(long, global = true, env = "RANGES_NODE", value_name = "ID")]
    node: Option<u64>,
    /// HTTP address of a node [default: that of --config, or of `dev`]
    #[arg(long, global = true, env = "RANGES_HTTP", value_name = "HOST:PORT")]
    http: Option<Address>,
    /// Address of a node for Rust clients, which a program's own commands use [default: likewise]
    #[arg(long, global = true, env = "RANGES_ADDRESS", value_name = "HOST:PORT")]
    address_for_clients: Option<Address>,
    /// File with an operator's token
    #[arg(long, global = true, env = "RANGES_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Use TLS, and trust the authorities in this file
    #[arg(long, global = true, env = "RANGES_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Certificate, if the nodes require one
    #[arg(long, global = true, requires = "tls_key", value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert
    #[arg(long, global = true, requires = "tls_cert", value_name = "FILE")]
    tls_key: Option<PathBuf>,
}

/// A target whose defaults are filled in.
pub(super) struct Endpoint {
    pub(super) http: Address,
    pub(super) token: Option<String>,
    client: Address,
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
}

impl Target {
    pub(super) fn endpoint(&self) -> Result<Endpoint> {
        let read = |path: &PathBuf| Settings::read(path, Choice::Any(self.node));
        let settings = self.config.as_ref().map(read).transpose()?;
        let of_dev = |port| Address::Ip((Ipv4Addr::LOCALHOST, port).into());
        let [client, http] = match &settings {
            Some(settings) => settings.reachable_at(),
            None => [DEV_PORT, DEV_PORT + 2 * PORT_OFFSET].map(of_dev),
        };
        let own_tls = settings.as_ref().and_then(Settings::client_tls);
        let cluster_ca = settings.as_ref().and_then(|it| Some(it.config.tls.clone()?.ca));
        // `generate certs` puts the CA beside the certificates.
        let generated_ca = own_tls.as_ref().map(|tls| tls.cert.with_file_name("ca.pem"));
        let own_ca = cluster_ca.or(generated_ca.filter(|path| path.exists()));
        let ca = self.ca.clone().or(own_ca.filter(|_| own_tls.is_some()));
        if own_tls.is_some() && ca.is_none() {
            return Err("the node uses TLS; name the CA of its certificate with --ca".into());
        }
        let own_identity = own_tls.filter(|tls| tls.ca.is_some()).map(|tls| (tls.cert, tls.key));
        let token_file = self.token_file.as_ref();
        let token_file = token_file.or_else(|| settings.as_ref()?.operator_token_file());
        Ok(Endpoint {
            http: self.http.clone().unwrap_or(http),
            token: token_file.map(|path| read_token(path)).transpose()?,
            client: self.address_for_clients.clone().unwrap_or(client),
            ca,
            identity: self.tls_cert.clone().zip(self.tls_key.clone()).or(own_identity),
        })
    }

    /// Returns the peer address that the configuration file has for a node.
    pub(super) fn peer_address(&self, node: u64) -> Option<Address> {
        Settings::read(self.config.as_ref()?, Choice::Any(self.node)).ok()?.config.address_of(node)
    }

    pub(crate) fn client<S: Service>(&self) -> Result<Client<S>> {
        if self.http.is_some() && self.address_for_clients.is_none() {
            return Err("this command does not use HTTP; pass --address-for-clients".into());
        }
        let Endpoint { client, token, ca, identity, .. } = self.endpoint()?;
        let mut options = ConnectOptions::new().token(token.unwrap_or_default());
        options = ca.into_iter().fold(options, ConnectOptions::tls_ca);
        options = identity.into_iter().fold(options, |it, (cert, key)| it.tls_identity(cert, key));
        Ok(connect(&client.to_string(), options).wait()?)
    }
}

impl Endpoint {
    pub(super) fn load_tls(&self) -> Result<Option<NodeTls>> {
        let names = Vec::from_iter(self.http.name().map(str::to_owned));
        let load = |ca| NodeTls::load(ca, self.identity.as_ref(), &names);
        Ok(self.ca.as_deref().map(load).transpose()?)
    }
}
