//! Runs the pods of `flaredb generate kubernetes`. The pod with ordinal 0 is node 1.

use std::sync::mpsc::{self, Receiver};

use test_support::pods::{DOMAIN, Pods, Shell};
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::node::PROGRAM;

const CA: &str = "--cacert /etc/flaredb/tls/ca.crt";

fn try_admin(pods: &Pods, command: &str) -> Result<String, String> {
    pods.shell().run(100, PROGRAM, &format!("admin --at db-0.{DOMAIN}:7000 {CA} {command}"))
}

fn admin(pods: &Pods, command: &str) -> String {
    wait_for(command, || try_admin(pods, command))
}

/// Returns the state and the replica count of a node, if the cluster has a record of it.
fn listed(pods: &Pods, node: usize) -> Option<(String, usize)> {
    let list = admin(pods, "node list");
    let row = list.lines().find(|row| row.starts_with(&format!("{node} ")))?;
    let columns = Vec::from_iter(row.split_whitespace());
    Some((columns[3].to_owned(), columns[4].parse().unwrap()))
}

/// Waits until nodes 4 and 5 each have over half of an equal share of the 36 replicas.
fn wait_for_shares(pods: &Pods) {
    for node in [4, 5] {
        wait_for("a new node has its share", || match listed(pods, node) {
            Some((_, 4..)) => Ok(()),
            other => Err(other),
        });
    }
}

fn redis(shell: &Shell, command: &str) -> Result<String, String> {
    shell.run(2, "redis-cli", &format!("-c --tls {CA} -a secret -h db-0.{DOMAIN} {command}"))
}

/// A cluster client that writes new keys until it is dropped.
struct Writer {
    shell: Shell,
    replies: Receiver<String>,
    acknowledged: Vec<String>,
}

impl Writer {
    fn start(pods: &Pods) -> Self {
        let (shell, (sender, replies)) = (pods.shell(), mpsc::channel());
        std::thread::spawn(move || {
            for key in (0_u64..).map(|number| format!("key-{number}")) {
                let reply = redis(&shell, &format!("-p 7000 SET {key} {key}"));
                if reply.is_ok_and(|text| text.ends_with("OK\n")) && sender.send(key).is_err() {
                    return;
                }
            }
        });
        Self { shell: pods.shell(), replies, acknowledged: Vec::new() }
    }

    /// Waits for a further write, and reads all acknowledged ones on the standalone port.
    fn check(&mut self) {
        self.acknowledged.extend(self.replies.try_iter());
        self.acknowledged.push(self.replies.recv_timeout(TIMEOUT).unwrap());
        let read = format!("-e -p 6379 MGET {}", self.acknowledged.join(" "));
        let values = wait_for("the keys are read", || redis(&self.shell, &read));
        assert_eq!(Vec::from_iter(values.lines()), self.acknowledged);
    }
}

/// Passes a backup through the standard streams of a pod, as `kubectl exec -i` does.
fn back_up_and_restore(pods: &Pods, lost_key: &str) {
    let dir = test_support::temp_dir();
    let (file, target) = (dir.path().join("backup.rdb"), format!("{CA} --at db-0.{DOMAIN}:7000"));
    pods.exec(0, &format!("flaredb backup - {target} > {}", file.display())).unwrap();
    wait_for("the key is deleted", || redis(&pods.shell(), &format!("-e -p 6379 DEL {lost_key}")));
    pods.exec(0, &format!("cat {} | flaredb restore --replace - {target}", file.display()))
        .unwrap();
}

#[test]
fn pods_start_grow_lose_a_disk_shrink_and_grow_again() {
    let Some(mut pods) = Pods::enter(PROGRAM, "redis-cli") else { return };
    // The first pod is not ready, but must not be restarted.
    pods.start(2);
    pods.wait_probe(2, "liveness");
    pods.probe(2, "readiness").unwrap_err();
    // Pod 3 has no credentials, and pod 4 joins although it starts before the cluster exists.
    pods.start_with_foreign_certificate(3);
    [4, 0, 1].into_iter().for_each(|pod| pods.start(pod));
    [0, 1, 2, 4].into_iter().for_each(|pod| pods.wait_probe(pod, "readiness"));
    let mut writer = Writer::start(&pods);
    writer.check();
    let is_refusal = |line: &str| line.contains("handshake rejected") && line.contains(pods.ip(3));
    wait_for("pod 3 is refused", || pods.log(0).lines().any(is_refusal));
    assert_eq!(listed(&pods, 4), None);
    pods.probe(3, "readiness").unwrap_err();
    wait_for("the Sentinel port lists replicas by their names", || {
        let replicas = redis(&pods.shell(), "-p 26379 SENTINEL REPLICAS mymaster");
        replicas.is_ok_and(|text| text.contains(&format!(".{DOMAIN}:6380\n")))
    });
    back_up_and_restore(&pods, &writer.acknowledged[0]);
    writer.check();

    pods.lose_disk(3);
    pods.start(3);
    pods.wait_ready();
    wait_for_shares(&pods);
    writer.check();

    pods.lose_disk(1);
    pods.start(1);
    pods.wait_ready();
    writer.check();

    let error = try_admin(&pods, "node retire 3 4 5").unwrap_err();
    assert!(error.contains("too few would remain"), "{error}");
    admin(&pods, "node retire 4 5");
    writer.check();
    for pod in [4, 3] {
        pods.stop(pod);
        assert_eq!(listed(&pods, pod + 1), Some(("removed".to_owned(), 0)));
    }
    pods.wait_ready();
    writer.check();

    // The same ordinals return, one with its old volume and one with a new one.
    pods.lose_disk(4);
    [3, 4].into_iter().for_each(|pod| pods.start(pod));
    pods.wait_ready();
    wait_for_shares(&pods);
    writer.check();
}
