//! Runs the pods of `chainfire generate kubernetes`.

use test_support::pods::{DOMAIN, Pods, ROOT_PASSWORD};
use test_support::wait::wait_for;

use crate::support::cluster::PROGRAM;

/// The script of `KUBERNETES.md`.
const RESTORE: &str = "cd /var/lib/chainfire && cat > backup.db && mkdir -p data && \
    mv data data.$(date +%s) && chainfire restore --config /etc/chainfire/config/node.toml \
    --from backup.db --bump-revision 1000000000 --mark-compacted && rm backup.db";

fn try_etcdctl(pods: &Pods, pod: usize, command: &str) -> Result<String, String> {
    let endpoint = format!("https://db-{pod}.{DOMAIN}:2379");
    let line = format!("--cacert /etc/chainfire/tls/ca.crt --endpoints {endpoint} {command}");
    pods.shell().run(10, "etcdctl", &line)
}

fn etcdctl(pods: &Pods, pod: usize, command: &str) -> String {
    wait_for(command, || try_etcdctl(pods, pod, &format!("--user root:{ROOT_PASSWORD} {command}")))
}

#[test]
fn pods_start_from_one_file_survive_a_lost_disk_and_are_restored() {
    let Some(mut pods) = Pods::enter(PROGRAM, "etcdctl") else { return };
    // The first pod is not ready, but must not be restarted.
    pods.start(2);
    pods.wait_probe(2, "liveness");
    [0, 1].into_iter().for_each(|pod| pods.start(pod));
    // Nobody gets in before or after the pods have enabled authentication.
    try_etcdctl(&pods, 0, "user add first:comer").unwrap_err();
    pods.wait_ready();
    let refusal = try_etcdctl(&pods, 0, "put greeting anonymous").unwrap_err();
    assert!(refusal.contains("user name is empty"), "{refusal}");
    assert_eq!(etcdctl(&pods, 1, "user list"), "root\n");
    etcdctl(&pods, 0, "put greeting hello");
    for pod in 0..3 {
        wait_for("the pod has a backup", || pods.exec(pod, "ls /var/lib/chainfire/backups/*.db"));
    }

    pods.lose_disk(1);
    pods.start(1);
    pods.wait_ready();
    assert_eq!(etcdctl(&pods, 1, "get greeting --print-value-only"), "hello\n");

    let dir = test_support::temp_dir();
    let backup = dir.path().join("backup.db");
    etcdctl(&pods, 0, &format!("snapshot save {}", backup.display()));
    etcdctl(&pods, 2, "put greeting later");
    (0..3).for_each(|pod| pods.stop(pod));
    // The operator forgets pod 2, which then finds the restored pods at the old addresses.
    pods.start(2);
    for pod in [0, 1] {
        pods.exec(pod, &format!("({RESTORE}) < {}", backup.display())).unwrap();
        pods.start(pod);
    }
    [0, 1].into_iter().for_each(|pod| pods.wait_probe(pod, "readiness"));
    wait_for("pod 2 is refused", || pods.log(2).contains("cluster UUID mismatch"));
    pods.probe(2, "readiness").unwrap_err();
    pods.lose_disk(2);
    pods.start(2);
    pods.wait_ready();
    assert_eq!(etcdctl(&pods, 2, "get greeting --print-value-only"), "hello\n");
}
