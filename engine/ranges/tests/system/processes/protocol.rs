//! The commands of the example, and their errors.

use super::cluster::{Cluster, serve_if_node};
use super::connection::Connection;

#[test]
fn the_example_runs_commands_across_ranges_and_refuses_bad_ones() {
    serve_if_node();
    let cluster = Cluster::start(1, "cores = 2".into());
    cluster.admin("split m").unwrap();
    assert_eq!(cluster.status().ranges.len(), 2);
    assert!(cluster.admin("split").unwrap_err().starts_with("error expected"));

    let mut connection = Connection::open(cluster.addresses()[0]);
    let too_large = format!("put apple {}", "x".repeat((2 << 20) + 1));
    for (request, expected) in [
        ("put apple red pear green", Ok("")),
        ("get  pear fig apple\r", Ok("pear green apple red")),
        ("swap apple red ripe pear blue ripe", Err("pear does not have the expected value")),
        (&too_large, Err("limit")),
        ("put apple ripe pear", Err("expected `get")),
        ("", Err("expected `get")),
        ("scan a z 0", Err("from 1 to 1000")),
        ("scan a z 10", Ok("apple red pear green")),
        ("swap apple red ripe pear green ripe", Ok("")),
        ("append apple r plum blue", Ok("apple riper plum blue")),
        ("scan a z 2", Ok("apple riper pear ripe")),
        ("scan z a 2", Ok("")),
        ("delete apple pear fig", Ok("")),
        ("scan a z 10", Ok("plum blue")),
        ("put ann 5", Ok("")),
        ("transfer ann zoe 3", Ok("ann 2 zoe 3")),
        ("transfer zoe zoe 3", Ok("zoe 0 zoe 3")),
        ("transfer ann zoe 3", Err("cannot add -3 to ann")),
        ("transfer ann plum 1", Err("cannot add 1 to plum")),
        ("transfer ann zoe -1", Err("whole number")),
        ("sum a zz", Ok("keys 3 sum 5")),
        ("expire ann 99999999999", Err("expected `get")),
        ("expire ann 3600000", Ok("")),
        ("await ann 2 4", Ok("")),
        ("get ann", Ok("ann 4")),
    ] {
        let reply = connection.call(request).map(|reply| String::from_utf8(reply).unwrap());
        let is_expected = match (&reply, expected) {
            (Err(error), Err(cause)) => error.starts_with("error ") && error.contains(cause),
            _ => reply.as_deref().ok() == expected.ok(),
        };
        assert!(is_expected, "{request:.40}: {reply:?}, expected {expected:?}");
    }
}
