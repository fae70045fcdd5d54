//! Requests on accounts as calls to etcd. A balance is stored in decimal.
//!
//! A transaction reads its accounts with one Txn. A second Txn puts the new balances if the mod
//! revisions are unchanged, and otherwise reads the accounts again, so a retry takes one call.

use std::sync::Arc;

use prost::bytes::Bytes;

use super::messages::{
    Call, Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    decode,
};
use super::wrong_reply;
use crate::load::bank::{BankLoad, BankOp, BankRequest};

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
    mod_revision: i64,
}

impl BankCall {
    pub(super) fn new(load: &Arc<BankLoad>, accounts: &[&[u8]]) -> Self {
        Self { load: Arc::clone(load), request: load.next_request(accounts), attempts: 0 }
    }

    /// Returns the first call.
    pub(super) fn start(&self) -> Call {
        match self.request.op {
            BankOp::Open => Call::Put(put(&self.request.accounts[0], self.request.amount)),
            // A zero byte as both key and range end selects all keys.
            BankOp::Total => {
                Call::Range(RangeRequest { key: vec![0], range_end: vec![0], limit: 0 })
            }
            BankOp::Transfer | BankOp::Increment => {
                Call::Txn(TxnRequest::unconditional(self.reads()))
            }
            BankOp::TransferByCommands | BankOp::TransferWithDeposit => {
                unreachable!("etcd has no commands")
            }
        }
    }

    /// Handles a framed response. Returns the next call, or `None` if the request is done.
    pub(super) fn advance(&mut self, response: &Bytes) -> Result<Option<Call>, String> {
        let wrong = || wrong_reply(response);
        let result = match self.request.op {
            BankOp::Open => 1,
            BankOp::Total => total(response).ok_or_else(wrong)?,
            _ => match decode(response).ok_or_else(wrong)? {
                TxnResponse { succeeded: true, .. } if self.attempts > 0 => self.attempts,
                txn => {
                    let accounts = accounts(&txn);
                    let accounts = accounts.filter(|it| it.len() == self.request.accounts.len());
                    self.attempts += 1;
                    return self.conditional_write(&accounts.ok_or_else(wrong)?).map(Some);
                }
            },
        };
        self.load.record(result);
        Ok(None)
    }

    fn conditional_write(&self, accounts: &[Account]) -> Result<Call, String> {
        let balances = Vec::from_iter(accounts.iter().map(|account| account.balance));
        let balances = self.request.new_balances(&balances).ok_or("insufficient funds")?;
        let mut txn = TxnRequest { failure: self.reads(), ..TxnRequest::default() };
        for ((key, account), balance) in self.request.accounts.iter().zip(accounts).zip(balances) {
            txn.compare.push(Compare::has_mod_revision(key, account.mod_revision));
            txn.success.push(RequestOp::put(put(key, balance)));
        }
        Ok(Call::Txn(txn))
    }

    /// Returns a read of each account.
    fn reads(&self) -> Vec<RequestOp> {
        self.request.accounts.iter().map(|key| RequestOp::get(key)).collect()
    }
}

fn put(key: &[u8], balance: u64) -> PutRequest {
    PutRequest { key: key.to_vec(), value: balance.to_string().into_bytes() }
}

/// Returns the accounts that a Txn has read.
fn accounts(txn: &TxnResponse) -> Option<Vec<Account>> {
    let account = |range: &RangeResponse| {
        let pair = range.kvs.first()?;
        Some(Account { balance: balance(&pair.value)?, mod_revision: pair.mod_revision })
    };
    txn.responses.iter().map(|op| account(op.response_range.as_ref()?)).collect()
}

/// Returns the sum of the balances in a framed `RangeResponse`.
fn total(response: &Bytes) -> Option<u64> {
    decode::<RangeResponse>(response)?.kvs.iter().map(|pair| balance(&pair.value)).sum()
}

fn balance(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::messages::{KeyValue, ResponseOp, framed};
    use super::*;

    /// Returns a framed `TxnResponse` that has read these balances at one revision.
    fn response(succeeded: bool, mod_revision: i64, balances: &[&'static str]) -> Bytes {
        let read = |&balance: &&'static str| {
            let kvs = vec![KeyValue { key: "k".into(), mod_revision, value: balance.into() }];
            ResponseOp { response_range: Some(RangeResponse { kvs }) }
        };
        framed(&TxnResponse { succeeded, responses: balances.iter().map(read).collect() }).into()
    }

    #[test]
    fn a_conflict_is_retried_with_the_values_of_the_else_branch() {
        let load = BankLoad::new(BankOp::Transfer);
        let mut call = BankCall::new(&load, &[b"a", b"b"]);
        call.advance(&response(true, 7, &["10", "20"])).unwrap().unwrap();
        let retry = call.advance(&response(false, 9, &["5", "30"])).unwrap().unwrap();
        let expected = TxnRequest {
            compare: vec![Compare::has_mod_revision(b"a", 9), Compare::has_mod_revision(b"b", 9)],
            success: vec![RequestOp::put(put(b"a", 4)), RequestOp::put(put(b"b", 31))],
            failure: vec![RequestOp::get(b"a"), RequestOp::get(b"b")],
        };
        assert_eq!(retry, Call::Txn(expected));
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
