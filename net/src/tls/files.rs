//! Loads TLS files and reloads them on change, so certificates can be rotated without a restart.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use std::{fs, thread};

use rustls::{ServerConfig, SupportedProtocolVersion};

use super::{ClientTls, NEWEST, Tls, TlsError, ends, server_config};

/// The interval between checks for changed files.
const LOOK: Duration = Duration::from_secs(1);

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

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::File { path: path.to_owned(), error })
}

impl TlsFiles {
    /// Loads the files and starts a thread that checks them every second. New connections use the
    /// reloaded files; a failed reload is logged and keeps the previous configuration.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid, or the domain is invalid.
    pub fn load(&self) -> Result<Tls, TlsError> {
        let Self { cert, key, ca, domain } = self.clone();
        let files = vec![cert.clone(), key.clone(), ca.clone()];
        let name = domain.clone();
        let ends = move || ends(&read(&cert)?, &read(&key)?, &read(&ca)?, &name);
        Ok(Tls { ends: Current::of_files(files, ends)?, domain: domain.into() })
    }
}

impl ClientTlsFiles {
    /// Loads and watches the files like [`TlsFiles::load`], for TLS 1.3.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid.
    pub fn load(&self) -> Result<ClientTls, TlsError> {
        self.load_for(&NEWEST, &[])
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
        let Self { cert, key, ca } = self.clone();
        let files = [&cert, &key].into_iter().chain(&ca).cloned().collect();
        let config = move || {
            let ca = ca.as_deref().map(read).transpose()?;
            let mut config = server_config(&read(&cert)?, &read(&key)?, ca.as_deref(), versions)?;
            config.alpn_protocols = protocols.iter().map(|name| Vec::from(*name)).collect();
            Ok(config)
        };
        Ok(ClientTls(Current::of_files(files, config)?))
    }
}

impl ClientTls {
    /// Returns the current configuration, for callers that drive rustls themselves. Call it for
    /// each new connection to pick up reloads.
    #[must_use]
    pub fn config(&self) -> Arc<ServerConfig> {
        self.0.get()
    }
}

/// What new connections go by, the same for all clones.
pub(super) struct Current<T> {
    now: Arc<RwLock<Arc<T>>>,
    /// Who looks at the files ends with the last clone.
    look: Option<Sender<()>>,
}

impl<T> Clone for Current<T> {
    fn clone(&self) -> Self {
        Self { now: self.now.clone(), look: self.look.clone() }
    }
}

impl<T> Current<T> {
    pub(super) fn new(only: T) -> Self {
        Self { now: Arc::new(RwLock::new(Arc::new(only))), look: None }
    }

    pub(super) fn get(&self) -> Arc<T> {
        self.now.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl<T: Send + Sync + 'static> Current<T> {
    /// What `make` says of these files, at each time. While they cannot be used, as when the first
    /// of them is there before the others, it stays as it was.
    fn of_files(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, TlsError> + Send + 'static,
    ) -> Result<Self, TlsError> {
        let texts = move || files.iter().map(|file| fs::read(file).ok()).collect::<Vec<_>>();
        let mut known = texts();
        let current = Self::new(make()?);
        let (look, end) = channel();
        let now = current.now.clone();
        let follow = move || {
            while end.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
                let found = texts();
                if found == known {
                    continue;
                }
                known = found;
                match make() {
                    Ok(renewed) => {
                        *now.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(renewed);
                        tracing::info!("TLS certificates reloaded for new connections");
                    }
                    Err(error) => {
                        tracing::warn!(%error, "TLS reload failed; keeping old certificates")
                    }
                }
            }
        };
        let started = thread::Builder::new().name("certificates".into()).spawn(follow);
        started.map_err(|error| TlsError::Unusable(error.to_string()))?;
        Ok(Self { look: Some(look), ..current })
    }
}
