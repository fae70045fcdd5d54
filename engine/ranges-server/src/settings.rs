//! The configuration file: the settings of [`Config`], and those of the server around it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::{Address, ClientTlsFiles};
use ranges::Config;
use ranges::remote::bare::{Role, Trust, check_tokens};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use server_common::config_file::{self, Place};
use server_common::values::any_format::{boolean, number};
use server_common::values::duration;
use server_common::{ordinal, password, ports, secret};
use toml::{Table, Value};

/// By default, the port for remote clients lies this far below the peer port, and HTTP above it.
pub(crate) const PORT_OFFSET: u16 = 100;
/// The default of `trim_heap`. Unlike a library, the server owns the heap of its process.
const TRIMS_HEAP: bool = true;
const NODE_PLACEHOLDER: &str = "{node}";
const OWN_KEYS: [&str; 13] = [
    "node_from_hostname",
    "listen_client",
    "listen_http",
    "client_token_file",
    "operator_token_file",
    "insecure_clients",
    "client_tls",
    "client_connections_max",
    "http_connections_max",
    "backup_dir",
    "backup_interval",
    "backup_keep",
    "backup_nodes",
];
/// The keys of [`Config`] that its defaults leave out.
const OPTIONAL_KEYS: [&str; 5] = ["auto_join", "listen", "zone", "tls", "cluster_secret_file"];

/// A mistake that a restart does not fix.
#[derive(Debug)]
pub(crate) struct InvalidSettings(pub(crate) String);

impl std::fmt::Display for InvalidSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidSettings {}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ServerSettings {
    #[serde(deserialize_with = "boolean")]
    node_from_hostname: bool,
    listen_client: Option<SocketAddr>,
    listen_http: Option<SocketAddr>,
    client_token_file: Files,
    operator_token_file: Files,
    #[serde(deserialize_with = "boolean")]
    insecure_clients: bool,
    client_tls: Option<TlsFiles>,
    #[serde(deserialize_with = "number")]
    pub(crate) client_connections_max: usize,
    #[serde(deserialize_with = "number")]
    pub(crate) http_connections_max: usize,
    backup_dir: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    backup_interval: Duration,
    #[serde(deserialize_with = "number")]
    backup_keep: usize,
    backup_nodes: Option<Vec<u64>>,
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self {
            node_from_hostname: false,
            listen_client: None,
            listen_http: None,
            client_token_file: Files::Many(Vec::new()),
            operator_token_file: Files::Many(Vec::new()),
            insecure_clients: false,
            client_tls: None,
            client_connections_max: 10_000,
            http_connections_max: 4096,
            backup_dir: None,
            backup_interval: Duration::from_hours(24),
            backup_keep: 7,
            backup_nodes: None,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected a path, or a list of paths")]
enum Files {
    One(PathBuf),
    Many(Vec<PathBuf>),
}

impl Files {
    fn paths(&self) -> &[PathBuf] {
        match self {
            Self::One(path) => std::slice::from_ref(path),
            Self::Many(paths) => paths,
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsFiles {
    cert: PathBuf,
    key: PathBuf,
    ca: Option<PathBuf>,
}

/// The scheduled backups of one node.
#[derive(Clone, Debug)]
pub(crate) struct BackupSettings {
    pub(crate) directory: Option<PathBuf>,
    pub(crate) interval: Duration,
    pub(crate) keep: usize,
    pub(crate) takes_turns: bool,
}

/// The settings of one node.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) config: Config,
    pub(crate) server: ServerSettings,
}

/// How a command chooses among the nodes of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Choice {
    /// The node that is given, or that the file names.
    Own(Option<u64>),
    /// Likewise, or else the lowest.
    Any(Option<u64>),
}

impl Settings {
    /// Returns the defaults of the server.
    pub(crate) fn new(mut config: Config) -> Self {
        config.trim_heap = TRIMS_HEAP;
        Self { config, server: ServerSettings::default() }
    }

    pub(crate) fn read(path: &Path, choice: Choice) -> Result<Self, InvalidSettings> {
        let text = config_file::read(path).map_err(|error| error.to_string());
        let settings = text.and_then(|text| Self::parse(&text, choice));
        settings.map_err(|cause| InvalidSettings(format!("{}: {cause}", path.display())))
    }

    fn parse(text: &str, choice: Choice) -> Result<Self, String> {
        let mut table: Table = text.parse().map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = 1 + text.get(..offset).unwrap_or_default().matches('\n').count();
            config_file::explain(text, offset, error.message(), find)
                .unwrap_or_else(|| format!("line {line}: {}", error.message()))
        })?;
        // Any key of this table is unknown to serde, so it would be taken for a wrong ID.
        let mut listed = table.get("nodes").and_then(Value::as_table).into_iter().flatten();
        if let Some((key, _)) = listed.find(|(key, _)| find(key).is_some()) {
            return Err(explain(text, &format!("unknown field `{key}`")));
        }
        let node = choose_node(text, &table, choice)?;
        table.insert("node".to_owned(), node.to_string().into());
        table.entry("trim_heap").or_insert(TRIMS_HEAP.into());
        table.iter_mut().for_each(|(_, value)| replace_placeholder(value, node));
        let (own, rest) = table.into_iter().partition(|(key, _)| OWN_KEYS.contains(&&**key));
        let settings = Self { config: convert(text, rest)?, server: convert(text, own)? };
        settings.config.validate().map_err(|error| error.to_string())?;
        settings.validate().map(|()| settings)
    }

    fn validate(&self) -> Result<(), String> {
        let server = &self.server;
        if self.has_client_tokens() && server.operator_token_file.paths().is_empty() {
            return Err("`client_token_file` needs `operator_token_file`; set that too".into());
        }
        for (key, value, min) in [
            ("client_connections_max", server.client_connections_max, 1),
            ("http_connections_max", server.http_connections_max, 4),
            ("backup_keep", server.backup_keep, 1),
        ] {
            if value < min {
                return Err(format!("`{key}` is {value}; expected at least {min}"));
            }
        }
        if server.backup_interval < Duration::from_secs(1) {
            let interval = server.backup_interval;
            return Err(format!("`backup_interval` is {interval:?}; expected at least 1s"));
        }
        if server.backup_dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
            return Err("`backup_dir` is empty; set it to a directory, or remove it".into());
        }
        let mut backup_nodes = server.backup_nodes.iter().flatten();
        if let Some(node) = backup_nodes.find(|node| self.config.address_of(**node).is_none()) {
            return Err(format!("`backup_nodes` has node {node}, which `nodes` lacks"));
        }
        let peer = self.peer_address().port();
        let has_room = peer > PORT_OFFSET && peer <= u16::MAX - PORT_OFFSET;
        if !has_room && (server.listen_client.is_none() || server.listen_http.is_none()) {
            return Err(format!("the peer port is {peer}; set `listen_client` and `listen_http`"));
        }
        Ok(())
    }

