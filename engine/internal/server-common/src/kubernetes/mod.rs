//! The Kubernetes manifests and the seccomp profile of the servers.

mod sizing;

use clap::{Args, value_parser};

pub use self::sizing::{Sizing, SizingRules};
use crate::values::parse_size;

/// The seccomp profile that the manifests name. Unlike the runtimes' defaults, it allows io_uring.
pub const SECCOMP_PROFILE: &str = include_str!("seccomp.json");

/// Kubernetes appends 11 characters to the name of a StatefulSet, in a label of at most 63.
const NAME_BYTES_MAX: usize = 52;
const MIB: u64 = 1 << 20;

/// The arguments of `generate kubernetes`.
#[derive(Clone, Debug, Args)]
pub struct ManifestOptions {
    /// Container image that has this program on its PATH
    #[arg(long, value_parser = parse_image)]
    image: String,
    /// Name of the StatefulSet, and prefix of the other objects [default: the program's name]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Namespace of all objects
    #[arg(long, default_value = "default", value_parser = parse_namespace)]
    namespace: String,
    /// Number of pods, at least 3
    #[arg(long, default_value_t = 3, value_name = "N")]
    #[arg(value_parser = value_parser!(u16).range(3..))]
    nodes: u16,
    /// CPUs per pod
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    cpus: u8,
    /// Memory per pod
    #[arg(long, default_value = "4GiB", value_name = "BYTES", value_parser = parse_capacity)]
    memory: u64,
    /// Size of each pod's volume [default: what a full node and its backups need, at least 32GiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_capacity)]
    storage: Option<u64>,
    /// DNS domain of the Kubernetes cluster
    #[arg(long, default_value = "cluster.local", value_name = "DOMAIN")]
    #[arg(value_parser = parse_domain)]
    cluster_domain: String,
}

/// The keys in which a configuration file has its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schema {
    /// That of FlareDB and ChainFire: `nodes` is a list with peer and client addresses.
    NodeList,
    /// That of `ranges`: `nodes` is a table of peer addresses by ID.
    NodeTable,
}

/// The parts of the manifests that differ between the servers. Texts may use the placeholders of
/// `manifests.yaml`, such as `@DOMAIN@`.
#[derive(Debug)]
pub struct Workload<'a> {
    /// The name of the binary.
    pub program: &'a str,
    /// The form of the configuration file.
    pub schema: Schema,
    /// The number of entries in the `nodes` setting.
    pub founders: u16,
    /// The port for other nodes.
    pub peer_port: u16,
    /// The port for clients.
    pub client_port: u16,
    /// The names and numbers of further ports.
    pub other_ports: &'a [(&'a str, u16)],
    /// The port and the scheme of the probes.
    pub probes: (u16, &'a str),
    /// Further top-level lines of the configuration file.
    pub settings: &'a str,
    /// The container's further variables, as the YAML key `env` with its list, or nothing.
    pub environment: &'a str,
    /// The Secrets to mount. `tls` stands for the Secret `NAME-tls` at `/etc/PROGRAM/tls`.
    pub secrets: &'a [&'a str],
}

impl ManifestOptions {
    /// Returns the number of pods.
    #[must_use]
    pub fn nodes(&self) -> u16 {
        self.nodes
    }

    /// Returns the CPUs of a pod.
    #[must_use]
    pub fn cpus(&self) -> u8 {
        self.cpus
    }

    /// Returns the memory limit of a pod, in MiB.
    #[must_use]
    fn memory_mib(&self) -> u64 {
        self.memory / MIB
    }

    /// Returns the manifests, as a stream of YAML documents. To fit the settings and the volume to
    /// the pods, call [`Self::size`] instead.
    #[must_use]
    pub fn render(&self, workload: &Workload<'_>) -> String {
        // Unlike a program, an object has neither underscores nor capitals in its name.
        let label = workload.program.to_ascii_lowercase().replace(['_', '.'], "-");
        let name = self.name.as_deref().unwrap_or(&label);
        let storage_mib = self.storage.map_or(sizing::STORAGE_MIB, |bytes| bytes / MIB);
        let values = [
            ("@PROGRAM@", workload.program.to_owned()),
            ("@CONTAINER@", label.clone()),
            ("@NAME@", name.to_owned()),
            ("@NAMESPACE@", self.namespace.clone()),
            ("@DOMAIN@", format!("{name}.{}.svc.{}", self.namespace, self.cluster_domain)),
            ("@PEER_PORT@", workload.peer_port.to_string()),
            ("@CLIENT_PORT@", workload.client_port.to_string()),
            ("@PROBE_PORT@", workload.probes.0.to_string()),
            ("@PROBE_SCHEME@", workload.probes.1.to_owned()),
            ("@REPLICAS@", self.nodes.to_string()),
            ("@CPUS@", self.cpus.to_string()),
            ("@MEMORY@", format!("{}Mi", self.memory_mib())),
            ("@STORAGE@", format!("{storage_mib}Mi")),
            ("@IMAGE@", self.image.clone()),
        ];
        let mut text = String::new();
        for line in include_str!("manifests.yaml").lines() {
            let (indent, content) = line.split_at(line.len() - line.trim_start().len());
            for expanded in workload.expand(content) {
                text += &format!("{indent}{expanded}\n");
            }
        }
        values.iter().fold(text, |text, (placeholder, value)| text.replace(*placeholder, value))
    }
}

