//! The clients of a node that stays up do not notice that leaders on other nodes crash.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use test_support::resp::{Reply, connect};
use test_support::wait::wait_for;

use crate::support::background::StopOnDrop;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;

const WORKERS: usize = 8;
/// Kills go on until this many writes had a lost outcome.
const FENCES_MIN: u64 = 12;
const SCRIPT: &str = "redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[2]))";

#[test]
fn no_job_is_lost_and_no_write_is_repeated_when_leaders_are_killed() {
    let mut cluster = Cluster::start_standalone("failover");
    let addr = cluster.standalone_addr(1);
    let keys = |node, name| Vec::from_iter(cluster.keys_led_by(node, name).take(4));
    let (near, far) = (keys(2, "near"), keys(3, "far"));
    let queues = [&near[0], &far[0]];
    let (stop, pushed) = (AtomicBool::new(false), AtomicU64::new(0));

    let work = |queue: &str| {
        let (_stop, mut client, mut jobs) = (StopOnDrop(&stop), connect(addr), Vec::new());
        loop {
            match client.run(&format!("BRPOP {queue} 0")).list()[1].text() {
                "end" => return jobs,
                job => jobs.push(job.parse::<u64>().unwrap()),
            }
        }
    };
    let produce = |queue: &str| {
        let mut client = connect(addr);
        let mut push = |job: &str| client.run(&format!("LPUSH {queue} {job}"));
        let mut reply = Reply::Integer(0);
        while !stop.load(SeqCst) && matches!(reply, Reply::Integer(_)) {
            reply = push(&pushed.fetch_add(1, SeqCst).to_string());
        }
        push(&["end"; WORKERS / 2].join(" "));
        reply.integer();
    };
    // The last reply to the commands must count their repetitions.
    let count = |lines: Vec<String>| {
        let (_stop, mut client) = (StopOnDrop(&stop), connect(addr));
        for n in (1..).take_while(|_| !stop.load(SeqCst)) {
            let replies = client.pipeline(&lines);
            let last = replies.last().unwrap();
            assert!(
                [Reply::Integer(n), Reply::List(vec![Reply::Integer(n); 2])].contains(last),
                "{lines:?}, {n}: {replies:?}"
            );
        }
    };
    let counters = [
        vec![format!("INCR {}", near[1])],
        vec![format!("EVAL {SCRIPT} 2 {{{0}}}a {{{0}}}b", far[1])],
        vec![format!("EVAL {SCRIPT} 2 {} {}", near[2], far[2])],
        ["MULTI".into(), format!("INCR {}", far[3]), format!("INCR {}", near[3]), "EXEC".into()]
            .into(),
    ];

    let taken = thread::scope(|scope| {
        let workers =
            Vec::from_iter((0..WORKERS).map(|n| scope.spawn(move || work(queues[n % 2]))));
        queues.into_iter().for_each(|queue| drop(scope.spawn(move || produce(queue))));
        counters.into_iter().for_each(|lines| drop(scope.spawn(move || count(lines))));
        let stopper = StopOnDrop(&stop);
        for round in 0.. {
            let before = pushed.load(SeqCst);
            wait_for("jobs flow", || pushed.load(SeqCst) > before + 50 || stop.load(SeqCst));
            if stop.load(SeqCst) || round >= 2 && info_number(addr, "write_fences") >= FENCES_MIN {
                break;
            }
            assert!(round < 40, "no write was in flight at a kill");
            let victim = 2 + round % 2;
            cluster.kill(victim);
            cluster.start_node(victim);
            cluster.wait_until_ready();
            cluster.wait_until_each_node_leads();
        }
        drop(stopper);
        Vec::from_iter(workers.into_iter().flat_map(|worker| worker.join().unwrap()))
    });
    let (pushed, distinct) = (pushed.load(SeqCst) as usize, BTreeSet::from_iter(&taken).len());
    assert_eq!((taken.len(), distinct), (pushed, pushed));
}