    fn has_client_tokens(&self) -> bool {
        !self.server.client_token_file.paths().is_empty()
    }

    /// An error names the command of `program` that creates a token.
    pub(crate) fn read_tokens(
        &self,
        program: &str,
    ) -> Result<Vec<(String, Role)>, InvalidSettings> {
        let mut tokens = Vec::new();
        for (key, files, role) in [
            ("client_token_file", &self.server.client_token_file, Role::Client),
            ("operator_token_file", &self.server.operator_token_file, Role::Operator),
        ] {
            let remedy = format!("create a token with `{program} generate secret FILE`");
            let refuse = |cause| InvalidSettings(format!("`{key}`: {cause}; {remedy}"));
            for path in files.paths() {
                tokens.push((read_token(path).map_err(refuse)?, role));
                check_tokens(&tokens).map_err(|it| refuse(format!("{}: {it}", path.display())))?;
            }
        }
        Ok(tokens)
    }

    pub(crate) fn trust(&self) -> Trust {
        let has_client_ca = self.server.client_tls.as_ref().is_some_and(|tls| tls.ca.is_some());
        Trust { has_client_ca, is_insecure: self.server.insecure_clients }
    }

    pub(crate) fn operator_token_file(&self) -> Option<&PathBuf> {
        self.server.operator_token_file.paths().first()
    }

    pub(crate) fn client_tls(&self) -> Option<ClientTlsFiles> {
        self.server.client_tls.clone().map(|TlsFiles { cert, key, ca }| ClientTlsFiles {
            cert,
            key,
            ca,
        })
    }

    pub(crate) fn peer_address(&self) -> Address {
        let own = self.config.address_of(self.config.node);
        own.unwrap_or_else(|| unreachable!("a valid `Config` has its own address"))
    }

    /// Returns the addresses to bind for peers, remote clients and HTTP. May resolve a name.
    pub(crate) fn listen(&self) -> [SocketAddr; 3] {
        let own = self.peer_address();
        let peer = self.config.listen.unwrap_or_else(|| own.listen_addr());
        let is_public = self.has_client_tokens() || self.server.insecure_clients;
        let ip: IpAddr = if is_public { peer.ip() } else { Ipv4Addr::LOCALHOST.into() };
        let client = (ip, own.port().saturating_sub(PORT_OFFSET)).into();
        let http = (ip, own.port().saturating_add(PORT_OFFSET)).into();
        [peer, self.server.listen_client.unwrap_or(client), self.server.listen_http.unwrap_or(http)]
    }

    /// Returns the addresses at which a tool reaches the node's remote clients' port, and HTTP.
    pub(crate) fn reachable_at(&self) -> [Address; 2] {
        let [_, client, http] = self.listen();
        let host = self.peer_address();
        [client, http].map(|bound| match &host {
            // Its certificate has the name, and the node may run on another machine.
            Address::Name(name, _) if !bound.ip().is_loopback() => {
                Address::Name(name.clone(), bound.port())
            }
            host => Address::Ip(bound).or_host_of(host),
        })
    }

