//! Checks that every kind of request on a hot key ends within a bounded number of round trips,
//! and that an overloaded key keeps serving.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use engine::internal::plant_switch;
use flaredb::plant::ScriptPlant;
use flaredb::resp::reply::Reply;
use sim::{NANOS_PER_MS, Nanos};
use test_support::settings::{Rng, seeds};

use super::{Deployment, RTT};

/// The bound on a request, in round trips. It is a fixed part, and a part for each client that can
/// be ahead in the lock queue.
const ROUND_TRIPS_MAX: u64 = 30;
const ROUND_TRIPS_PER_CLIENT: u64 = 10;
/// Each client must complete this many requests while all the others keep sending.
const REQUESTS_MIN: usize = 3;

fn eval(source: &str, keys: &str) -> String {
    format!("EVAL {} {} {keys};", source.replace(' ', "\t"), keys.split(' ').count())
}

/// The kinds of requests on the hot list `a`. The first [`WRITERS`] change what all others read.
fn kinds() -> Vec<String> {
    let copy = eval("redis.call('RPUSH', 'b', redis.call('RPUSH', 'a', 1))", "a b");
    vec![
        "RPUSH a ?;".to_owned(),
        "MULTI;RPUSH a ?;RPUSH b ?;EXEC;".to_owned(),
        "MULTI;RPUSH a ?;COPY a c REPLACE;EXEC;".to_owned(),
        copy.clone(),
        format!("MULTI;{copy}EXEC;"),
        eval("return redis.call('RPUSH', 'a', 1)", "a"),
        eval("redis.call('INCR', 'job' .. redis.call('RPUSH', 'a', 1))", "a b"),
        "RPOPLPUSH a b;".to_owned(),
        "BLMOVE a b RIGHT LEFT 0;".to_owned(),
        "LLEN a;".to_owned(),
        "EXISTS a b;".to_owned(),
        eval("return redis.call('LLEN', 'a') + redis.call('LLEN', 'b')", "a b"),
    ]
}

const WRITERS: usize = 9;

impl Deployment {
    fn with_hot_list(seed: u64) -> Self {
        let mut deployment = Self::with_seed(3, seed);
        deployment.run(0..1, &format!("RPUSH a{};", " %".repeat(8000)), 1);
        deployment
    }

    /// Has each client repeat its pipeline. Returns the longest latency in round trips.
    fn check_progress(&mut self, pipelines: &[&String]) -> Result<u64, String> {
        let limit = (ROUND_TRIPS_MAX + ROUND_TRIPS_PER_CLIENT * pipelines.len() as u64) * RTT;
        let commands = |pipeline: &str| pipeline.matches(';').count();
        // Each with the time of its last request, and the number of its replies.
        let (mut clients, mut longest) = (BTreeMap::new(), 0);
        for (client, pipeline) in pipelines.iter().enumerate() {
            let connection = self.cluster.connect(client);
            self.cluster.send(connection, pipeline);
            clients.insert(connection, (*pipeline, self.cluster.now(), 0));
        }
        let mut unsatisfied = BTreeSet::from_iter(clients.keys().copied());
        while !clients.is_empty() {
            let (output, now) = (self.step(), self.cluster.now());
            if let Some((pipeline, ..)) = clients.values().find(|it| now - it.1 > limit) {
                return Err(format!("Progress: {pipeline} starves among {pipelines:?}"));
            }
            let Some((connection, bytes)) = output else { continue };
            let (pipeline, sent, replies) = clients.get_mut(&connection).unwrap();
            let mut rest = &bytes[..];
            while let Some((reply, length)) = Reply::parse(rest).unwrap() {
                assert!(!matches!(reply, Reply::Error(_)), "{pipeline}: {}", rest.escape_ascii());
                (rest, *replies) = (&rest[length..], *replies + 1);
            }
            if *replies % commands(pipeline) != 0 {
                continue;
            } else if *replies == REQUESTS_MIN * commands(pipeline) {
                unsatisfied.remove(&connection);
            }
            longest = longest.max(now - std::mem::replace(sent, now));
            if unsatisfied.is_empty() {
                clients.remove(&connection);
            } else {
                self.cluster.send(connection, pipeline);
            }
        }
        Ok(longest / RTT)
    }

