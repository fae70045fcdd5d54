//! The log lines of destructive commands.

use test_support::resp::connect;

use super::{is_error, log_in, set_user};
use crate::support::cluster::Cluster;

#[test]
fn a_destructive_command_leaves_one_line_with_its_user_and_client() {
    let mut cluster = Cluster::start_single("users-audit");
    set_user(&mut connect(cluster.client(1)), "u on >u-secret ~* &* +@all");
    for addr in [cluster.client(1), cluster.standalone_addr(1)] {
        let mut client = log_in(addr, "u");
        let info = client.run("CLIENT INFO");
        let own = info.text().split(' ').find_map(|it| it.strip_prefix("addr=")).unwrap();
        let direct = [
            "FLUSHALL",
            "FLUSHDB ASYNC",
            "SCRIPT FLUSH",
            "CONFIG SET notify-keyspace-events Kg",
            "CLIENT KILL ID 99999",
            "ACL DELUSER a\nb",
            "ACL LOG RESET",
            "FLARE.ADMIN DESTROY 77",
        ];
        // The write makes a flush wait, and run its handler twice.
        direct.iter().for_each(|line| drop(client.pipeline(&["SET k v", line])));
        client.run("ACL SETUSER v >v-secret");
        client.run("SET k v");
        assert!(is_error(&client.run("FLARE.ONCE 1 1 1 FLUSHDB"), "can only wrap"));
        assert_eq!(client.run("FLARE.ONCE 1 1 1 KEYS *").list().len(), 1);
        for end in ["EXEC", "DISCARD"] {
            client.pipeline(&["MULTI", "SCRIPT FLUSH SYNC", "FLUSHALL SYNC", end]);
        }
        for refused in [
            &["FLUSHALL NOW"][..],
            &["CONFIG SET requirepass new-secret"],
            &["FLARE.ONCE 1 2 2 FLUSHALL"],
            &["MULTI", "FLUSHALL", "GET", "EXEC"],
        ] {
            assert!(is_error(client.pipeline(refused).last().unwrap(), ""), "{refused:?}");
        }
        for line in direct {
            let reply = client.run(&format!("EVAL redis.call(unpack(ARGV)) 0 {line}"));
            assert!(is_error(&reply, "not allowed"), "{line}: {reply:?}");
        }

        let (log, end) = (cluster.process(1).output(), format!(" user=\"u\" client={own} db=0"));
        let logged = log.lines().filter_map(|it| it.split_once("command=")?.1.strip_suffix(&end));
        let expected =
            direct.iter().chain(&["ACL SETUSER v", "FLUSHALL SYNC", "SCRIPT FLUSH SYNC"]);
        assert_eq!(Vec::from_iter(logged), Vec::from_iter(expected.map(|it| format!("{it:?}"))));
        assert!(!log.contains("-secret"));
    }
}