impl Schema {
    fn listen_settings(self) -> &'static str {
        match self {
            Self::NodeList => {
                "listen_peer = \"0.0.0.0:@PEER_PORT@\"\n\
                 listen_client = \"0.0.0.0:@CLIENT_PORT@\"\n\
                 on_wal_corruption = \"repair\""
            }
            Self::NodeTable => {
                "listen = \"0.0.0.0:@PEER_PORT@\"\nlisten_client = \"0.0.0.0:@CLIENT_PORT@\""
            }
        }
    }
}

impl Workload<'_> {
    /// Returns the lines that a line of the template stands for.
    fn expand(&self, line: &str) -> Vec<String> {
        let all_ports = [&[("client", self.client_port)], self.other_ports].concat();
        let ports = |key: &str| -> Vec<String> {
            let entry = |(name, port): &(&str, u16)| format!("- {{ name: {name}, {key}: {port} }}");
            all_ports.iter().map(entry).collect()
        };
        let founder = |ordinal: u16| {
            let (id, host) = (ordinal + 1, format!("@NAME@-{ordinal}.@DOMAIN@"));
            let [peer, client] = ["PEER", "CLIENT"].map(|port| format!("{host}:@{port}_PORT@"));
            match self.schema {
                Schema::NodeList => {
                    format!(r#"  {{ id = {id}, peer = "{peer}", client = "{client}" }},"#)
                }
                Schema::NodeTable => format!(r#"nodes.{id} = "{peer}""#),
            }
        };
        let mount = |name: &&str| {
            format!("- {{ name: {name}, mountPath: /etc/@PROGRAM@/{name}, readOnly: true }}")
        };
        let volume =
            |name: &&str| format!("- {{ name: {name}, secret: {{ secretName: @NAME@-{name} }} }}");
        match line {
            "@SETTINGS@" => self.settings.lines().map(str::to_owned).collect(),
            // The template has begun the list.
            "@ENVIRONMENT@" => {
                self.environment.lines().filter(|it| *it != "env:").map(str::to_owned).collect()
            }
            "@LISTEN@" => self.schema.listen_settings().lines().map(str::to_owned).collect(),
            "@NODES@" if self.schema == Schema::NodeList => {
                let founders = (0..self.founders).map(founder);
                ["nodes = [".to_owned()].into_iter().chain(founders).chain(["]".into()]).collect()
            }
            "@NODES@" => (0..self.founders).map(founder).collect(),
            "@SERVICE_PORTS@" => ports("port"),
            "@CONTAINER_PORTS@" => ports("containerPort"),
            "@POLICY_PORTS@" => all_ports
                .iter()
                .map(|(_, port)| format!("- {{ port: {port}, protocol: TCP }}"))
                .collect(),
            "@SECRET_MOUNTS@" => self.secrets.iter().map(mount).collect(),
            "@SECRET_VOLUMES@" => self.secrets.iter().map(volume).collect(),
            _ => vec![line.to_owned()],
        }
    }
}

type Parsed<T> = Result<T, &'static str>;

fn is_label(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}

fn parse_name(text: &str) -> Parsed<String> {
    let is_valid =
        is_label(text) && text.len() <= NAME_BYTES_MAX && text.starts_with(char::is_alphabetic);
    let expected = "expected up to 52 lower-case letters, digits and inner hyphens, a letter first";
    is_valid.then(|| text.to_owned()).ok_or(expected)
}

fn parse_namespace(text: &str) -> Parsed<String> {
    let expected = "expected up to 63 lower-case letters, digits and inner hyphens";
    is_label(text).then(|| text.to_owned()).ok_or(expected)
}

fn parse_domain(text: &str) -> Parsed<String> {
    let expected = "expected a lower-case DNS name, such as cluster.local";
    text.split('.').all(is_label).then(|| text.to_owned()).ok_or(expected)
}

fn parse_image(text: &str) -> Parsed<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@[]".contains(&byte);
    let is_valid = !text.is_empty() && text.bytes().all(is_allowed);
    is_valid.then(|| text.to_owned()).ok_or("expected an image, such as registry.example/db:1")
}

fn parse_capacity(text: &str) -> Parsed<u64> {
    let bytes: u64 = parse_size(text)?;
    if bytes >= 512 * MIB { Ok(bytes) } else { Err("expected at least 512MiB") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_kubernetes_would_refuse_are_refused() {
        assert!(parse_name("db-2").is_ok() && parse_namespace("2nd").is_ok());
        for name in ["", "2nd", "DB", "db-", "a.b", "a\"b", "a".repeat(53).as_str()] {
            assert!(parse_name(name).is_err(), "{name}");
        }
        assert!(parse_domain("cluster.local").is_ok() && parse_domain("cluster.").is_err());
        assert!(parse_image("r.example:5000/db@sha256:0a").is_ok() && parse_image("a b").is_err());
        assert_eq!(parse_capacity("4GiB"), Ok(4 << 30));
        assert!(parse_capacity("4").is_err());
    }
}
