//! Loads TLS files and reloads them on change, so certificates can be rotated without a restart.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use raft_core::NodeId;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{ServerConfig, SupportedProtocolVersion};

use super::renewal::{self, Chain};
use super::{ClientTls, TLS13_ONLY, Tls, TlsError, configs, name_of, server_config};

/// The interval between checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The PEM files and certificate domain for mutual TLS between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This node's certificate chain, leaf first.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// The trusted CAs. Include only the cluster's own.
    pub ca: PathBuf,
    /// The certificate domain: node 3 must present a certificate for `node-3.<domain>`.
    pub domain: String,
}

/// The files for TLS with clients, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsFiles {
    /// The certificate chain presented to clients, leaf first.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// If set, clients must present a certificate issued by one of these CAs.
    pub ca: Option<PathBuf>,
}

/// The contents of the files, read once so that the checked bytes are the ones used.
#[derive(PartialEq, Eq)]
struct Pem {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
}

impl Pem {
    fn expiry(&self) -> Option<SystemTime> {
        renewal::expiry(&self.cert, self.ca.as_deref())
    }
}

impl TlsFiles {
    /// Loads the files and starts a thread that checks them every second. New connections use the
    /// reloaded files. If they are invalid, or the certificate is expired or not signed by `ca`,
    /// that is logged and the previous configuration stays in use.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid, or the domain is invalid.
    pub fn load(&self) -> Result<Tls, TlsError> {
        self.load_with_name(None)
    }

    /// Like [`Self::load`], but a reloaded certificate must also have the name of `node`.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid, or the domain is invalid.
    pub fn load_as(&self, node: NodeId) -> Result<Tls, TlsError> {
        self.load_with_name(name_of(node, &self.domain))
    }

    fn load_with_name(&self, name: Option<ServerName<'static>>) -> Result<Tls, TlsError> {
        let Self { cert, key, ca, domain } = self.clone();
        let build = move |pem: &Pem| {
            configs(&pem.cert, &pem.key, pem.ca.as_deref().unwrap_or_default(), &domain)
        };
        let check = move |pem: &Pem, _: Option<&Pem>, now| {
            let ca = pem.ca.as_deref().unwrap_or_default();
            Chain::from_pem(&pem.cert)?.check_for_peers(ca, name.as_ref(), now)
        };
        let configs = Current::of_files(ClientTlsFiles { cert, key, ca: Some(ca) }, build, check)?;
        Ok(Tls::with_configs(configs, &self.domain))
    }
}

impl ClientTlsFiles {
    /// Loads and watches the files like [`TlsFiles::load`], for TLS 1.3. Until the certificate in
    /// use expires, a reloaded one must have all its names, and its issuer or one in `ca`.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid.
    pub fn load(&self) -> Result<ClientTls, TlsError> {
        self.load_for(&TLS13_ONLY, &[])
    }

    /// Like [`Self::load`], with the given TLS versions and ALPN protocols.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid.
    pub fn load_for(
        &self,
        versions: &'static [&'static SupportedProtocolVersion],
        protocols: &'static [&'static str],
    ) -> Result<ClientTls, TlsError> {
        let build = move |pem: &Pem| {
            let mut config = server_config(&pem.cert, &pem.key, pem.ca.as_deref(), versions)?;
            config.alpn_protocols = protocols.iter().map(|name| Vec::from(*name)).collect();
            Ok(config)
        };
        let check = |pem: &Pem, in_use: Option<&Pem>, now| {
            if in_use.is_some_and(|in_use| in_use.cert == pem.cert) {
                return Ok(());
            }
            let in_use = in_use.map(|pem| Chain::from_pem(&pem.cert)).transpose()?;
            Chain::from_pem(&pem.cert)?.check_for_clients(in_use.as_ref(), pem.ca.as_deref(), now)
        };
        Ok(ClientTls {
            config: Current::of_files(self.clone(), build, check)?,
            has_ca: self.ca.is_some(),
        })
    }

    fn read(&self) -> Result<Pem, TlsError> {
        let (cert, key) = (read(&self.cert)?, read(&self.key)?);
        Ok(Pem { cert, key, ca: self.ca.as_deref().map(read).transpose()? })
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::File { path: path.to_owned(), error })
}

impl ClientTls {
    /// Returns the current configuration, for callers that drive rustls themselves. Call it for
    /// each new connection to pick up reloads.
    #[must_use]
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.get()
    }
}

/// The configuration for new connections, shared by all clones.
pub(super) struct Current<T> {
    config: Arc<RwLock<InUse<T>>>,
    /// Dropping the last clone stops the thread that watches the files.
    stop: Option<Sender<()>>,
}

struct InUse<T> {
    config: Arc<T>,
    expires_at: Option<SystemTime>,
}

impl<T> Clone for Current<T> {
    fn clone(&self) -> Self {
        Self { config: self.config.clone(), stop: self.stop.clone() }
    }
}

impl<T> Current<T> {
    pub(super) fn new(only: T, expires_at: Option<SystemTime>) -> Self {
        let in_use = InUse { config: Arc::new(only), expires_at };
        Self { config: Arc::new(RwLock::new(in_use)), stop: None }
    }

    pub(super) fn get(&self) -> Arc<T> {
        self.config.read().unwrap_or_else(PoisonError::into_inner).config.clone()
    }

    pub(super) fn expires_at(&self) -> Option<SystemTime> {
        self.config.read().unwrap_or_else(PoisonError::into_inner).expires_at
    }
}

impl<T: Send + Sync + 'static> Current<T> {
    /// Builds the configuration from `files`, and rebuilds it when they change and pass `check`,
    /// which also gets the files in use. At startup there is no alternative, so it only warns.
    fn of_files(
        files: ClientTlsFiles,
        build: impl Fn(&Pem) -> Result<T, TlsError> + Send + 'static,
        check: impl Fn(&Pem, Option<&Pem>, UnixTime) -> renewal::Result<()> + Send + 'static,
    ) -> Result<Self, TlsError> {
        let mut in_use = files.read()?;
        let current = Self::new(build(&in_use)?, in_use.expiry());
        let file = files.cert.display().to_string();
        if let Err(error) = check(&in_use, None, UnixTime::now()) {
            tracing::warn!(%error, file, "TLS connections may fail with this certificate");
        }
        let shared = current.config.clone();
        let mut reload = move || -> Result<bool, Box<dyn Error>> {
            let found = files.read()?;
            if found == in_use {
                return Ok(false);
            }
            let config = build(&found)?;
            check(&found, Some(&in_use), UnixTime::now())?;
            *shared.write().unwrap_or_else(PoisonError::into_inner) =
                InUse { config: Arc::new(config), expires_at: found.expiry() };
            in_use = found;
            Ok(true)
        };
        let (stop, stopped) = channel();
        // Refused files are tried again: a certificate may become valid, or the one in use expire.
        let watch = move || {
            let mut last_error = None;
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let reloaded = reload().map_err(|error| error.to_string());
                match &reloaded {
                    Ok(true) => {
                        tracing::info!(file, "TLS certificates reloaded for new connections");
                    }
                    Err(error) if last_error.as_ref() != Some(error) => {
                        tracing::warn!(%error, file, "TLS reload failed; keeping old certificates");
                    }
                    _ => {}
                }
                last_error = reloaded.err();
            }
        };
        let started = thread::Builder::new().name("certificates".into()).spawn(watch);
        started.map_err(|error| TlsError::Unusable(error.to_string()))?;
        Ok(Self { stop: Some(stop), ..current })
    }
}
