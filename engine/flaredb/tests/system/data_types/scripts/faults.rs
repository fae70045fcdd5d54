//! Scripts under contention, at their limits, and during failovers and splits.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use test_support::wait::wait_for;

use super::{Cluster, Connection, TIMEOUT, assert_has, call, connect, run, show, start};
use crate::support::chaos::StopOnDrop;
use crate::support::node::ask;

/// Its writes depend on table order, addresses, floats, the time and random numbers.
const COUNT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1
    redis.call('set', KEYS[1], n)
    for table in pairs({[{}] = 1, [{}] = 2}) do
        redis.call('hset', '{hot}noise', n % 50, tostring(table) .. math.random() / 3)
    end
    redis.call('xadd', '{hot}log', 'maxlen', 20, '*', 'at', redis.call('time')[2])
    redis.call('sadd', '{hot}set', n, -n) redis.call('spop', '{hot}set')
    return n";
/// Moves 7 between two accounts, and returns the total of all three.
const TRANSFER: &str = "local v = redis.call('mget', unpack(KEYS))
    redis.call('set', KEYS[1], (v[1] or 0) - 7) redis.call('set', KEYS[2], (v[2] or 0) + 7)
    return (v[1] or 0) + (v[2] or 0) + (v[3] or 0)";

/// Sends a script under `FLARE.ONCE` to any node, until it has a result.
struct RetryingClient {
    nodes: Vec<SocketAddr>,
    connection: Option<Connection>,
    session: String,
    writes: u64,
}

impl RetryingClient {
    fn new(cluster: &Cluster, number: usize) -> Self {
        let nodes = Vec::from_iter((0..3).map(|n| cluster.standalone_addr((n + number) % 3 + 1)));
        let session = call(&mut connect(nodes[0]), "FLARE.SESSION OPEN");
        Self { nodes, connection: None, session, writes: 0 }
    }

    fn eval(&mut self, script: &str, keys: &[&str]) -> i64 {
        self.writes += 1;
        let (write, count) = (self.writes.to_string(), keys.len().to_string());
        let head = ["FLARE.ONCE", &self.session, &write, &write, "EVAL", script, &count];
        wait_for("the script has a result", || {
            let connection = self.connection.take();
            self.connection = connection.or_else(|| Connection::open(self.nodes[0], TIMEOUT).ok());
            let reply = self.connection.as_mut().map(|c| c.call(&[&head, keys].concat()));
            let text = reply.and_then(Result::ok).map_or("-UNCERTAIN".into(), |r| show(&r));
            if let Ok(number) = text.parse::<i64>() {
                return Ok(number);
            }
            let codes = ["-UNCERTAIN", "-CLUSTERDOWN", "-LOADING", "-TRYAGAIN", "-OVERLOADED"];
            assert!(codes.iter().any(|code| text.starts_with(code)), "{text}");
            self.connection = None;
            self.nodes.rotate_left(1);
            Err(text)
        })
    }
}

#[test]
fn contended_scripts_stay_atomic_and_replicas_equal_through_a_failover_and_a_split() {
    let mut cluster = start("script-contention");
    let (stop, done) = (AtomicBool::new(false), [(); 2].map(|()| AtomicU64::new(0)));
    let clients = Vec::from_iter((0..9).map(|number| RetryingClient::new(&cluster, number)));
    let work = |number: usize, mut client: RetryingClient| {
        let (mut counts, mut accounts) = (Vec::new(), ["a", "b", "c"]);
        while !stop.load(Relaxed) {
            if number < 6 {
                counts.push(client.eval(COUNT, &["{hot}"]));
            } else {
                accounts.rotate_left(1 + number % 2);
                assert_eq!(client.eval(TRANSFER, &accounts), 0, "the total is constant");
            }
            done[usize::from(number >= 6)].fetch_add(1, Relaxed);
            thread::sleep(std::time::Duration::from_millis(15));
        }
        counts
    };
    let progress = || {
        let goals = [done[0].load(Relaxed) + 30, done[1].load(Relaxed) + 6];
        let is_reached = || done.iter().zip(goals).all(|(count, goal)| count.load(Relaxed) >= goal);
        wait_for("both kinds of script commit", is_reached);
    };
    let mut counts = thread::scope(|scope| {
        let (stopper, work) = (StopOnDrop(&stop), &work);
        let spawn = |(number, client)| scope.spawn(move || work(number, client));
        let threads = Vec::from_iter(clients.into_iter().enumerate().map(spawn));
        progress();
        // Slot 6093 of the counter is in group 2.
        let leader = cluster.groups(1).unwrap()[&2].leader.max(1) as usize;
        cluster.kill(leader);
        progress();
        cluster.start_node(leader);
        cluster.wait_until_ready();
        cluster.admin(1, "group split 2 --slot 6000").unwrap();
        progress();
        drop(stopper);
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=counts.len() as i64), "each increment counts once");
    let stored = call(&mut connect(cluster.standalone_addr(1)), "GET {hot}");
    assert_eq!(stored, counts.len().to_string());
    let check = cluster.admin(1, "check").unwrap();
    println!("{stored} increments, {} transfers; {check}", done[1].load(Relaxed));
}

#[test]
fn scripts_past_a_limit_have_no_effect_and_cause_no_election() {
    let cluster = start("script-limits");
    let terms = || {
        let groups = ask(cluster.client(1), &["FLARE.ADMIN", "GROUPS"]).unwrap();
        let terms = groups.text().split_whitespace().filter(|word| word.starts_with("term="));
        Vec::from_iter(terms.map(str::to_owned))
    };
    let before = terms();
    assert_eq!(before.len(), 3);
    for node in 1..=3 {
        let reply = ask(cluster.client(node), &["CONFIG", "SET", "script-time-limit", "200"]);
        assert_eq!(reply.unwrap().text(), "OK");
    }
    let endless = "while true do end";
    let hungry = "local t = {} while true do t[#t + 1] = ('x'):rep(1e3):rep(1e3) .. #t end";
    let wordy = "for i = 1, 101 do redis.call('set', 'a', ('x'):rep(1e3):rep(1e3)) end";
    // In all, they take several election timeouts on one leader and on one client's node.
    let scripts = [[("1 a", endless); 7], [("2 a b", endless); 7]].concat();
    thread::scope(|scope| {
        for (keys, script) in scripts.into_iter().chain([("1 a", hungry), ("1 a", wordy)]) {
            let mut client = connect(cluster.standalone_addr(1));
            scope.spawn(move || {
                let script = format!("redis.call('set', 'a', 1) {script}");
                let reply = run(&mut client, &format!("EVAL _ {keys}"), &script);
                assert_has(&reply, "nothing was changed");
            });
        }
    });
    for node in 1..=3 {
        ask(cluster.client(node), &["CONFIG", "SET", "script-time-limit", "3000"]).unwrap();
    }
    let reply = run(&mut connect(cluster.standalone_addr(1)), "EVAL _ 1 a", endless);
    assert_has(&reply, "time limit of 3000 ms");
    assert_eq!(call(&mut connect(cluster.standalone_addr(2)), "EXISTS a"), "0");
    assert_eq!(terms(), before);
}
