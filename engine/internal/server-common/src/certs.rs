//! `generate certs`: a CA for the cluster, and a certificate for each node.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, DnsName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, crypto};

use crate::address::{Address, NodeAddresses};
use crate::atomic_file;
use crate::ordinal::JoinPattern;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The CA outlives several generations of node certificates.
const CA_DAYS: u32 = 20 * 365;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The settings of a configuration file that concern certificates.
#[derive(Debug)]
pub struct ClusterNames {
    /// The setting `nodes`.
    pub nodes: Option<Vec<NodeAddresses>>,
    /// The setting `auto_join`.
    pub auto_join: Option<String>,
    /// The setting `tls.domain`, or else the name of the cluster.
    pub domain: Option<String>,
}

/// The arguments of `generate certs`.
#[derive(Clone, Debug, Args)]
pub struct CertsOptions {
    /// Configuration file with the cluster name and the nodes
    #[arg(long, default_value = "node.toml", value_name = "FILE")]
    config: PathBuf,
    /// Directory to write to. A CA and node certificates that are already there are kept
    #[arg(long, default_value = "certs", value_name = "DIR")]
    out: PathBuf,
    /// Domain of the node names, as in `tls.domain` [default: that setting, or the cluster name]
    #[arg(long)]
    domain: Option<String>,
    /// Comma-separated further host names or IP addresses for every node, such as a load balancer's
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    hosts: Vec<String>,
    /// Comma-separated IDs of further nodes, whose host names follow from `auto_join`
    #[arg(long, value_delimiter = ',', value_name = "IDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    joining: Vec<u64>,
    /// Validity of the node certificates, in days
    #[arg(long, default_value_t = 5 * 365, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(CA_DAYS)))]
    days: u32,
    /// Replace the existing node certificates, and keep their keys
    #[arg(long)]
    renew: bool,
}

/// Writes the files, and returns what to do with them. `read` gets the path of the configuration
/// file. `client_tables` names the other settings that the certificates suit.
///
/// # Errors
/// The cause and the remedy.
pub fn write(
    options: &CertsOptions,
    client_tables: &str,
    read: impl FnOnce(&Path) -> Result<ClusterNames>,
) -> Result<String> {
    let values = read(&options.config)?;
    let missing = |key| format!("{} does not set `{key}`", options.config.display());
    let nodes = values.nodes.ok_or_else(|| missing("nodes"))?;
    let nodes = match values.auto_join {
        Some(pattern) => with_joining(nodes, pattern, options)?,
        None if options.joining.is_empty() => nodes,
        None => return Err(format!("{}, which --joining needs", missing("auto_join")).into()),
    };
    let domain = options.domain.clone().or(values.domain).ok_or_else(|| missing("cluster"))?;
    DnsName::try_from(format!("node-1.{domain}")).map_err(|_| {
        format!("`node-1.{domain}` is not a valid certificate name; choose another with --domain")
    })?;
    let out = &options.out;
    fs::create_dir_all(out).map_err(|error| format!("cannot create {}: {error}", out.display()))?;
    let ca = Authority::open(out)?;
    let mut report = String::new();
    for node in &nodes {
        let path = out.join(format!("node-{}.pem", node.id));
        if path.exists() && !options.renew {
            report += &format!("kept {}\n", path.display());
            continue;
        }
        let mut names = vec![format!("node-{}.{domain}", node.id)];
        for host in hosts(node).chain(options.hosts.iter().cloned()) {
            if !names.contains(&host) {
                names.push(host);
            }
        }
        let key = open_key(&path.with_extension("key"))?;
        replace(&path, &ca.sign(&names, &key, options.days)?.pem(), 0o644)?;
        report += &format!("wrote {} for {}\n", path.display(), names.join(", "));
    }
    Ok(format!(
        "{report}\nKeep ca.key secret and off the nodes. Copy ca.pem, node-N.pem and node-N.key to \
         node N, and add\nthis to its configuration. The same certificate suits {client_tables}.\
         \n\n[tls]\ncert = \"node-N.pem\"\nkey = \"node-N.key\"\nca = \"ca.pem\"\n\
         domain = \"{domain}\"\n"
    ))
}

