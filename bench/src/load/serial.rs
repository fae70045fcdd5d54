//! The latency of an otherwise idle system: one operation at a time, on each endpoint in turn.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use hdrhistogram::Histogram;

use super::wire::wire;
use super::workload::Chooser;
use super::{Errors, Plan, STALL, Target, histogram, key};
use crate::error::{BenchError, Tried};

/// Sends `samples` operations to each endpoint, after one that warms the connection up. Returns
/// the latencies of the successful ones, in nanoseconds.
pub(crate) fn run_serial(
    target: &Target,
    plan: &Plan,
    samples: u16,
) -> Result<(Histogram<u64>, Errors), BenchError> {
    let (mut latency, mut errors) = (histogram()?, Errors::default());
    let mut chooser = Chooser::new(plan.workload, plan.access, plan.keys.count(), (0, 1));
    for (client, address) in target.endpoints.iter().enumerate() {
        let mut stream = TcpStream::connect(address).tried(format!("connecting to {address}"))?;
        stream.set_nodelay(true).tried("setting TCP_NODELAY")?;
        stream.set_read_timeout(Some(STALL)).tried("setting the read timeout")?;
        let mut wire = wire(target.dialect, plan, client);
        let (mut input, mut output, mut chunk) = (Vec::new(), Vec::new(), [0; 4096]);
        wire.greet(&mut output);
        for sample in 0..=samples {
            let Some((op, number)) = chooser.choose(&mut None) else { break };
            wire.encode(op, &[&key(number)], &mut output);
            wire.end_batch(&mut output);
            let start = Instant::now();
            let error = loop {
                stream.write_all(&std::mem::take(&mut output)).tried("sending an operation")?;
                match stream.read(&mut chunk).tried("waiting for a reply")? {
                    0 => return Err(BenchError::Answer("the connection was closed".to_owned())),
                    read => input.extend_from_slice(&chunk[..read]),
                }
                let mut decoded = wire.decode(&input, &mut output)?;
                input.drain(..decoded.consumed);
                if decoded.answers > 0 {
                    break decoded.errors.pop();
                }
            };
            match error {
                Some(error) => errors.record(error),
                None if sample > 0 => latency.saturating_record(start.elapsed().as_nanos() as u64),
                None => {}
            }
        }
    }
    Ok((latency, errors))
}
