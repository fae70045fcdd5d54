//! Runs the pods of `chainfire generate kubernetes`.

use test_support::pods::{DOMAIN, Pods};
use test_support::wait::wait_for;

use crate::support::cluster::PROGRAM;

fn etcdctl(pods: &Pods, pod: usize, command: &str) -> String {
    let endpoint = format!("https://db-{pod}.{DOMAIN}:2379");
    let line = format!("--cacert /etc/chainfire/tls/ca.crt --endpoints {endpoint} {command}");
    wait_for(command, || pods.shell().run(10, "etcdctl", &line))
}

#[test]
fn pods_start_from_one_file_and_survive_a_lost_disk() {
    let Some(mut pods) = Pods::enter(PROGRAM, "etcdctl") else { return };
    // The first pod is not ready, but must not be restarted.
    pods.start(2);
    pods.wait_probe(2, "liveness");
    [0, 1].into_iter().for_each(|pod| pods.start(pod));
    pods.wait_ready();
    etcdctl(&pods, 0, "put greeting hello");

    pods.lose_disk(1);
    pods.start(1);
    pods.wait_ready();
    assert_eq!(etcdctl(&pods, 1, "get greeting --print-value-only"), "hello\n");
}
