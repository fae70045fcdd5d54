//! Requests on accounts as calls to etcd. A balance is stored in decimal.
//!
//! A transaction reads its accounts with one Txn. A second Txn puts the new balances if the mod
//! revisions are unchanged, and otherwise reads the accounts again, so a retry takes one call.

use std::sync::Arc;

use super::{
    PUT, RANGE, TXN, bytes_field, key_values, take_bytes_field, take_varint, varint, wrong_reply,
};
use crate::load::bank::{BankLoad, BankOp, BankRequest};

/// Field numbers of `TxnRequest`.
const COMPARE: u8 = 1;
const SUCCESS: u8 = 2;
const FAILURE: u8 = 3;
/// Field numbers of `RequestOp`.
const REQUEST_RANGE: u8 = 1;
const REQUEST_PUT: u8 = 2;

/// A request in flight.
#[derive(Debug)]
pub(super) struct BankCall {
    load: Arc<BankLoad>,
    request: BankRequest,
    /// The number of conditional writes that have been sent.
    attempts: u64,
}

/// An account as a Txn has read it.
struct Account {
    balance: u64,
    mod_revision: usize,
}

impl BankCall {
    pub(super) fn new(load: &Arc<BankLoad>, accounts: &[&[u8]]) -> Self {
        Self { load: Arc::clone(load), request: load.next_request(accounts), attempts: 0 }
    }

    /// Appends the message of the first call, and returns its method.
    pub(super) fn start(&self, message: &mut Vec<u8>) -> &'static str {
        match self.request.op {
            BankOp::Open => {
                message.extend(put(&self.request.accounts[0], self.request.amount));
                PUT
            }
            BankOp::Total => {
                // A zero byte as both key and range end selects all keys.
                bytes_field(1, &[0], message);
                bytes_field(2, &[0], message);
                RANGE
            }
            BankOp::Transfer | BankOp::Increment => {
                self.append_reads(SUCCESS, message);
                TXN
            }
            BankOp::TransferByCommands | BankOp::TransferWithDeposit => {
                unreachable!("etcd has no commands")
            }
        }
    }

    /// Handles a framed response. Returns the next `TxnRequest`, or `None` if the request is done.
    pub(super) fn advance(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let wrong = || wrong_reply(response);
        let result = match self.request.op {
            BankOp::Open => 1,
            BankOp::Total => total(response).ok_or_else(wrong)?,
            _ if self.attempts > 0 && has_succeeded(response) => self.attempts,
            _ => {
                let accounts = accounts(response);
                let accounts = accounts.filter(|it| it.len() == self.request.accounts.len());
                self.attempts += 1;
                return self.conditional_write(&accounts.ok_or_else(wrong)?).map(Some);
            }
        };
        self.load.record(result);
        Ok(None)
    }

    fn conditional_write(&self, accounts: &[Account]) -> Result<Vec<u8>, String> {
        const TARGET_MOD: [u8; 2] = [2 << 3, 2];
        const MOD_REVISION: u8 = 6 << 3;
        let balances = Vec::from_iter(accounts.iter().map(|account| account.balance));
        let balances = self.request.new_balances(&balances).ok_or("insufficient funds")?;
        let mut message = Vec::new();
        for ((key, account), balance) in self.request.accounts.iter().zip(accounts).zip(balances) {
            let mut compare = TARGET_MOD.to_vec();
            bytes_field(3, key, &mut compare);
            compare.push(MOD_REVISION);
            varint(account.mod_revision, &mut compare);
            bytes_field(COMPARE, &compare, &mut message);
            bytes_field(SUCCESS, &field(REQUEST_PUT, &put(key, balance)), &mut message);
        }
        self.append_reads(FAILURE, &mut message);
        Ok(message)
    }

    /// Appends a read of each account to one branch of a `TxnRequest`.
    fn append_reads(&self, branch: u8, message: &mut Vec<u8>) {
        for key in &self.request.accounts {
            bytes_field(branch, &field(REQUEST_RANGE, &field(1, key)), message);
        }
    }
}

/// Returns a message with one length-delimited field.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    bytes_field(number, bytes, &mut message);
    message
}

/// Returns a `PutRequest`.
fn put(key: &[u8], balance: u64) -> Vec<u8> {
    let mut message = field(1, key);
    bytes_field(2, balance.to_string().as_bytes(), &mut message);
    message
}

/// Returns whether the comparisons of a framed `TxnResponse` have held.
fn has_succeeded(response: &[u8]) -> bool {
    response.get(5..).and_then(|message| varint_field(2, message)) == Some(1)
}

/// Returns the accounts that a framed `TxnResponse` has read.
fn accounts(response: &[u8]) -> Option<Vec<Account>> {
    let (mut rest, mut accounts) = (response.get(5..)?, Vec::new());
    while let Some(mut response_op) = take_bytes_field(3, &mut rest) {
        let mut range = take_bytes_field(1, &mut response_op)?;
        let mut pair = take_bytes_field(2, &mut range)?;
        let mod_revision = varint_field(3, pair)?;
        accounts.push(Account { balance: balance(take_bytes_field(5, &mut pair)?)?, mod_revision });
    }
    Some(accounts)
}

/// Returns the sum of the balances in a framed `RangeResponse`.
fn total(response: &[u8]) -> Option<u64> {
    key_values(response)?.into_iter().map(|(_, value)| balance(value)).sum()
}

fn balance(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// Returns the first varint field with this number.
fn varint_field(number: usize, mut message: &[u8]) -> Option<usize> {
    loop {
        let (tag, value) = (take_varint(&mut message)?, take_varint(&mut message)?);
        if tag == number << 3 {
            return Some(value);
        }
        if tag & 7 == 2 {
            message = message.get(value..)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a framed `TxnResponse` that has read these balances at one revision.
    fn response(succeeded: bool, revision: u8, balances: &[&str]) -> Vec<u8> {
        let mut response = vec![0; 5];
        response.extend(succeeded.then_some([2 << 3, 1]).into_iter().flatten());
        for balance in balances {
            let pair = [field(1, b"k"), vec![3 << 3, revision], field(5, balance.as_bytes())];
            bytes_field(3, &field(1, &field(2, &pair.concat())), &mut response);
        }
        response
    }

    #[test]
    fn a_conflict_is_retried_with_the_values_of_the_else_branch() {
        let load = BankLoad::new(BankOp::Transfer);
        let mut call = BankCall::new(&load, &[b"a", b"b"]);
        call.advance(&response(true, 7, &["10", "20"])).unwrap().unwrap();
        let retry = call.advance(&response(false, 9, &["5", "30"])).unwrap().unwrap();
        for part in [put(b"a", 4), put(b"b", 31), vec![b'a', 6 << 3, 9]] {
            assert!(retry.windows(part.len()).any(|window| window == part), "{part:?}");
        }
        assert_eq!(call.advance(&response(true, 0, &[])), Ok(None));
        assert_eq!((load.completed(), load.result_sum()), (1, 2));
    }

    #[test]
    fn a_transfer_needs_both_accounts_and_funds() {
        let load = BankLoad::new(BankOp::Transfer);
        for balances in [&["0", "20"][..], &["500"]] {
            let mut call = BankCall::new(&load, &[b"a", b"b"]);
            assert!(call.advance(&response(true, 7, balances)).is_err());
        }
    }
}
