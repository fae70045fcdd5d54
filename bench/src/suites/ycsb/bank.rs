//! The service of the transaction workloads, and the requests that a node runs on it.

use std::cell::Cell;

use futures_lite::future::BoxedLocal;
use ranges::{Client, Error, KeyRange, Rows, Service};
use serde::{Deserialize, Serialize};

use super::server::{PendingReply, reply};
use crate::load::{BankOp, BankRequest, Reply, Request, decode_request};

const BALANCE: &str = "";

/// Each key is an account. Commands and the query reply with its balance.
pub(super) struct Bank;

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    Set(u64),
    Deposit(u64),
    Withdraw(u64),
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct InsufficientFunds;

type Outcome = Result<u64, Error<InsufficientFunds>>;

impl Service for Bank {
    type Command = Command;
    type Query = ();
    type Reply = u64;
    type Error = InsufficientFunds;

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, Self::Error> {
        let balance = match command {
            Command::Set(balance) => balance,
            Command::Deposit(amount) => self.read(key, (), rows)? + amount,
            Command::Withdraw(amount) => {
                self.read(key, (), rows)?.checked_sub(amount).ok_or(InsufficientFunds)?
            }
        };
        rows.store(BALANCE, &balance);
        Ok(balance)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, Self::Error> {
        Ok(rows.load(BALANCE).unwrap_or(0))
    }

    fn is_quick((): &()) -> bool {
        true
    }
}

/// Runs a [`BankRequest`], or the `GET` with which the harness waits for a new cluster.
pub(super) fn submit(client: &Client<Bank>, command: Reply) -> Option<PendingReply> {
    let Some(request) = BankRequest::decode(&command) else {
        let Request::Get { key } = decode_request(command)? else { return None };
        return Some(reply(client.read(key, ()), integer));
    };
    Some(reply(start(client, request), integer))
}

/// Starts a request, which ends with its [result](BankOp).
pub(super) fn start(client: &Client<Bank>, request: BankRequest) -> BoxedLocal<Outcome> {
    let BankRequest { op, amount, ref accounts } = request;
    match op {
        BankOp::Open => {
            let written = client.write(&accounts[0], Command::Set(amount));
            Box::pin(async { written.await.map(|_| 1) })
        }
        BankOp::Total => Box::pin(total(client.clone())),
        BankOp::TransferByCommands => {
            let commands = [Command::Withdraw(amount), Command::Deposit(amount)];
            let written = client.write_many(accounts.iter().zip(commands));
            Box::pin(async { written.await.map(|_| 1) })
        }
        BankOp::TransferWithDeposit => Box::pin(pay(client.clone(), request)),
        BankOp::Transfer | BankOp::Increment => Box::pin(transact(client.clone(), request)),
    }
}

/// Reads the accounts and writes their new balances. Returns how often the closure has run.
async fn transact(client: Client<Bank>, request: BankRequest) -> Outcome {
    let runs = Cell::new(0);
    let transaction = client.transact(async |tx| {
        runs.set(runs.get() + 1);
        let balances = tx.read_many(request.accounts.iter().map(|key| (key, ()))).await?;
        let balances = request.new_balances(&balances).ok_or(Error::rejected(InsufficientFunds))?;
        for (key, balance) in request.accounts.iter().zip(balances) {
            tx.write(key, Command::Set(balance));
        }
        Ok(runs.get())
    });
    transaction.await
}

/// Reads only the source, and credits the target with a command. Returns how often the closure has
/// run.
async fn pay(client: Client<Bank>, request: BankRequest) -> Outcome {
    let (source, target, runs) = (&request.accounts[0], &request.accounts[1], Cell::new(0));
    let transaction = client.transact(async |tx| {
        runs.set(runs.get() + 1);
        let rest = tx.read(source, ()).await?.checked_sub(request.amount);
        tx.write(source, Command::Set(rest.ok_or(Error::rejected(InsufficientFunds))?));
        tx.write(target, Command::Deposit(request.amount));
        Ok(runs.get())
    });
    transaction.await
}

/// Uses plain scans, so that the check does not depend on the transactions that it checks.
async fn total(client: Client<Bank>) -> Outcome {
    let (mut total, mut rest) = (0, Some(KeyRange::prefix("")));
    while let Some(range) = rest {
        let page = client.scan(range, (), usize::MAX).await?;
        total += page.items.iter().map(|(_, balance)| balance).sum::<u64>();
        rest = page.rest;
    }
    Ok(total)
}

fn integer(number: u64) -> Vec<u8> {
    format!(":{number}\r\n").into()
}
