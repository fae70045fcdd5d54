//! Runs the pods of `generate kubernetes` in network namespaces, in place of a kubelet.
//!
//! The command, variables, configuration file and probes come from the manifests. Their mount paths
//! are moved below a directory per pod. The security context, the resource limits and the network
//! policy are not applied, except that [`Pods::exec`] has no writable temporary directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::certs::Authority;
use crate::hosts::{Hosts, INSIDE};
use crate::process::{Process, run, try_run};
use crate::wait::wait_for;

/// The pod with ordinal 0 is `db-0` in this domain.
pub const DOMAIN: &str = "db.shop.svc.cluster.test";
/// The password of ChainFire's user `root`.
pub const ROOT_PASSWORD: &str = "the-password-of-root";
const GENERATE: &str = "generate kubernetes --image db --name db --namespace shop --cpus 1 \
                        --cluster-domain cluster.test";
const PODS_MAX: usize = 5;

/// Returns the value that follows the first `key: ` in YAML's flow style.
fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split_once(&format!("{key}: "))?.1.split([',', ' ', '\n']).next()
}

fn assert_policy_admits_only_peers_and_the_namespace(manifests: &str) {
    let object = |kind: &str| manifests.split("---\n").find(|it| it.contains(kind)).unwrap();
    let ports = |text: &str, key| {
        Vec::from_iter(text.lines().filter_map(|line| field(line, key)).map(str::to_owned))
    };
    let served = ports(object("kind: StatefulSet"), "containerPort");
    let rules = Vec::from_iter(object("kind: NetworkPolicy").split("- ports:"));
    let [_, peers, clients] = rules[..] else { panic!("{rules:?}") };
    assert_eq!([ports(peers, "port"), ports(clients, "port")], [&served[..1], &served[1..]]);
    assert_eq!(field(peers, "app.kubernetes.io/instance"), Some("\"db\""));
    // Without a `namespaceSelector`, this stands for all pods of the policy's namespace.
    assert!(clients.ends_with("from:\n        - podSelector: {}\n"), "{clients}");
}

/// Runs programs with the files, variables and DNS of a pod.
#[derive(Clone)]
pub struct Shell {
    hosts: Hosts,
    dir: PathBuf,
    manifests: String,
}

impl Shell {
    /// Runs a client on a host of its own, with the files of pod 0, for at most `seconds`.
    pub fn run(&self, seconds: u32, program: &str, line: &str) -> Result<String, String> {
        let mut command = self.command(0, 0);
        command.arg("timeout").arg(seconds.to_string()).arg(program);
        try_run(command.args(line.split(' ').map(|word| self.relocate(0, word))))
    }

    fn mount_paths(&self) -> impl Iterator<Item = &str> {
        self.manifests.lines().filter_map(|line| field(line, "mountPath"))
    }

    /// Replaces the mount paths in `text` with the directories of a pod.
    fn relocate(&self, pod: usize, text: &str) -> String {
        self.mount_paths().fold(text.to_owned(), |text, path| {
            text.replace(path, &format!("{}/{pod}{path}", self.dir.display()))
        })
    }

    /// Returns the directory of a pod's volume, after creating it.
    fn volume(&self, pod: usize, name: &str) -> Option<PathBuf> {
        let path = field(&self.manifests, &format!("name: {name}, mountPath"))?;
        let path = PathBuf::from(self.relocate(pod, path));
        fs::create_dir_all(&path).unwrap();
        Some(path)
    }

