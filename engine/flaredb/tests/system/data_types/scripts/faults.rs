//! Scripts under contention, at their limits, and during failovers and splits.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use test_support::resp::connect;
use test_support::wait::wait_for;

use super::{assert_has, call, run, start};
use crate::support::background::StopOnDrop;
use crate::support::client::StandaloneClient;
use crate::support::cluster::Cluster;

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
    client: StandaloneClient,
    session: String,
    writes: u64,
}

impl RetryingClient {
    fn new(cluster: &Cluster, number: usize) -> Self {
        let refusals = ["TRYAGAIN", "OVERLOADED"];
        let mut client = StandaloneClient::new(&cluster.layout.standalone, number, &refusals);
        let session = client.call(&["FLARE.SESSION", "OPEN"]).known().unwrap().to_string();
        Self { client, session, writes: 0 }
    }

    fn eval(&mut self, script: &str, keys: &[&str]) -> i64 {
        self.writes += 1;
        let (write, count) = (self.writes.to_string(), keys.len().to_string());
        let head = ["FLARE.ONCE", &self.session, &write, &write, "EVAL", script, &count];
        let words = [&head, keys].concat();
        wait_for("the script has a result", || self.client.call(&words).known()).integer()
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
        let leader = cluster.leader(2);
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
    let terms = || Vec::from_iter(cluster.replicas(1).unwrap().iter().map(|replica| replica.term));
    let before = terms();
    assert_eq!(before.len(), 3);
    (1..=3).for_each(|node| cluster.configure(node, "script-time-limit", 200));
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
    (1..=3).for_each(|node| cluster.configure(node, "script-time-limit", 3000));
    let reply = run(&mut connect(cluster.standalone_addr(1)), "EVAL _ 1 a", endless);
    assert_has(&reply, "time limit of 3000 ms");
    assert_eq!(call(&mut connect(cluster.standalone_addr(2)), "EXISTS a"), "0");
    assert_eq!(terms(), before);
}