    /// Has clients repeat a command, and reconnect if its reply takes longer than `timeout`.
    /// Returns the useful replies after the first timeout, and the most open connections.
    fn overload(&mut self, command: &str, clients: u64, timeout: Nanos) -> (u64, usize) {
        let (start, mut useful, mut open_max) = (self.cluster.now(), 0, 0);
        let (mut waiting, mut closed, mut next) = (BTreeMap::new(), BTreeSet::new(), 0);
        // The clients arrive one after another, as if an earlier request had timed out.
        let mut deadlines =
            VecDeque::from_iter((0..clients).map(|it| (start + it * timeout / clients, None)));
        while self.cluster.now() < start + 4 * timeout {
            let (output, now) = (self.step(), self.cluster.now());
            let mut ready = Vec::new();
            match output {
                Some((connection, _)) if closed.remove(&connection) => {
                    self.cluster.disconnect(connection);
                }
                Some((connection, reply)) => {
                    useful += u64::from(now > start + timeout && !reply.starts_with(b"-"));
                    waiting.remove(&connection);
                    ready.push(connection);
                }
                None => {}
            }
            while let Some(&(at, old)) = deadlines.front().filter(|(at, _)| *at <= now) {
                deadlines.pop_front();
                if let Some(old) = old {
                    if waiting.get(&old) != Some(&at) {
                        continue;
                    }
                    waiting.remove(&old);
                    closed.insert(old);
                    self.cluster.close_input(old);
                }
                next += 1;
                ready.push(self.cluster.connect(next));
            }
            for connection in ready {
                self.cluster.send(connection, command);
                waiting.insert(connection, now + timeout);
                deadlines.push_back((now + timeout, Some(connection)));
            }
            open_max = open_max.max(waiting.len() + closed.len());
        }
        waiting.keys().for_each(|connection| self.cluster.close_input(*connection));
        (useful, open_max)
    }
}

#[test]
fn no_kind_of_writer_starves_any_kind_of_request() {
    let kinds = kinds();
    for writer in &kinds[..WRITERS] {
        let mut deployment = Deployment::with_hot_list(1);
        let longest = kinds
            .iter()
            .map(|kind| deployment.check_progress(&[kind, writer, writer, writer]).unwrap());
        println!("{:?} against {writer}", Vec::from_iter(longest));
    }
}

#[test]
fn no_request_starves_in_a_random_mix() {
    let kinds = kinds();
    for seed in seeds(4) {
        let mut rng = Rng::new(seed);
        let clients = 0..4 + rng.below(13);
        let mix = Vec::from_iter(clients.map(|_| &kinds[rng.below(kinds.len() as u64) as usize]));
        let longest = Deployment::with_hot_list(seed).check_progress(&mix);
        println!("seed {seed}, {} clients: {longest:?}", mix.len());
        assert!(longest.is_ok(), "seed {seed}");
    }
}

#[test]
fn a_script_among_plain_writes_takes_two_transactions_and_a_planted_starvation_is_found() {
    let [write, _, _, script, ..] = &kinds()[..] else { unreachable!("there are more kinds") };
    let [healthy, planted] = [None, Some(ScriptPlant::LocksNotKept)].map(|plant| {
        let mut deployment = Deployment::with_hot_list(1);
        plant_switch::set(plant);
        deployment.check_progress(&[script, write, write, write, write, write, write])
    });
    plant_switch::clear();
    assert!(healthy.as_ref().is_ok_and(|round_trips| *round_trips <= 12), "{healthy:?}");
    assert!(planted.unwrap_err().starts_with("Progress: EVAL"));
}

#[test]
fn ten_times_too_many_impatient_clients_leave_half_of_the_best_rate() {
    const TIMEOUT: Nanos = 1500 * NANOS_PER_MS;
    const UNBATCHED: &str = "COPY x y REPLACE;";
    let start = || {
        let mut deployment = Deployment::with_hot_list(1);
        deployment.run(0..1, "SET x 1;", 1);
        deployment
    };
    // These clients keep the lock busy, and none has to wait for a permit.
    let (best, _) = start().overload(UNBATCHED, 12, TIMEOUT);
    let clients = 10 * best / 3;
    // Moves share batches, so they serve all those clients even within a shorter timeout.
    for (command, timeout, useful_min) in
        [(UNBATCHED, TIMEOUT, best / 2), ("RPOPLPUSH a b;", TIMEOUT / 3, 3 * clients)]
    {
        let mut deployment = start();
        let (useful, open) = deployment.overload(command, clients, timeout);
        let next = deployment.run(0..1, command, 1) * RTT as f64 / NANOS_PER_MS as f64;
        println!("{command} {clients} clients, {open} connections, {useful} replies, {next} ms");
        assert!(useful > useful_min && open as u64 <= clients * 5 / 4 && next < 2000.0);
    }
}

#[test]
fn impatient_clients_that_fill_many_batches_leave_half_of_the_best_rate() {
    const TIMEOUT: Nanos = 1500 * NANOS_PER_MS;
    // Sixteen fill a batch, so they queue at the anchor long before a core runs out of permits.
    let command = format!("MSET{};", String::from_iter((0..128).map(|key| format!(" k{key} 1"))));
    let (best, _) = Deployment::start(3).overload(&command, 32, TIMEOUT);
    // The best count covers three timeouts, so these are three times too many clients.
    let (useful, _) = Deployment::start(3).overload(&command, best, TIMEOUT);
    assert!(useful > best / 2, "{useful} useful replies, and {best} at best");
}