    /// Returns the warnings about the ports. Fails if two conflict, or if the peer port is open.
    pub(crate) fn check_ports(&self, program: &str) -> Result<Vec<String>, InvalidSettings> {
        let [peer, client, http] = self.listen();
        for (one, other) in [(peer, client), (peer, http), (client, http)] {
            if ports::conflict(one, other) {
                let remedy = "change `listen_client` or `listen_http`";
                return Err(InvalidSettings(format!("{one} is used twice; {remedy}")));
            }
        }
        let Config { tls, cluster_secret_file, insecure_peers, .. } = &self.config;
        let is_allowed = tls.is_some() || cluster_secret_file.is_some() || *insecure_peers;
        secret::check_peer_port(program, peer, is_allowed)
            .map_err(|refusal| InvalidSettings(refusal.to_string()))?;
        let is_public = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
        let open_peer = Some(peer).filter(|peer| *insecure_peers && is_public(peer));
        let open_peer = open_peer.map(|peer| open_port_warning("insecure_peers", peer));
        let of_clients = [client, http].into_iter().filter(is_public);
        let of_clients = of_clients.filter_map(|address| self.client_port_warning(address));
        Ok(open_peer.into_iter().chain(of_clients).collect())
    }

    fn client_port_warning(&self, address: SocketAddr) -> Option<String> {
        let Trust { has_client_ca, is_insecure } = self.trust();
        if self.has_client_tokens() || has_client_ca {
            let warning = format!("tokens reach {address} unencrypted; set [client_tls]");
            return self.server.client_tls.is_none().then_some(warning);
        }
        Some(match is_insecure {
            true => open_port_warning("insecure_clients", address),
            false => format!(
                "{address} refuses the clients of other machines; set `client_token_file` and \
                 `operator_token_file`"
            ),
        })
    }

    pub(crate) fn backups(&self) -> BackupSettings {
        let Self { config, server } = self;
        BackupSettings {
            directory: server.backup_dir.clone(),
            interval: server.backup_interval,
            keep: server.backup_keep,
            takes_turns: server.backup_nodes.as_ref().is_none_or(|it| it.contains(&config.node)),
        }
    }
}

fn open_port_warning(setting: &str, address: SocketAddr) -> String {
    format!("`{setting}` is set, so anyone who reaches {address} can read and change all data")
}

/// Reads a file with one token. HTTP drops the spaces around it, and takes only ASCII.
pub(crate) fn read_token(path: &Path) -> Result<String, String> {
    let failed =
        |cause: &str| format!("{}: {}", path.display(), cause.replace("password", "token"));
    let text = password::read(path).map_err(|cause| failed(&cause))?;
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(failed(
            "a token has only ASCII letters, digits and punctuation, and no spaces",
        ));
    }
    Ok(token.to_owned())
}

fn choose_node(text: &str, table: &Table, choice: Choice) -> Result<u64, String> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Identity {
        #[serde(deserialize_with = "server_common::values::optional_number")]
        node: Option<u64>,
        #[serde(deserialize_with = "boolean")]
        node_from_hostname: bool,
    }
    let Identity { node, node_from_hostname } = convert(text, table.clone())?;
    let (Choice::Own(given) | Choice::Any(given)) = choice;
    let own = match given.or(node) {
        Some(node) => Ok(node),
        None if node_from_hostname => ordinal::own_node(),
        None => Err("the node's ID is missing; pass --node, or set `node`".to_owned()),
    };
    let listed = table.get("nodes").and_then(Value::as_table).into_iter().flat_map(Table::keys);
    let lowest = listed.filter_map(|id| id.parse().ok()).min().unwrap_or(1);
    own.or_else(|cause| matches!(choice, Choice::Any(_)).then_some(lowest).ok_or(cause))
}

fn replace_placeholder(value: &mut Value, node: u64) {
    match value {
        Value::String(text) => *text = text.replace(NODE_PLACEHOLDER, &node.to_string()),
        Value::Array(values) => values.iter_mut().for_each(|it| replace_placeholder(it, node)),
        Value::Table(table) => table.iter_mut().for_each(|it| replace_placeholder(it.1, node)),
        _ => {}
    }
}

fn convert<T: DeserializeOwned>(text: &str, table: Table) -> Result<T, String> {
    // The second line of the error names the key.
    table.try_into().map_err(|error| explain(text, &error.to_string().trim().replace('\n', " ")))
}

fn explain(text: &str, message: &str) -> String {
    let Some(rest) = message.strip_prefix("unknown field ") else { return message.to_owned() };
    let misplaced = config_file::explain(text, 0, message, find);
    misplaced.map(|cause| cause.replace("[[nodes]]", "[nodes]")).unwrap_or_else(|| {
        let key = rest.split(", expected").next().unwrap_or(rest);
        format!("unknown setting {key}; the manual's SERVER.md and OPERATIONS.md list them")
    })
}

/// Returns the place of the setting with this name.
fn find(name: &str) -> Option<Place> {
    let defaults = Table::try_from(Config::new(1, "", [])).ok()?;
    if defaults.contains_key(name) || OWN_KEYS.contains(&name) || OPTIONAL_KEYS.contains(&name) {
        return Some(Place::TopLevel(name.to_owned()));
    }
    let is_placement = defaults.get("placement")?.get(name).is_some();
    is_placement.then(|| Place::Table("[placement]", name.to_owned()))
}

#[cfg(test)]
mod tests;
