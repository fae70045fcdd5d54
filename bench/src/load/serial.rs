//! The latency of an otherwise idle system: one operation at a time, on each endpoint in turn.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use hdrhistogram::Histogram;

use super::socket::{connect, receive};
use super::wire::{Wire, wire};
use super::workload::Chooser;
use super::{Errors, Plan, STALL_TIMEOUT, Target, histogram, key};
use crate::error::{BenchError, Context};

/// Sends `samples` operations to each endpoint, after one that warms the connection up. Returns
/// the latencies of the successful ones, in nanoseconds.
pub(crate) fn run_serial(
    target: &Target,
    plan: &Plan,
    samples: u16,
) -> Result<(Histogram<u64>, Errors), BenchError> {
    let (mut latency, mut errors) = (histogram()?, Errors::default());
    for (number, address) in target.endpoints.iter().enumerate() {
        let mut client = SerialClient::connect(target, *address, plan, number)?;
        for sample in 0..=samples {
            let start = Instant::now();
            match client.call()? {
                Some(error) => errors.record(error),
                None if sample > 0 => latency.saturating_record(start.elapsed().as_nanos() as u64),
                None => {}
            }
        }
    }
    Ok((latency, errors))
}

/// A connection with one operation in flight.
pub(crate) struct SerialClient {
    stream: TcpStream,
    wire: Box<dyn Wire>,
    chooser: Chooser,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl SerialClient {
    pub(crate) fn connect(
        target: &Target,
        address: SocketAddr,
        plan: &Plan,
        number: usize,
    ) -> Result<Self, BenchError> {
        let stream = connect(address, STALL_TIMEOUT)?;
        let (mut wire, mut output) = (wire(target.protocol, plan, number), Vec::new());
        wire.handshake(&mut output);
        let chooser = Chooser::new(plan.shape.workload, plan.access, plan.keys.count(), (0, 1));
        Ok(Self { stream, wire, chooser, input: Vec::new(), output })
    }

    /// Runs the next operation, and returns the server's error if it has failed.
    pub(crate) fn call(&mut self) -> Result<Option<String>, BenchError> {
        let Self { stream, wire, chooser, input, output } = self;
        let exhausted = || BenchError::Usage("the workload has no more operations".to_owned());
        let (op, number) = chooser.choose(&mut None).ok_or_else(exhausted)?;
        wire.encode(op, &[&key(number)], output);
        wire.end_batch(output);
        loop {
            stream.write_all(&std::mem::take(output)).context("sending an operation")?;
            receive(stream, input)?;
            let mut decoded = wire.decode(input, output)?;
            input.drain(..decoded.consumed);
            if decoded.completed > 0 {
                return Ok(decoded.errors.pop());
            }
        }
    }
}
