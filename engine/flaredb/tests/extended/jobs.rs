//! Acknowledged jobs survive leader kills and a split.
//!
//! Producers push job IDs. Each worker moves one to its own processing list with `BLMOVE`, and
//! completes it with a script. One queue has a hash tag; the keys of the other are in several
//! groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;
use std::time::Duration;

use test_support::resp::{Reply, slot};
use test_support::settings::{scaled, seed};
use test_support::wait::wait_for;

use crate::support::background::StopOnDrop;
use crate::support::chaos::Rng;
use crate::support::client::{Outcome, StandaloneClient};
use crate::support::cluster::Cluster;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The key prefixes of the queues, and the hash tag of the first.
const QUEUES: [&str; 2] = ["{jobs}", "jobs"];
const TAG: &str = "jobs";

/// Producers, and workers, of each queue.
const CLIENTS: usize = 3;

/// Completes a job that is in the processing list, and counts that in the key named by its ID.
const COMPLETE: &str = "
    if redis.call('LREM', KEYS[1], 1, ARGV[1]) == 0 then return 0 end
    return redis.call('INCR', KEYS[2])";

/// Repeats a command until it has a reply. Also returns whether an earlier attempt may have
/// taken effect.
fn repeat(client: &mut StandaloneClient, words: &[&str]) -> (Reply, bool) {
    let mut is_repeated = false;
    let reply = wait_for(&format!("{words:?} has a reply"), || {
        let outcome = client.call(words);
        is_repeated |= matches!(outcome, Outcome::Unknown(_));
        outcome.known()
    });
    (reply, is_repeated)
}

fn complete(client: &mut StandaloneClient, processing: &str, job: &str) -> (Reply, bool) {
    repeat(client, &["EVAL", COMPLETE, "2", processing, job, job])
}

/// Returns how often each job was completed.
fn completions(client: &mut StandaloneClient) -> BTreeMap<String, String> {
    let (keys, _) = repeat(client, &["KEYS", "*:job:*"]);
    let jobs: Vec<&str> = keys.list().iter().map(Reply::text).collect();
    let mut all = BTreeMap::new();
    for jobs in jobs.chunks(500) {
        let (counts, _) = repeat(client, &[&["MGET"], jobs].concat());
        let pairs = jobs.iter().zip(counts.list());
        all.extend(pairs.map(|(job, count)| ((*job).to_owned(), count.text().to_owned())));
    }
    all
}

