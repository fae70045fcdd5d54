//! No wake-up is lost or late. The node has no timers of its own, so a loss is a hang.
//!
//! A *waiter* is a task that waits for each source in turn. With one waiter, every wake-up finds
//! both shards asleep or falling asleep. `TEST_SCALE` multiplies the number of wake-ups.

use std::future::{Future, poll_fn};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use engine::glommio::net::{TcpListener, TcpStream};
use engine::glommio::timer::sleep;
use engine::{
    Engine, EngineConfig, Outcome, Protocol, ProtocolContext, ShardHandle, Ticket, glommio,
};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use test_support::settings::scaled;
use test_support::wait::TIMEOUT;

use crate::support::single;
use crate::{FOREVER, GROUPS, Tally, count, join, quiet_node, run};

const TIMER: usize = 0;
const SOCKET: usize = 1;
const SHARD: usize = 2;
const THREAD: usize = 3;

/// The wake-ups so far, by source.
#[derive(Debug, Default)]
struct Wakeups([AtomicU64; 4]);

impl Wakeups {
    /// Awaits `future`, and counts a wake-up if it was not ready at once.
    async fn of<T>(&self, source: usize, future: impl Future<Output = T>) -> T {
        let (mut future, mut polls) = (pin!(future), 0);
        let output = poll_fn(|context| {
            polls += 1;
            future.as_mut().poll(context)
        })
        .await;
        self.0[source].fetch_add(u64::from(polls > 1), Ordering::Relaxed);
        output
    }

    fn total(&self) -> u64 {
        self.0.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }
}

#[derive(Clone)]
struct Sources {
    wakeups: Arc<Wakeups>,
    /// The echo server of each shard.
    servers: Vec<SocketAddr>,
    /// A thread that fires each sender it receives.
    thread: mpsc::Sender<oneshot::Sender<()>>,
}

impl Sources {
    fn start(engine: &Engine) -> Self {
        let wakeups = Arc::<Wakeups>::default();
        let counts = Arc::clone(&wakeups);
        let servers = engine.spawn_on_each(move |shard| async move {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let address = listener.local_addr().unwrap();
            shard.clone().spawn(async move {
                while let Ok(stream) = listener.accept().await {
                    shard.spawn(echo(stream, Arc::clone(&counts)));
                }
            });
            address
        });
        let servers = servers.unwrap().into_iter().map(|task| join(task).unwrap()).collect();
        let (thread, senders) = mpsc::channel::<oneshot::Sender<()>>();
        thread::spawn(move || senders.iter().for_each(|sender| drop(sender.send(()))));
        Self { wakeups, servers, thread }
    }

    async fn waiter(self, shard: ShardHandle, until: u64) {
        let (wakeups, other) = (&self.wakeups, 1 - shard.shard());
        let mut stream = TcpStream::connect(self.servers[other]).await.unwrap();
        for round in (0..=u8::MAX).cycle().take_while(|_| wakeups.total() < until) {
            wakeups.of(TIMER, sleep(Duration::from_micros(5 + u64::from(round % 64)))).await;
            let mut byte = [round];
            stream.write_all(&byte).await.unwrap();
            wakeups.of(SOCKET, stream.read_exact(&mut byte)).await.unwrap();
            assert_eq!(byte, [round]);
            for _ in 0..3 {
                assert_eq!(count(wakeups.of(SHARD, shard.read_async(GROUPS[other], "")).await), 0);
                let (sender, fired) = oneshot::async_channel();
                self.thread.send(sender).unwrap();
                wakeups.of(THREAD, fired).await.unwrap();
            }
        }
    }

    /// Runs waiters on alternating shards until `until` wake-ups are counted and all have ended.
    fn run(&self, engine: &Engine, waiters: usize, on_glommio: bool, until: u64) {
        let (done, ended) = mpsc::channel();
        for waiter in 0..waiters {
            let (sources, done) = (self.clone(), done.clone());
            assert!(engine.run_on(waiter % 2, move |shard| {
                let waiter = sources.waiter(shard.clone(), until);
                let task = async move {
                    waiter.await;
                    done.send(()).unwrap();
                };
                if on_glommio {
                    glommio::spawn_local(task).detach();
                } else {
                    shard.spawn(task);
                }
            }));
        }
        for _ in 0..waiters {
            let mut seen = self.wakeups.total();
            while ended.recv_timeout(TIMEOUT).is_err() {
                let before = std::mem::replace(&mut seen, self.wakeups.total());
                assert!(seen > before, "a wake-up was lost after {:?}", self.wakeups);
            }
        }
    }
}

async fn echo(mut stream: TcpStream, wakeups: Arc<Wakeups>) {
    let mut byte = [0];
    while wakeups.of(SOCKET, stream.read_exact(&mut byte)).await.is_ok() {
        stream.write_all(&byte).await.unwrap();
    }
}

#[test]
fn mixed_wakeups_arrive() {
    let total = scaled(100_000_u64);
    let (_dir, engine) = quiet_node();
    let sources = Sources::start(&engine);
    for (waiters, until) in [(1, total / 50), (4, total / 20), (200, total)] {
        sources.run(&engine, waiters, false, until);
    }
    println!("timers, sockets, shards, threads: {:?}", sources.wakeups);
    assert!(sources.wakeups.0.iter().all(|count| count.load(Ordering::Relaxed) > total / 100));
}

#[test]
fn wakeups_of_glommio_tasks_arrive() {
    let (_dir, engine) = quiet_node();
    let sources = Sources::start(&engine);
    sources.run(&engine, 1, true, 1_000);
    sources.run(&engine, 200, true, 10_000);
    assert!(sources.wakeups.0.iter().all(|count| count.load(Ordering::Relaxed) > 100));
}

struct Echo;

impl Protocol for Echo {
    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>) {
        context.output().extend_from_slice(&input.split());
    }

    fn on_outcome(&mut self, _: Ticket, _: Outcome, _: &mut ProtocolContext<'_>) {}
}

/// The client is a task of glommio's own, so it sends while the event loop is parked. It counts its
/// timeouts until the reply. They need the shard's thread too, so a lack of CPU time adds none.
#[test]
fn input_on_the_ring_wakes_a_shard_with_tasks_at_once() {
    const REQUESTS: usize = 21;
    const POLL_INTERVAL: Duration = Duration::from_micros(500);
    let dir = test_support::temp_dir();
    let listener = engine::bind_listener((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = listener.local_addr().unwrap();
    let engine =
        Engine::builder(EngineConfig { shards: 1, tick: FOREVER, ..single(dir.path(), 1) })
            .state_machine(|_| Box::<Tally>::default())
            .listener(listener, |_| Box::new(Echo))
            .start()
            .unwrap();
    let mut stream = test_support::connect(address);
    stream.set_nonblocking(true).unwrap();
    let client = move || async move {
        let mut timeouts = [0; REQUESTS];
        for timeouts in &mut timeouts {
            sleep(4 * POLL_INTERVAL).await;
            stream.write_all(b"x").unwrap();
            while stream.read_exact(&mut [0]).is_err() {
                sleep(POLL_INTERVAL).await;
                *timeouts += 1;
            }
        }
        timeouts
    };
    let mut timeouts = run(&engine, move |_| glommio::spawn_local(client()));
    timeouts.sort_unstable();
    assert!(timeouts[REQUESTS / 2] <= 3, "timeouts per request: {timeouts:?}");
}