    /// Returns a command that executes its further arguments on `host`.
    fn command(&self, host: usize, pod: usize) -> Command {
        let mut command = self.hosts.at(host, Path::new("unshare"));
        let script = format!(r#"mount --bind "$0" /etc/hosts && hostname db-{pod} && exec "$@""#);
        command.args(["--mount", "--uts", "sh", "-c"]).arg(script);
        command.arg(self.dir.join("hosts")).env_remove(INSIDE).env_remove("TMPDIR");
        command.env("NO_PROXY", "*");
        for line in self.manifests.lines() {
            let is_variable = |name: &&str| name.starts_with(char::is_uppercase);
            if let Some(name) = field(line, "name").filter(is_variable) {
                // The pods have no labels, so a variable that refers to one is empty.
                let value = field(line, "value").unwrap_or_default().trim_matches('"');
                command.env(name, self.relocate(pod, value));
            }
        }
        // These only shorten the start.
        command.env("FLAREDB_SEGMENT_BYTES", "1MB").env("FLAREDB_LOG_SYNC", "dsync");
        command
    }
}

/// The pods of one StatefulSet, by ordinal. They are killed on drop. FlareDB's passwords are
/// `secret`, and the tokens are in the files of the Secret.
pub struct Pods {
    /// Each process with its IP address. Dropped before the directory.
    running: BTreeMap<usize, (Process, String)>,
    shell: Shell,
    dir: tempfile::TempDir,
    program: PathBuf,
    authority: Authority,
    starts: usize,
}

impl Pods {
    /// Reruns the calling test inside new namespaces, where this call returns the pods. The test
    /// is [skipped](crate::skip) without the program `client`.
    pub fn enter(program: &str, client: &str) -> Option<Self> {
        for tool in [client, "curl", "hostname", "mount"] {
            crate::find(tool)?;
        }
        if let Some(status) = Hosts::rerun_on(PODS_MAX) {
            assert!(status.success(), "{status}");
        }
        let (hosts, dir) = (Hosts::of_this_process()?, crate::temp_dir());
        let manifests = run(Command::new(program).args(GENERATE.split(' ')));
        // `start` neither waits for other pods to be ready, nor for this one before it has a name.
        assert_eq!(field(&manifests, "podManagementPolicy"), Some("Parallel"));
        assert_eq!(field(&manifests, "publishNotReadyAddresses"), Some("true"));
        // A rolling update of parallel pods would stop one while another is down.
        assert_eq!(field(&manifests, "updateStrategy: { type"), Some("OnDelete"));
        assert_policy_admits_only_peers_and_the_namespace(&manifests);
        let shell = Shell { hosts, dir: dir.path().to_owned(), manifests };
        let (running, authority) = (BTreeMap::new(), Authority::new());
        Some(Self { running, shell, dir, program: program.into(), authority, starts: 0 })
    }

    /// Returns a handle that runs clients, from any thread.
    pub fn shell(&self) -> Shell {
        self.shell.clone()
    }

    /// Replaces the program of the pods that start from now on.
    pub fn set_program(&mut self, program: &Path) {
        self.program = program.to_owned();
    }

    /// Starts a pod at a new IP address, and waits for its startup probe.
    pub fn start(&mut self, pod: usize) {
        self.mount(pod, &self.authority);
        self.spawn(pod);
    }

    /// Like [`Self::start`], with a certificate from a CA that only this pod trusts.
    pub fn start_with_foreign_certificate(&mut self, pod: usize) {
        self.mount(pod, &Authority::new());
        self.spawn(pod);
    }

    /// Stops a pod with SIGTERM, and withdraws its name.
    pub fn stop(&mut self, pod: usize) {
        self.running.remove(&pod).unwrap().0.terminate();
        self.publish_names(None);
    }

    /// Kills a pod if it runs, and empties its volume.
    pub fn lose_disk(&mut self, pod: usize) {
        self.running.remove(&pod);
        fs::remove_dir_all(self.shell.volume(pod, "data").unwrap()).unwrap();
    }

    /// Runs a shell script in a pod, whether or not its server runs. Like the rest of a container's
    /// root, `/tmp` and `/var/tmp` are read-only.
    pub fn exec(&self, pod: usize, script: &str) -> Result<String, String> {
        // The build directory, which has the files of the tests, may be in one of them.
        let protect = r#"mount --bind "$0" "$0" && for dir in /tmp /var/tmp; do
            mount --rbind $dir $dir && mount -o remount,bind,ro $dir || exit; done"#;
        let script =
            format!("{protect} && PATH=\"$1:$PATH\" && {}", self.shell.relocate(pod, script));
        let mut command = self.shell.command(pod + 1, pod);
        command.args(["sh", "-c", &script]).arg(self.dir.path().parent().unwrap());
        try_run(command.arg(self.program.parent().unwrap()))
    }

