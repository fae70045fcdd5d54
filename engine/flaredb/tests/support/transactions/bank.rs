//! Bank clients: transfers between accounts must preserve the total.

use test_support::resp::Reply;

use super::Snapshot;
use super::client::{self, Client, Request, ok, snapshot};

const ACCOUNTS: u64 = 10;
const OPENING_BALANCE: i64 = 1_000_000_000_000;
/// Large, so that a balance does not return to an earlier value, which WATCH would not detect.
const AMOUNT_MAX: u64 = 1_000_000_000;

pub(crate) fn keys() -> Vec<String> {
    client::keys("account", ACCOUNTS)
}

pub(crate) fn set_up(client: &mut Client) {
    let request = Request::set_all("MSET", &keys(), &OPENING_BALANCE.to_string());
    assert_eq!(client.retry(&request), ok());
}

/// Panics unless all accounts exist and hold the opening total.
pub(crate) fn check(source: &str, snapshot: &Snapshot) {
    let balances: Vec<i64> =
        keys().iter().filter_map(|key| snapshot.get(key)).map(|b| b.parse().unwrap()).collect();
    let excess = balances.iter().sum::<i64>() - OPENING_BALANCE * ACCOUNTS as i64;
    assert_eq!(excess, 0, "{source} shows a wrong total: {balances:?}");
}

/// Runs one transfer or audit.
pub(crate) fn step(client: &mut Client) {
    let pair = client.choose(keys(), 2);
    let amount = 1 + client.rng.below(AMOUNT_MAX) as i64;
    let event = match client.rng.below(3) {
        0 => audit(client),
        1 => transfer(client, &pair, amount),
        _ => transfer_with_watch(client, &pair, amount).or_else(|| {
            // Otherwise the watched keys could abort a later transaction.
            client.disconnect();
            None
        }),
    };
    event.into_iter().for_each(|event| client.counts.add(event));
}

fn audit(client: &mut Client) -> Option<&'static str> {
    let keys = client.choose(keys(), ACCOUNTS);
    let request = match client.rng.below(4) {
        0 => Request::multi(keys.iter().map(|key| Request::command(["GET", key]))),
        _ => Request::on_keys("MGET", &keys),
    };
    check(request.name(), &snapshot(&keys, client.reply(&request)?.list()));
    Some("bank: audits")
}

fn transfer(client: &mut Client, pair: &[String], amount: i64) -> Option<&'static str> {
    let change = |name: &str, key: &str| Request::command([name, key, &amount.to_string()]);
    let request = Request::multi([change("DECRBY", &pair[0]), change("INCRBY", &pair[1])]);
    let reply = client.reply(&request)?;
    assert!(matches!(reply.list(), [Reply::Integer(_), Reply::Integer(_)]), "{reply:?}");
    Some("bank: transfers")
}

/// Any failure ends the attempt, because a new connection would not be watching.
fn transfer_with_watch(client: &mut Client, pair: &[String], amount: i64) -> Option<&'static str> {
    assert_eq!(client.reply(&Request::on_keys("WATCH", pair))?, ok());
    let balances = client.reply(&Request::on_keys("MGET", pair))?;
    let changed =
        |at: usize, by: i64| (balances.list()[at].text().parse::<i64>().unwrap() + by).to_string();
    let write =
        Request::command(["MSET", &pair[0], &changed(0, -amount), &pair[1], &changed(1, amount)]);
    match client.reply(&Request::multi([write]))? {
        Reply::Nil => Some("bank: WATCH conflicts"),
        reply => {
            assert_eq!(reply.list(), [ok()]);
            Some("bank: transfers with WATCH")
        }
    }
}
