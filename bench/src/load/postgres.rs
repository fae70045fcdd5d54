//! Requests on records and accounts in PostgreSQL's protocol, as prepared statements.
//!
//! The statements of one round trip are pipelined, and end with a Sync. Without a `BEGIN`, they are
//! one transaction. All values are binary.

use std::collections::VecDeque;
use std::sync::Arc;
use std::{io, mem};

use bytes::{Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;

use super::bank::{BankLoad, BankOp, BankRequest};
use super::records::{Records, Request};
use super::wire::{Decoded, Op, Wire};
use crate::error::{BenchError, Context};

pub(crate) const POSTGRES_USER: &str = "postgres";
/// The free space lets an update stay on its page, so that it changes no index.
pub(crate) const POSTGRES_TABLES: &str = "
    CREATE TABLE records (key bytea PRIMARY KEY, value bytea NOT NULL) WITH (fillfactor = 80);
    CREATE TABLE accounts (key bytea PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0))
        WITH (fillfactor = 90)";
/// The format code of binary values.
const BINARY: i16 = 1;

/// The name of a prepared statement, and its text.
type Statement = (&'static str, &'static str);

const INSERT: Statement = ("insert", "INSERT INTO records VALUES ($1, $2)");
const UPDATE: Statement = ("update", "UPDATE records SET value = $2 WHERE key = $1");
const GET: Statement = ("get", "SELECT key, value FROM records WHERE key = $1");
const SCAN: Statement =
    ("scan", "SELECT key, value FROM records WHERE key >= $1 AND key < $2 ORDER BY key LIMIT $3");
const OPEN: Statement = ("open", "INSERT INTO accounts VALUES ($1, $2)");
const TOTAL: Statement = ("total", "SELECT ''::bytea, sum(balance)::bigint FROM accounts");
const ADD: Statement = ("add", "UPDATE accounts SET balance = balance + $2 WHERE key = $1");
const BEGIN: Statement = ("begin", "BEGIN");
/// All transactions lock their rows in the order of the keys, so none deadlocks.
const LOCK: Statement =
    ("lock", "SELECT key, balance FROM accounts WHERE key IN ($1, $2) ORDER BY key FOR UPDATE");
const SET: Statement = ("set", "UPDATE accounts SET balance = $2 WHERE key = $1");
const COMMIT: Statement = ("commit", "COMMIT");

/// What the clients of a load send.
#[derive(Debug)]
pub(super) enum Requests {
    /// The records that are loaded first.
    NewRecords(Records),
    Records(Records),
    Bank(Arc<BankLoad>),
}

impl Requests {
    fn statements(&self) -> &'static [Statement] {
        match self {
            Self::NewRecords(_) | Self::Records(_) => &[INSERT, UPDATE, GET, SCAN],
            Self::Bank(_) => &[OPEN, TOTAL, ADD, BEGIN, LOCK, SET, COMMIT],
        }
    }
}

/// The purpose of a round trip.
#[derive(Debug)]
enum Step {
    Connect,
    Record(Request),
    /// The first of the two round trips of a transaction that reads.
    Lock(BankRequest),
    /// The last round trip of a write to accounts.
    Write,
    Total,
}

/// One connection to the primary.
#[derive(Debug)]
pub(super) struct Postgres {
    requests: Requests,
    in_flight: VecDeque<Step>,
    input: BytesMut,
    output: BytesMut,
    /// The rows of the oldest step so far. Every row has two columns.
    rows: Vec<(Bytes, Bytes)>,
}

impl Postgres {
    pub(super) fn new(requests: Requests) -> Self {
        let (in_flight, input, output, rows) = Default::default();
        Self { requests, in_flight, input, output, rows }
    }

    fn execute(&mut self, (name, _): Statement, values: &[&[u8]]) {
        let write = |value: &&[u8], out: &mut BytesMut| {
            out.extend_from_slice(value);
            Ok(IsNull::No)
        };
        let bound = frontend::bind("", name, [BINARY], values, write, [BINARY], &mut self.output);
        assert!(bound.is_ok() && frontend::execute("", 0, &mut self.output).is_ok());
    }

    fn send(&mut self, step: Step, out: &mut Vec<u8>) {
        frontend::sync(&mut self.output);
        out.extend_from_slice(&self.output);
        self.output.clear();
        self.in_flight.push_back(step);
    }

    fn start_record(&mut self, request: Request, is_new: bool) -> Step {
        match &request {
            Request::Put { key, value } => {
                self.execute(if is_new { INSERT } else { UPDATE }, &[key, value]);
            }
            Request::Get { key } => self.execute(GET, &[key]),
            Request::Scan { start, end, limit } => {
                self.execute(SCAN, &[start, end, &(*limit as u64).to_be_bytes()]);
            }
        }
        Step::Record(request)
    }

