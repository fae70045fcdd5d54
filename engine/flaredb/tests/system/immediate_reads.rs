//! Reads that a node of one core answers while it parses them.

use test_support::resp::connect;

use crate::common::one_node;

#[test]
fn immediate_reads_are_counted_monitored_and_authorized() {
    let (dir, address) = (test_support::temp_dir(), one_node::address());
    let node = one_node::start(dir.path(), address, "cores = 1");
    let mut client = connect(address);
    one_node::wait_until_ready(&mut client);
    client.run_ok("SET a 1");
    let fields = String::from_iter((0..20_000).map(|field| format!(" {field} v")));
    client.run_ok(&format!("HSET large{fields}"));

    assert!(client.pipeline(&["GET a"; 100]).iter().all(|reply| reply.text() == "1"));
    // This read takes several steps, so it starts again as a request.
    assert_eq!(client.run("HKEYS large").list().len(), 20_000);
    let info = client.run("INFO stats");
    assert!(info.text().contains("keyspace_hits:101\r"), "{info:?}");

    let mut monitor = connect(address);
    monitor.run_ok("MONITOR");
    for _ in client.pipeline(&["GET a"; 3]) {
        assert!(monitor.receive().unwrap().text().ends_with(r#""GET" "a""#));
    }
    monitor.run_ok("RESET");

    client.run_ok("ACL SETUSER reader on >secret ~a +get");
    client.run_ok("AUTH reader secret");
    let replies = client.pipeline(&["GET a", "GET b"]);
    assert_eq!((replies[0].text(), replies[1].error_code()), ("1", Some("NOPERM")));
    node.shutdown();
}
