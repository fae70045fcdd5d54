//! The cost of a command in this crate alone: parse, route, encode, apply, render. Prints a figure
//! in release builds: `cargo test --release -p flaredb --test protocol hot_path:: -- --nocapture`.

use std::time::Instant;

use bytes::BytesMut;
use engine::{
    ApplyBatch, Entry, Index, LogId, Op, Protocol, ProtocolContext, Replies, StateMachine, Term,
};
use flaredb::resp::reply::put_command;

use crate::common::Host;

const PIPELINE: usize = 256;
const ROUNDS: usize = if cfg!(debug_assertions) { 20 } else { 8_000 };

fn drive(name: &str, make: impl Fn(usize) -> Vec<Vec<u8>>) {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let bursts: Vec<Vec<u8>> = (0..64)
        .map(|burst| {
            let mut bytes = Vec::new();
            for i in 0..PIPELINE {
                let args = make(burst * PIPELINE + i);
                put_command(&mut bytes, &args.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
            bytes
        })
        .collect();
    let (mut output, mut requests, mut closing) = (Vec::new(), Vec::new(), false);
    let (mut input, mut entries, mut replies) = (BytesMut::new(), Vec::new(), Replies::default());
    let mut replied = 0;
    let started = Instant::now();
    for round in 0..ROUNDS {
        input.extend_from_slice(&bursts[round % bursts.len()]);
        let mut context = ProtocolContext::new(
            &mut output,
            &mut requests,
            &mut closing,
            &host.view,
            host.unix_ms,
        );
        client.protocol.on_bytes(&mut input, &mut context);
        let burst: Vec<_> = std::mem::take(&mut requests);
        entries.clear();
        for (_, op, _) in &burst {
            if let Op::Write(entry) = op {
                entries.push(Entry::command(LogId::new(Term(1), Index(1)), entry.clone()));
            }
        }
        let machine = &mut host.groups[0];
        machine.apply(&mut ApplyBatch::new(&entries, &mut replies));
        let (mut written, mut read) = (0, Vec::new());
        for (_, op, ticket) in burst {
            let result = match op {
                Op::Write(_) => {
                    written += 1;
                    bytes::Bytes::copy_from_slice(replies.reply(written - 1))
                }
                Op::Read(query) | Op::ReadHere(query) => {
                    read.clear();
                    machine.read(&query, &mut read);
                    bytes::Bytes::copy_from_slice(&read)
                }
                Op::Admin(_) => unreachable!("no admin command is sent"),
            };
            let mut context = ProtocolContext::new(
                &mut output,
                &mut requests,
                &mut closing,
                &host.view,
                host.unix_ms,
            );
            client.protocol.on_outcome(ticket, Ok(result), &mut context);
        }
        replied += output.len();
        output.clear();
    }
    let elapsed = started.elapsed();
    let commands = ROUNDS * PIPELINE;
    assert!(replied >= commands * 4 && !closing);
    let rate = commands as f64 / elapsed.as_secs_f64() / 1e6;
    println!("{name}: {rate:.2} million commands per second");
}

#[test]
fn the_hot_path() {
    let key = |i: usize| format!("key:{:012}", i * 7919 % 100_000).into_bytes();
    let value = vec![b'x'; 64];
    drive("SET", |i| vec![b"SET".to_vec(), key(i), value.clone()]);
    drive("GET", |i| vec![b"GET".to_vec(), key(i)]);
    drive("INCR", |i| vec![b"INCR".to_vec(), key(i)]);
}