/// What the clients share with the test.
#[derive(Default)]
struct Soak {
    /// Producers pause at this many acknowledged jobs, so that jobs are left for every fault.
    quota: AtomicUsize,
    acknowledged: Mutex<BTreeSet<String>>,
    uncertain: Mutex<BTreeSet<String>>,
    /// Jobs that workers have completed, or found completed.
    handled: AtomicUsize,
    /// Jobs found in a processing list after a `BLMOVE` whose reply was lost.
    recovered: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Soak {
    fn acknowledged(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Pushes jobs. A push is never repeated: each attempt has a new ID.
    fn produce(&self, mut client: StandaloneClient, queue: &str, producer: usize) {
        let ready = format!("{queue}:ready");
        for number in (0..).take_while(|_| !self.is_stopped.load(SeqCst)) {
            if self.acknowledged() >= self.quota.load(SeqCst) {
                thread::sleep(RETRY_DELAY);
                continue;
            }
            let job = format!("{queue}:job:{producer}:{number}");
            match client.call(&["LPUSH", &ready, &job]) {
                Outcome::Known(_) => self.acknowledged.lock().unwrap().insert(job),
                Outcome::Unknown(_) => self.uncertain.lock().unwrap().insert(job),
                Outcome::Refused(_) => continue,
            };
        }
    }

    fn work(&self, mut client: StandaloneClient, queue: &str, worker: usize) {
        let (ready, processing) = (format!("{queue}:ready"), format!("{queue}:worker{worker}"));
        while !self.is_stopped.load(SeqCst) {
            match client.call(&["BLMOVE", &ready, &processing, "RIGHT", "LEFT", "0.5"]) {
                Outcome::Known(Reply::Text(job)) => {
                    let (count, is_repeated) = complete(&mut client, &processing, &job);
                    let is_valid = count.integer() == 1 || is_repeated && count.integer() == 0;
                    assert!(is_valid, "{job} was moved to {processing}, but completed {count:?}");
                    self.handled.fetch_add(1, SeqCst);
                }
                _ => {
                    for job in repeat(&mut client, &["LRANGE", &processing, "0", "-1"]).0.list() {
                        complete(&mut client, &processing, job.text());
                        self.handled.fetch_add(1, SeqCst);
                        self.recovered.fetch_add(1, SeqCst);
                    }
                }
            }
        }
    }
}

#[test]
fn acknowledged_jobs_survive_leader_kills_and_a_split() {
    let (jobs, kills): (usize, usize) = (scaled(200), scaled(2));
    let mut cluster = Cluster::prepare("job-soak").with_standalone().with_groups(3).started();
    let group_of = |key: &str| cluster.owner(key).0;
    assert!((0..CLIENTS).any(|n| group_of(&format!("jobs:worker{n}")) != group_of("jobs:ready")));

    let (soak, nodes) = (&Soak::default(), &cluster.layout.standalone.clone());
    let client = |node| StandaloneClient::new(nodes, node, &["OVERLOADED"]).staying_after_errors();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&soak.is_stopped);
        for (queue, n) in QUEUES.into_iter().flat_map(|q| (0..CLIENTS).map(move |n| (q, n))) {
            scope.spawn(move || soak.produce(client(n), queue, n));
            scope.spawn(move || soak.work(client(n), queue, n));
        }

        // Each fault has its share of the jobs, and strikes while they are being pushed.
        let (share, mut rng) = (jobs.div_ceil(kills + 1), Rng::new(seed(0), 0));
        for fault in 0..=kills {
            let key = if fault % 2 == 0 || fault == kills / 2 { TAG } else { "jobs:ready" };
            let (group, leader) = cluster.owner(key);
            soak.quota.store(share * (fault + 1), SeqCst);
            let strike_at = share * fault + 1 + rng.below(share as u64 / 2) as usize;
            wait_for("jobs are acknowledged", || soak.acknowledged() >= strike_at);
            if fault == kills / 2 {
                cluster.admin(1, &format!("group split {group} --slot {}", slot(TAG))).unwrap();
                wait_for("the queue has moved", || cluster.owner(TAG).0 != group);
                continue;
            }
            cluster.kill(leader);
            wait_for("two nodes accept jobs", || soak.acknowledged() >= soak.quota.load(SeqCst));
            cluster.start_node(leader);
            cluster.wait_until_ready();
        }

        let mut client = client(0);
        for count in 1..=jobs {
            wait_for("another job is completed", || soak.handled.load(SeqCst) >= count);
        }
        wait_for("every acknowledged job is completed", || {
            let done = completions(&mut client);
            soak.acknowledged.lock().unwrap().iter().all(|job| done.contains_key(job))
        });
    });

    let done = completions(&mut client(0));
    let acknowledged = soak.acknowledged.lock().unwrap();
    let uncertain = soak.uncertain.lock().unwrap();
    let lost = acknowledged.iter().filter(|job| !done.contains_key(*job)).count();
    let repeated = done.values().filter(|count| *count != "1").count();
    let is_expected = |job: &&String| acknowledged.contains(*job) || uncertain.contains(*job);
    let refused = done.len() - done.keys().filter(is_expected).count();
    println!(
        "{} jobs acknowledged, {kills} leader kills, 1 split: {lost} lost, {repeated} completed \
         twice, {refused} refused but completed; {} uncertain pushes, {} jobs recovered",
        acknowledged.len(),
        uncertain.len(),
        soak.recovered.load(SeqCst),
    );
    assert_eq!((lost, repeated, refused), (0, 0, 0));
}