/// Adds the nodes of `--joining`, and those that have a certificate, so that a renewal misses none.
fn with_joining(
    listed: Vec<NodeAddresses>,
    pattern: String,
    options: &CertsOptions,
) -> Result<Vec<NodeAddresses>> {
    let node_of = |file: fs::DirEntry| -> Option<u64> {
        let name = file.file_name();
        name.to_str()?.strip_prefix("node-")?.strip_suffix(".pem")?.parse().ok()
    };
    let mut ids = BTreeSet::from_iter(listed.iter().map(|node| node.id));
    ids.extend(options.joining.iter().copied());
    // The directory does not exist before the first run.
    if let Ok(files) = fs::read_dir(&options.out) {
        ids.extend(files.flatten().filter_map(node_of));
    }
    let hosts = JoinPattern::new(pattern, listed);
    let nodes: Option<Vec<_>> = ids.into_iter().map(|id| hosts.addresses(id)).collect();
    nodes.ok_or_else(|| "`auto_join` must be a host name with {ordinal} and no port".into())
}

/// Returns the names and IP addresses at which a node is reached. Clients are redirected to
/// addresses, so names are resolved too.
fn hosts(node: &NodeAddresses) -> impl Iterator<Item = String> {
    [&node.peer, &node.client].into_iter().filter(|at| !at.is_wildcard()).flat_map(|at| {
        let name = if let Address::Name(name, _) = at { Some(name.clone()) } else { None };
        name.into_iter().chain(at.resolve().into_iter().map(|addr| addr.ip().to_string()))
    })
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl Authority {
    /// Reads the CA in `dir`, or creates one.
    fn open(dir: &Path) -> Result<Self> {
        let (path, key_path) = (dir.join("ca.pem"), dir.join("ca.key"));
        if path.exists() && !key_path.exists() {
            let key_path = key_path.display();
            return Err(
                format!("{key_path} is missing; restore it, or choose another --out").into()
            );
        }
        let key = open_key(&key_path)?;
        // The subject is fixed, so that a later run can sign without parsing the certificate.
        let mut params = params("FlareDB cluster CA", &[], CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        if !path.exists() {
            replace(&path, &params.self_signed(&key)?.pem(), 0o644)?;
        }
        let certificate = CertificateDer::from_pem_file(&path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Ok(Self { issuer: Issuer::new(params, key), certificate })
    }

    /// Returns a certificate for `names`, after checking it as a peer would.
    fn sign(&self, names: &[String], key: &KeyPair, days: u32) -> Result<Certificate> {
        let mut params = params(&names[0], names, days)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let signed = params.signed_by(key, &self.issuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone())?;
        #[allow(deprecated, reason = "rustls deprecates ring for its key exchange, unused here")]
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build()?;
        verifier.verify_client_cert(signed.der(), &[], UnixTime::now()).map_err(|error| {
            format!(
                "ca.pem and ca.key were not made by this command ({error}); choose another --out"
            )
        })?;
        Ok(signed)
    }
}

fn params(subject: &str, names: &[String], days: u32) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, subject);
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed()?;
    // The clocks of the nodes may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    Ok(params)
}

/// Reads a private key, or creates one that only this user can read.
fn open_key(path: &Path) -> Result<KeyPair> {
    if !path.exists() {
        replace(path, &KeyPair::generate()?.serialize_pem(), 0o600)?;
    }
    let read = || -> Result<KeyPair> { Ok(KeyPair::from_pem(&fs::read_to_string(path)?)?) };
    read().map_err(|error| format!("cannot read {}: {error}", path.display()).into())
}

/// Writes a file atomically, because a running node may be watching it.
fn replace(path: &Path, text: &str, mode: u32) -> Result<()> {
    atomic_file::replace(path, mode, text.as_bytes())
        .map_err(|error| format!("cannot write {}: {error}", path.display()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_gets_a_certificate_and_is_renewed_with_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let run = |auto_join: Option<&str>, joining: &[u64]| {
            let (config, out) = (dir.path().join("node.toml"), dir.path().join("certs"));
            let [peer, client] = ["127.0.0.1:7100", "127.0.0.1:7000"].map(|it| it.parse().unwrap());
            let names = ClusterNames {
                nodes: Some(vec![NodeAddresses { id: 1, peer, client }]),
                auto_join: auto_join.map(str::to_owned),
                domain: Some("shop".to_owned()),
            };
            let (hosts, joining) = (Vec::new(), joining.to_vec());
            let options =
                CertsOptions { config, out, domain: None, hosts, joining, days: 1, renew: true };
            write(&options, "", |_| Ok(names))
        };
        assert!(run(None, &[4]).unwrap_err().to_string().contains("does not set `auto_join`"));
        assert!(run(Some("db"), &[4]).unwrap_err().to_string().contains("must be a host"));
        // This pattern needs no DNS.
        let setting = Some("127.0.0.{ordinal}");
        for report in [run(setting, &[4]).unwrap(), run(setting, &[]).unwrap()] {
            assert!(report.contains("node-4.pem for node-4.shop, 127.0.0.3\n"), "{report}");
        }
    }
}
