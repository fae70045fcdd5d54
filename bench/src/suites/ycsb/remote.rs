//! The workloads through remote clients of `ranges`, with many requests in flight.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::task::{Context as TaskContext, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use ranges::kv::{Get, KeyValue};
use ranges::remote::{ConnectOptions, connect};
use ranges::{Client, Service};

use super::bank::{self, Bank};
use super::node::{Call, exchange};
use crate::error::{BenchError, Context};
use crate::load::{BankLoad, Errors, Measured, Plan, Request, histogram, requests};
use crate::meter::Meter;
use crate::peers::Cluster;

/// A request that ends with the check of its reply.
type Checked<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + 'a>>;

/// Names one of the places for a request in flight.
struct PlaceWaker(usize, Sender<usize>);

impl Wake for PlaceWaker {
    fn wake(self: Arc<Self>) {
        // The measurement may have ended.
        let _ = self.1.send(self.0);
    }
}

/// Returns clients that share nothing, like those of separate processes.
pub(super) fn clients_of<S: Service>(
    cluster: &Cluster,
    count: u16,
) -> Result<Vec<Client<S>>, BenchError> {
    let address: SocketAddr = exchange(cluster, &Call::RemoteAddress)?;
    let clients = (0..count).map(|_| connect(&address.to_string(), ConnectOptions::new()).wait());
    clients.map(|it| it.map_err(std::io::Error::other).context("connecting to ranges")).collect()
}

pub(super) fn measure_records(
    cluster: &Cluster,
    clients: &[Client<KeyValue>],
    plan: &Plan,
) -> Result<Measured, BenchError> {
    let mut requests = requests(plan);
    measure(cluster, plan, |place| {
        Some(Box::pin(send(&clients[place % clients.len()], requests.next()?)))
    })
}

pub(super) fn measure_bank(
    cluster: &Cluster,
    clients: &[Client<Bank>],
    plan: &Plan,
    load: &BankLoad,
) -> Result<Measured, BenchError> {
    let mut requests = load.requests(plan);
    measure(cluster, plan, |place| {
        let outcome = bank::start(&clients[place % clients.len()], requests.next()?);
        Some(Box::pin(async {
            outcome.await.map(|attempts| load.record(attempts)).map_err(|error| error.to_string())
        }))
    })
}

/// `start` starts the next request of a place. The load does not pause after the warm-up, because
/// that would empty the queues at contended keys.
fn measure<'a>(
    cluster: &Cluster,
    plan: &Plan,
    start: impl FnMut(usize) -> Option<Checked<'a>>,
) -> Result<Measured, BenchError> {
    let (mut places, mut latency) = (Places::new(plan.shape.clients, start), histogram()?);
    places.run(plan.warmup, drop)?;
    let (server_cpu, meter) = (cluster.cpu_seconds(), Meter::start(Path::new(".")));
    places.run(plan.measured, |time| latency.saturating_record(time.as_nanos() as u64))?;
    let (usage, server_cpu) = (meter.stop(), cluster.cpu_seconds() - server_cpu);
    places.finish()?;
    Ok(Measured {
        ops: latency.len(),
        latency,
        elapsed: Duration::from_secs_f64(usage.seconds),
        server_cpu,
        client_cpu: usage.own_cores * usage.seconds,
        other_cpu: (usage.other_cores * usage.seconds - server_cpu).max(0.0),
        steal: usage.stolen_cores * usage.seconds,
        slowest_client: 1.0,
        control_millis: None,
        errors: Errors::default(),
    })
}

/// A closed loop, in which each place has one request in flight.
struct Places<'a, F> {
    start: F,
    /// The request of each place, and the time of its start.
    requests: Vec<Option<(Checked<'a>, Instant)>>,
    wakers: Vec<Waker>,
    woken: Receiver<usize>,
}

impl<'a, F: FnMut(usize) -> Option<Checked<'a>>> Places<'a, F> {
    fn new(count: usize, mut start: F) -> Self {
        let (sender, woken) = mpsc::channel();
        let waker = |place| Waker::from(Arc::new(PlaceWaker(place, sender.clone())));
        let wakers = Vec::from_iter((0..count).map(waker));
        wakers.iter().for_each(Waker::wake_by_ref);
        let requests = (0..count).map(|place| start_timed(&mut start, place)).collect();
        Self { start, requests, wakers, woken }
    }

    /// Replaces each request that ends within `duration`, and records its latency.
    fn run(
        &mut self,
        duration: Duration,
        mut record: impl FnMut(Duration),
    ) -> Result<(), BenchError> {
        let until = Instant::now() + duration;
        while let Some(rest) = until.checked_duration_since(Instant::now())
            && let Ok(place) = self.woken.recv_timeout(rest)
        {
            while let Some(latency) = self.poll(place)? {
                record(latency);
                self.requests[place] = start_timed(&mut self.start, place);
            }
        }
        Ok(())
    }

    /// Waits for the last requests.
    fn finish(mut self) -> Result<(), BenchError> {
        while self.requests.iter().any(Option::is_some)
            && let Ok(place) = self.woken.recv()
        {
            self.poll(place)?;
        }
        Ok(())
    }

    /// Returns the latency of the place's request, if that has now ended.
    fn poll(&mut self, place: usize) -> Result<Option<Duration>, BenchError> {
        let mut context = TaskContext::from_waker(&self.wakers[place]);
        let Some((request, _)) = &mut self.requests[place] else { return Ok(None) };
        let Poll::Ready(checked) = request.as_mut().poll(&mut context) else { return Ok(None) };
        checked.map_err(BenchError::Reply)?;
        Ok(self.requests[place].take().map(|(_, since)| since.elapsed()))
    }
}

fn start_timed<T>(start: impl FnOnce(usize) -> Option<T>, place: usize) -> Option<(T, Instant)> {
    let since = Instant::now();
    Some((start(place)?, since))
}

async fn send(client: &Client<KeyValue>, request: Request) -> Result<(), String> {
    let records = match &request {
        Request::Put { key, value } => client.put(key, value.clone()).await.map(|_| Vec::new()),
        Request::Get { key } => {
            client.get(key).await.map(|value| Vec::from_iter(value.map(|it| (key.to_vec(), it))))
        }
        Request::Scan { start, end, limit } => {
            let page = client.scan(start..end, Get, *limit).await;
            let record = |(key, value): (_, Option<_>)| (key, value.unwrap_or_default());
            page.map(|page| page.items.into_iter().map(record).collect())
        }
    };
    let records = records.map_err(|error| error.to_string())?;
    request.check(&Vec::from_iter(records.iter().map(|(key, value)| (&key[..], &value[..]))))
}
