//! Certificate rotation on running nodes.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chainfire::{Config, Server};
use test_support::certs::Authority;
use test_support::temp_dir;
use test_support::wait::wait_for_async;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::support::addresses;

/// Writes the files of a node, in the order `cert`, `key`, `ca`.
fn write_files(authority: &Authority, files: &[PathBuf; 3], name: &str) {
    let [cert, key] = authority.sign(&[name]);
    for (file, text) in files.iter().zip([cert.as_str(), key.as_str(), authority.pem()]) {
        fs::write(file, text).unwrap();
    }
}

/// Whether a server shows a certificate of this authority, and believes one of it.
fn is_believed_by(authority: &Authority, server: SocketAddr) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let [cert, key] = authority.sign(&["client"]).map(String::into_bytes);
    let cert = CertificateDer::from_pem_slice(&cert).unwrap();
    let key = PrivateKeyDer::from_pem_slice(&key).unwrap();
    let config = ClientConfig::builder().with_root_certificates(roots);
    let config = Arc::new(config.with_client_auth_cert(vec![cert], key).unwrap());
    let mut tls = ClientConnection::new(config, server.ip().into()).unwrap();
    let mut stream = test_support::connect(server);
    let agreed = tls.complete_io(&mut stream).is_ok();
    // With TLS 1.3 a client hears what is thought of its certificate when it reads on.
    tls.send_close_notify();
    agreed && tls.complete_io(&mut stream).is_ok()
}

fn files(folder: &Path, name: &str) -> [PathBuf; 3] {
    ["cert", "key", "ca"].map(|kind| folder.join(format!("{name}.{kind}")))
}

fn entry([cert, key, ca]: &[PathBuf; 3]) -> String {
    format!("{{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}")
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_and_nodes_go_by_the_files_that_are_there_now() {
    let folder = temp_dir();
    let (all, path) = (addresses(4), folder.path());
    let (old, new) = (Authority::new(), Authority::new());
    let clients = files(path, "clients");
    write_files(&old, &clients, "127.0.0.1");
    let peers = [files(path, "node-1"), files(path, "node-2")];
    let (mut servers, mut configs) = (Vec::new(), Vec::new());
    for id in 1..=2 {
        write_files(&old, &peers[id - 1], &format!("node-{id}.test"));
        let text = format!(
            "node = {id}\ncluster = 'test'\ndata = {:?}\ntls = {}\nclient_tls = {}\n\
            nodes = [{{ id = 1, peer = '{}', client = '{}' }},\n\
            {{ id = 2, peer = '{}', client = '{}' }}]",
            path.join(format!("data-{id}")),
            entry(&peers[id - 1]),
            entry(&clients),
            all[0],
            all[1],
            all[2],
            all[3],
        );
        configs.push(path.join(format!("{id}.toml")));
        fs::write(&configs[id - 1], text).unwrap();
        servers.push(Server::start(&Config::read(&configs[id - 1]).unwrap()).await.unwrap());
    }
    wait_for_async("somebody leads", async || servers[0].status().leader.is_some()).await;
    assert!(is_believed_by(&old, all[1]) && !is_believed_by(&new, all[1]));

    // Half of what is to come cannot be used.
    fs::write(&clients[0], &new.sign(&["127.0.0.1"])[0]).unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert!(is_believed_by(&old, all[1]));
    let expired = old.sign_for_years(&["127.0.0.1"], 2000..2001);
    for [cert, key] in [expired, old.sign(&["127.0.0.2"]), new.sign(&["127.0.0.1"])] {
        fs::write(&clients[0], cert).unwrap();
        fs::write(&clients[1], key).unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
        assert!(is_believed_by(&old, all[1]));
    }
    write_files(&new, &clients, "127.0.0.1");
    wait_for_async("clients are shown the new one", async || is_believed_by(&new, all[1])).await;
    assert!(!is_believed_by(&old, all[1]));

    // The second node starts again and knows nothing but the new authority.
    for (id, files) in (1..).zip(&peers) {
        write_files(&new, files, &format!("node-{id}.test"));
    }
    servers.pop().unwrap().shutdown().await;
    wait_for_async("nobody leads", async || servers[0].status().leader.is_none()).await;
    servers.push(Server::start(&Config::read(&configs[1]).unwrap()).await.unwrap());
    wait_for_async("the two believe each other", async || servers[0].status().leader.is_some())
        .await;
}