    /// Runs the `startup`, `liveness` or `readiness` probe. A kubelet verifies no certificate.
    pub fn probe(&self, pod: usize, kind: &str) -> Result<String, String> {
        let (_, probe) = self.shell.manifests.split_once(&format!("{kind}Probe:")).unwrap();
        let [scheme, port, path, seconds] =
            ["scheme", "port", "path", "timeoutSeconds"].map(|key| field(probe, key).unwrap());
        let url = format!("{}://{}:{port}{path}", scheme.to_lowercase(), self.ip(pod));
        let options = ["-sSk", "--fail-with-body", "--noproxy", "*", "--max-time", seconds];
        try_run(Command::new("curl").args(options).arg(url))
    }

    /// Waits until a probe succeeds on a pod.
    pub fn wait_probe(&mut self, pod: usize, kind: &str) {
        wait_for(&format!("the {kind} probe of pod {pod} succeeds"), || {
            assert!(self.running.get_mut(&pod).unwrap().0.is_running(), "{}", self.log(pod));
            self.probe(pod, kind)
        });
    }

    /// Waits until all running pods are ready.
    pub fn wait_ready(&mut self) {
        for pod in Vec::from_iter(self.running.keys().copied()) {
            self.wait_probe(pod, "readiness");
        }
    }

    /// Returns the IP address of a running pod.
    pub fn ip(&self, pod: usize) -> &str {
        &self.running[&pod].1
    }

    /// Returns the output of a running pod.
    pub fn log(&self, pod: usize) -> String {
        self.running[&pod].0.output()
    }

    /// Writes the ConfigMap and the Secrets of a pod.
    fn mount(&self, pod: usize, issuer: &Authority) {
        let (_, rest) = self.shell.manifests.split_once("node.toml: |\n").unwrap();
        let config = self.shell.relocate(pod, rest.split_once("---\n").unwrap().0);
        let [certificate, key] = issuer.sign(&[&format!("*.{DOMAIN}")]);
        let files = [
            ("config", "node.toml", config),
            ("tls", "tls.crt", certificate),
            ("tls", "tls.key", key),
            ("tls", "ca.crt", [issuer.pem(), self.authority.pem()].concat()),
            ("passwords", "client", "secret\n".to_owned()),
            ("passwords", "http", "secret\n".to_owned()),
            ("passwords", "root", format!("{ROOT_PASSWORD}\n")),
            ("tokens", "client", "the-token-of-a-client\n".to_owned()),
            ("tokens", "operator", "the-token-of-an-operator\n".to_owned()),
        ];
        for (volume, name, text) in files {
            if let Some(dir) = self.shell.volume(pod, volume) {
                fs::write(dir.join(name), text).unwrap();
            }
        }
        self.shell.volume(pod, "data").unwrap();
    }

    fn spawn(&mut self, pod: usize) {
        self.starts += 1;
        let ip = format!("198.18.0.{}", 10 + self.starts);
        self.shell.hosts.set_address(pod + 1, &format!("{ip}/24"));
        self.publish_names(Some((pod, ip.as_str())));
        let (_, rest) = self.shell.manifests.split_once("command: [").unwrap();
        let mut words = rest.split_once(']').unwrap().0.split(", ");
        assert!(self.program.ends_with(words.next().unwrap()));
        let mut command = self.shell.command(pod + 1, pod);
        command.arg(&self.program).args(words.map(|word| self.shell.relocate(pod, word)));
        let process = Process::spawn(command, &self.dir.path().join(format!("{pod}.log")));
        self.running.insert(pod, (process, ip));
        self.wait_probe(pod, "startup");
    }

    fn publish_names(&self, starting: Option<(usize, &str)>) {
        let pods = self.running.iter().map(|(pod, (_, ip))| (*pod, ip.as_str())).chain(starting);
        let lines = Vec::from_iter(pods.map(|(pod, ip)| format!("{ip} db-{pod}.{DOMAIN}\n")));
        fs::write(self.dir.path().join("hosts"), lines.concat()).unwrap();
    }
}
