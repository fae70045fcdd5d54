//! Requests on accounts, for the transaction workloads of `bench ycsb`, and their form in RESP.
//!
//! A command is the name of its [`BankOp`], an amount, and the accounts. The reply is an integer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Plan;
use super::keys::{OpId, key};
use super::resp::{Reply, command, parse};
use super::wire::{Decoded, Op, Wire};
use super::workload::Chooser;
use crate::error::BenchError;

/// No run can exhaust this balance, so a transfer that lacks funds counts as an error.
pub(crate) const OPENING_BALANCE: u64 = 1_000_000_000;
const AMOUNT_MAX: u64 = 100;

/// An operation on accounts. Its result is the number of attempts, except for `Total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BankOp {
    /// Sets the balance of an account to the amount.
    Open,
    /// Returns the sum of all balances. No write may be in flight.
    Total,
    /// Reads two balances, and writes them with the amount moved from the first to the second.
    Transfer,
    /// Moves the amount with a withdrawal and a deposit in one request. Not for etcd.
    TransferByCommands,
    /// Reads the first balance, writes it less the amount, and deposits that amount. RESP only.
    TransferWithDeposit,
    /// Reads a balance, and writes it increased by one.
    Increment,
}

impl BankOp {
    const ALL: [Self; 6] = [
        Self::Open,
        Self::Total,
        Self::Transfer,
        Self::TransferByCommands,
        Self::TransferWithDeposit,
        Self::Increment,
    ];

    fn is_transfer(self) -> bool {
        matches!(self, Self::Transfer | Self::TransferByCommands | Self::TransferWithDeposit)
    }

    fn name(self) -> &'static [u8] {
        match self {
            Self::Open => b"OPEN",
            Self::Total => b"TOTAL",
            Self::Transfer => b"TRANSFER",
            Self::TransferByCommands => b"MOVE",
            Self::TransferWithDeposit => b"PAY",
            Self::Increment => b"INCR",
        }
    }
}

/// An operation with its arguments.
#[derive(Debug)]
pub(crate) struct BankRequest {
    pub(crate) op: BankOp,
    pub(crate) amount: u64,
    pub(crate) accounts: Vec<Vec<u8>>,
}

impl BankRequest {
    /// Returns the request in a parsed command, or `None` if it is not one.
    pub(crate) fn decode(command: &Reply) -> Option<Self> {
        let Reply::List(words) = command else { return None };
        let [Reply::Text(name), amount, accounts @ ..] = &words[..] else { return None };
        let op = BankOp::ALL.into_iter().find(|op| op.name() == name)?;
        let accounts = accounts.iter().map(|account| account.text().map(String::into_bytes));
        let accounts: Vec<_> = accounts.collect::<Option<_>>()?;
        let amount = amount.text()?.parse().ok()?;
        let is_complete = accounts.len() == 1 + usize::from(op.is_transfer());
        is_complete.then_some(Self { op, amount, accounts })
    }

    /// Returns the balances to write, given those that a transfer or an increment has read.
    /// Returns `None` if the source lacks funds.
    pub(crate) fn new_balances(&self, balances: &[u64]) -> Option<Vec<u64>> {
        match *balances {
            [from, to] => Some(vec![from.checked_sub(self.amount)?, to + self.amount]),
            _ => Some(balances.iter().map(|balance| balance + self.amount).collect()),
        }
    }
}

/// One operation that all clients of a load repeat, and its results including the warm-up.
#[derive(Debug)]
pub(crate) struct BankLoad {
    op: BankOp,
    started: AtomicU64,
    completed: AtomicU64,
    result_sum: AtomicU64,
}

impl BankLoad {
    pub(crate) fn new(op: BankOp) -> Arc<Self> {
        let [started, completed, result_sum] = [0; 3].map(AtomicU64::new);
        Arc::new(Self { op, started, completed, result_sum })
    }

    /// Returns the number of successful operations.
    pub(crate) fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }

    /// Returns the sum of their [results](BankOp).
    pub(crate) fn result_sum(&self) -> u64 {
        self.result_sum.load(Ordering::Relaxed)
    }

    pub(super) fn next_request(&self, accounts: &[&[u8]]) -> BankRequest {
        let amount = match self.op {
            BankOp::Open => OPENING_BALANCE,
            BankOp::Total => 0,
            BankOp::Increment => 1,
            // With equal amounts, a lost withdrawal and a lost deposit would cancel in the total.
            BankOp::Transfer | BankOp::TransferByCommands | BankOp::TransferWithDeposit => {
                1 + self.started.fetch_add(1, Ordering::Relaxed) % AMOUNT_MAX
            }
        };
        let accounts = accounts.iter().map(|account| account.to_vec()).collect();
        BankRequest { op: self.op, amount, accounts }
    }

    /// Returns the requests of a plan, for a client without sockets of the harness.
    pub(crate) fn requests(&self, plan: &Plan) -> impl Iterator<Item = BankRequest> {
        let mut chooser = Chooser::new(plan.shape.workload, plan.access, plan.keys.count(), (0, 1));
        (0..).map_while(move |sequence| {
            let op_id = OpId { client: 0, clients: 1, sequence };
            Some(match plan.keys.pick(chooser.choose()?.1, op_id) {
                (first, None) => self.next_request(&[&key(first)]),
                (first, Some(second)) => self.next_request(&[&key(first), &key(second)]),
            })
        })
    }

    pub(crate) fn record(&self, result: u64) {
        self.completed.fetch_add(1, Ordering::Relaxed);
        self.result_sum.fetch_add(result, Ordering::Relaxed);
    }
}

/// One RESP connection to a node that has accounts.
#[derive(Debug)]
pub(super) struct BankWire(pub(super) Arc<BankLoad>);

impl Wire for BankWire {
    fn encode(&mut self, _: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        let BankRequest { op, amount, .. } = self.0.next_request(keys);
        command(&[&[op.name(), amount.to_string().as_bytes()], keys].concat(), out);
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        while let Some((reply, length)) = parse(&input[decoded.consumed..], 0)? {
            decoded.consumed += length;
            decoded.completed += 1;
            match reply {
                Reply::Integer(result @ 0..) => self.0.record(result.unsigned_abs()),
                other => decoded.errors.push(format!("{other:?}")),
            }
        }
        Ok(decoded)
    }
}
