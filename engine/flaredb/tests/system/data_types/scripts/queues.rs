//! The scripts of job queues whose keys have no hash tag.

use std::collections::BTreeSet;
use std::thread;

use test_support::resp::connect;

use super::{call, run, start};

const JOBS: usize = 50_001;
const TAKEN_PER_WORKER: usize = 10;

#[test]
fn workers_on_all_nodes_take_each_job_of_a_long_queue_once() {
    let cluster = start("script-queues");
    let client = &mut connect(cluster.standalone_addr(1));
    for jobs in Vec::from_iter((0..JOBS).map(|job| job.to_string())).chunks(5000) {
        call(client, &format!("RPUSH jobs {}", jobs.join(" ")));
    }
    let take = "local job = redis.call('rpoplpush', KEYS[1], KEYS[2])
        redis.call('sadd', 'taken', job) redis.call('hset', 'job:' .. job, 'state', 'active')
        redis.call('xadd', 'events', '*', 'job', job) return job";
    let taken = thread::scope(|scope| {
        let worker = |number: usize| {
            let mut client = connect(cluster.standalone_addr([1, 2, 3][number % 3]));
            let take = move |_| run(&mut client, "EVAL _ 2 jobs active", take);
            scope.spawn(|| Vec::from_iter((0..TAKEN_PER_WORKER).map(take)))
        };
        let workers = Vec::from_iter((0..8).map(worker));
        BTreeSet::from_iter(workers.into_iter().flat_map(|worker| worker.join().unwrap()))
    });
    let count = 8 * TAKEN_PER_WORKER;
    assert_eq!(taken, (JOBS - count..JOBS).map(|job| job.to_string()).collect());
    let sizes = "return {redis.call('llen', 'jobs'), redis.call('llen', 'active'),
        redis.call('scard', 'taken'), redis.call('xlen', 'events'), #redis.call('keys', 'job:*')}";
    let expected = format!("[{} {count} {count} {count} {count}]", JOBS - count);
    assert_eq!(run(client, "EVAL_RO _ 0", sizes), expected);
}
