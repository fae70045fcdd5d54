//! The YCSB workloads through one remote client of `ranges`, with many requests in flight.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::task::{Context as TaskContext, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use ranges::Client;
use ranges::kv::{Get, KeyValue};
use ranges::remote::{ConnectOptions, connect};

use super::node::{Call, exchange};
use crate::error::{BenchError, Context};
use crate::load::{Errors, Measured, Plan, Request, histogram, requests};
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

pub(super) fn client_of(cluster: &Cluster) -> Result<Client<KeyValue>, BenchError> {
    let address: SocketAddr = exchange(cluster, &Call::RemoteAddress)?;
    let connected = connect(&address.to_string(), ConnectOptions::new()).wait();
    connected.map_err(std::io::Error::other).context("connecting to ranges")
}

pub(super) fn measure(
    cluster: &Cluster,
    client: &Client<KeyValue>,
    plan: &Plan,
) -> Result<Measured, BenchError> {
    let (mut requests, clients) = (requests(plan), plan.shape.clients);
    run(client, &mut requests, clients, plan.warmup, |_| {})?;
    let (mut latency, server_cpu, meter) =
        (histogram()?, cluster.cpu_seconds(), Meter::start(Path::new(".")));
    let record = |time: Duration| latency.saturating_record(time.as_nanos() as u64);
    run(client, &mut requests, clients, plan.measured, record)?;
    let (usage, server_cpu) = (meter.stop(), cluster.cpu_seconds() - server_cpu);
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

/// Keeps `clients` requests in flight for `duration`, and then waits for the last ones.
fn run(
    client: &Client<KeyValue>,
    requests: &mut impl Iterator<Item = Request>,
    clients: usize,
    duration: Duration,
    mut record: impl FnMut(Duration),
) -> Result<(), BenchError> {
    let (start, (sender, woken)) = (Instant::now(), mpsc::channel());
    let mut next = || -> Option<(Checked<'_>, Instant)> {
        let now = Some(Instant::now()).filter(|now| *now - start < duration)?;
        Some((Box::pin(send(client, requests.next()?)), now))
    };
    let mut places = Vec::from_iter((0..clients).map_while(|_| next()).map(Some));
    let waker = |place| Waker::from(Arc::new(PlaceWaker(place, sender.clone())));
    let (wakers, mut busy) = (Vec::from_iter((0..places.len()).map(waker)), places.len());
    wakers.iter().for_each(Waker::wake_by_ref);
    while let Some(place) = (busy > 0).then(|| woken.recv().ok()).flatten() {
        while let Some((request, since)) = &mut places[place]
            && let Poll::Ready(checked) =
                request.as_mut().poll(&mut TaskContext::from_waker(&wakers[place]))
        {
            checked.map_err(BenchError::Reply)?;
            record(since.elapsed());
            places[place] = next();
            busy -= usize::from(places[place].is_none());
        }
    }
    Ok(())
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
