//! The files that TLS needs. Certificates run out sooner than nodes end: the files are read again
//! when they change.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use std::{fs, thread};

use rustls::{ServerConfig, SupportedProtocolVersion};

use super::{ClientTls, NEWEST, Tls, TlsError, ends, server_config};

/// How often somebody looks at the files.
const LOOK: Duration = Duration::from_secs(1);

/// The files for mutual TLS between nodes, in PEM, and the names in their certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This node's certificate, with those that lead to an authority behind it.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The authorities whose certificates are believed: the cluster's own, and no other.
    pub ca: PathBuf,
    /// Node 3 shows a certificate for the name `node-3.<domain>`.
    pub domain: String,
}

/// The files for TLS with clients, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsFiles {
    /// The certificate that clients are shown, with those that lead to an authority behind it.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// Clients must show a certificate of these authorities; without it they need none.
    pub ca: Option<PathBuf>,
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::File { path: path.to_owned(), error })
}

impl TlsFiles {
    /// Reads them, now and whenever they change: new connections go by what they hold then.
    ///
    /// # Errors
    /// [`TlsError`], all but `Refused`.
    pub fn load(&self) -> Result<Tls, TlsError> {
        let Self { cert, key, ca, domain } = self.clone();
        let files = vec![cert.clone(), key.clone(), ca.clone()];
        let name = domain.clone();
        let ends = move || ends(&read(&cert)?, &read(&key)?, &read(&ca)?, &name);
        Ok(Tls { ends: Current::of_files(files, ends)?, domain: domain.into() })
    }
}

impl ClientTlsFiles {
    /// As [`TlsFiles::load`].
    ///
    /// # Errors
    /// [`TlsError`], all but `Refused`.
    pub fn load(&self) -> Result<ClientTls, TlsError> {
        self.load_for(&NEWEST, &[])
    }

    /// The same for clients that speak one of these versions, and one of these `protocols` if they
    /// name any.
    ///
    /// # Errors
    /// [`TlsError`], all but `Refused`.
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
    /// What a new connection goes by, for who has its own way to drive rustls.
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