    fn start_bank(&mut self, request: BankRequest) -> Step {
        let BankRequest { op, amount, ref accounts } = request;
        match op {
            BankOp::Open => {
                self.execute(OPEN, &[&accounts[0], &amount.to_be_bytes()]);
                Step::Write
            }
            BankOp::Total => {
                self.execute(TOTAL, &[]);
                Step::Total
            }
            BankOp::TransferByCommands => {
                let amount = amount.cast_signed();
                let mut changes = [(&accounts[0], -amount), (&accounts[1], amount)];
                changes.sort_unstable();
                for (account, change) in changes {
                    self.execute(ADD, &[account, &change.to_be_bytes()]);
                }
                Step::Write
            }
            BankOp::Transfer | BankOp::Increment => {
                self.execute(BEGIN, &[]);
                self.execute(LOCK, &[&accounts[0], &accounts[accounts.len() - 1]]);
                Step::Lock(request)
            }
            BankOp::TransferWithDeposit => unreachable!("only ranges has this form"),
        }
    }

    /// Writes the new balances of the locked accounts.
    fn commit(&mut self, request: &BankRequest, rows: &[(Bytes, Bytes)]) -> Option<()> {
        let balance_of = |account| integer(&rows.iter().find(|(key, _)| key == account)?.1);
        let balances: Vec<u64> = request.accounts.iter().map(balance_of).collect::<Option<_>>()?;
        for (account, balance) in request.accounts.iter().zip(request.new_balances(&balances)?) {
            self.execute(SET, &[account, &balance.to_be_bytes()]);
        }
        self.execute(COMMIT, &[]);
        Some(())
    }

    /// Handles the end of a round trip. Returns whether an operation is complete.
    fn finish_step(&mut self, out: &mut Vec<u8>) -> Result<bool, String> {
        let rows = mem::take(&mut self.rows);
        let result = match self.in_flight.pop_front().ok_or("more replies than requests")? {
            Step::Connect => return Ok(false),
            Step::Record(request) => return request.check(&rows).map(|()| true),
            Step::Lock(request) => {
                self.commit(&request, &rows).ok_or("an account is missing, or lacks funds")?;
                self.send(Step::Write, out);
                return Ok(false);
            }
            // No transaction is ever repeated.
            Step::Write => 1,
            Step::Total => rows.first().and_then(|row| integer(&row.1)).ok_or("no total")?,
        };
        if let Requests::Bank(load) = &self.requests {
            load.record(result);
        }
        Ok(true)
    }
}

impl Wire for Postgres {
    fn handshake(&mut self, out: &mut Vec<u8>) {
        // The server trusts the user, so the statements need not wait for its greeting.
        assert!(frontend::startup_message([("user", POSTGRES_USER)], &mut self.output).is_ok());
        self.in_flight.push_back(Step::Connect);
        for (name, text) in self.requests.statements() {
            assert!(frontend::parse(name, text, [], &mut self.output).is_ok());
        }
        self.send(Step::Connect, out);
    }

    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        let is_new = op == Op::Insert || matches!(self.requests, Requests::NewRecords(_));
        let step = match &mut self.requests {
            Requests::NewRecords(records) | Requests::Records(records) => {
                let request = records.request(op, keys[0]);
                self.start_record(request, is_new)
            }
            Requests::Bank(load) => {
                let request = load.next_request(keys);
                self.start_bank(request)
            }
        };
        self.send(step, out);
    }

    /// Any error ends the run, because it can leave a transaction open.
    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        const WHAT: &str = "decoding a reply";
        self.input.extend_from_slice(input);
        let mut decoded = Decoded { consumed: input.len(), ..Decoded::default() };
        while let Some(message) = Message::parse(&mut self.input).context(WHAT)? {
            match message {
                Message::DataRow(row) => self.rows.push(columns(&row).context(WHAT)?),
                Message::ErrorResponse(error) => {
                    return Err(BenchError::Reply(describe(&error).context(WHAT)?));
                }
                Message::CommandComplete(done) if done.tag().context(WHAT)? == "UPDATE 0" => {
                    return Err(BenchError::Reply("an update has found no row".to_owned()));
                }
                Message::ReadyForQuery(_) => {
                    let is_complete = self.finish_step(out).map_err(BenchError::Reply)?;
                    decoded.completed += usize::from(is_complete);
                }
                _ => {}
            }
        }
        Ok(decoded)
    }
}

fn columns(row: &DataRowBody) -> io::Result<(Bytes, Bytes)> {
    let mut ranges = row.ranges();
    let mut next = || -> io::Result<Bytes> {
        Ok(row.buffer_bytes().slice(ranges.next()?.flatten().ok_or(io::ErrorKind::InvalidData)?))
    };
    Ok((next()?, next()?))
}

fn integer(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the message of an error.
fn describe(error: &ErrorResponseBody) -> io::Result<String> {
    let message = error.fields().find(|field| Ok(field.type_() == b'M'))?;
    Ok(message.map(|it| String::from_utf8_lossy(it.value_bytes()).into_owned()).unwrap_or_default())
}
