//! Transfers between accounts and read-modify-writes, on `ranges` and with etcd's Txn.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ranges::Placement;

use super::node::{Call, call};
use super::subject::{System, measure_servers};
use super::{Load, Size, YcsbArgs, with_clients_and_rtt};
use crate::error::BenchError;
use crate::load::{
    Access, BankLoad, BankOp, Keys, OPENING_BALANCE, Plan, Workload, fill, key, sample_keys,
};
use crate::peers::{Cluster, Peer};
use crate::report::{Better, Report, Role, Unit, Who, distinct};
use crate::rounds::schedule;
use crate::rows::{P50, P99, RATE, Results};
use crate::wait::poll;

/// The number of pairs of accounts that are drawn in advance for a row of transfers.
const PAIRS: usize = 1 << 20;
const ATTEMPTS: Unit = ("attempts", Better::Less);
const WRITE_MANY: Who<'static> = (Role::Ours, "ranges, write_many");
const TRANSACT: Who<'static> = (Role::Ours, "ranges, transact");
const DEPOSIT: Who<'static> = (Role::Ours, "ranges, transact with a deposit");
const LEADERS_POLL: Duration = Duration::from_millis(100);
const LEADERS_TIMEOUT: Duration = Duration::from_secs(60);

/// One workload with its choice of accounts.
struct Row {
    title: &'static str,
    op: BankOp,
    keys: Keys,
    access: Access,
}

/// Returns the rows of a workload, or none if it has no transactions.
fn rows(load: Load, accounts: u64) -> Vec<Row> {
    let transfers = |title, pairs: &mut dyn Iterator<Item = [u64; 2]>| {
        let pairs = pairs.filter(|[from, to]| from != to).take(PAIRS).collect();
        Row { title, op: BankOp::Transfer, keys: Keys::SharedPairs(pairs), access: Access::Uniform }
    };
    let between = |title, access| {
        let mut keys = sample_keys(access, accounts);
        transfers(title, &mut std::iter::from_fn(|| Some([keys.next()?, keys.next()?])))
    };
    let to = |title, hot| {
        transfers(title, &mut sample_keys(Access::Uniform, accounts).map(|from| [from, hot]))
    };
    match load {
        Load::TransferUniform => vec![between("transfer, uniform", Access::Uniform)],
        Load::TransferZipfian => vec![between("transfer, Zipfian", Access::Scrambled)],
        Load::TransferHot => vec![
            to("transfer, hot first", 0),
            to("transfer, hot middle", accounts / 2),
            to("transfer, hot last", accounts - 1),
        ],
        Load::ReadModifyWrite => {
            let (keys, access) = (Keys::First(accounts), Access::Scrambled);
            vec![Row { title: "read-modify-write", op: BankOp::Increment, keys, access }]
        }
        Load::A | Load::B | Load::E | Load::Splits | Load::Bulk | Load::Outboxes => Vec::new(),
    }
}

/// A running system that holds all accounts.
struct Ledger {
    cluster: Cluster,
    /// The opening balances plus the acknowledged increments.
    expected_total: Cell<u64>,
}

impl Ledger {
    fn open(peer: Peer, rtt: Duration, args: &YcsbArgs) -> Result<Self, BenchError> {
        let mut setup = args.setup(peer, Size::Cached, rtt)?;
        setup.arguments.push("--bank".to_owned());
        let cluster = Cluster::start(setup)?;
        if peer == Peer::Ranges {
            split(&cluster, args)?;
        }
        run_once_per_key(&cluster, BankOp::Open, args.accounts, args)?;
        if peer == Peer::Ranges {
            wait_for_leaders(&cluster)?;
        }
        Ok(Self { cluster, expected_total: Cell::new(args.accounts * OPENING_BALANCE) })
    }

    /// Returns the ways in which this system runs an operation, each with its name in the results.
    fn forms(&self, op: BankOp) -> Vec<(Who<'static>, BankOp)> {
        match (self.cluster.peer(), op) {
            (Peer::Etcd, _) => vec![(Peer::Etcd.who(), op)],
            (_, BankOp::Transfer) => vec![
                (WRITE_MANY, BankOp::TransferByCommands),
                (DEPOSIT, BankOp::TransferWithDeposit),
                (TRANSACT, op),
            ],
            _ => vec![(TRANSACT, op)],
        }
    }

    /// Compares the total of all balances with the expected one. Later checks start from the actual
    /// total, so that a fault invalidates only its own row.
    fn check_total(&self, args: &YcsbArgs) -> Result<(), String> {
        let total = run_once_per_key(&self.cluster, BankOp::Total, 1, args);
        let total = total.map_err(|error| format!("reading the balances: {error}"))?;
        match self.expected_total.replace(total) {
            expected if expected == total => Ok(()),
            expected => Err(format!("the total of all balances is {total}; expected {expected}")),
        }
    }
}

/// Runs an operation once for each of the first keys, and returns the sum of the results.
fn run_once_per_key(
    cluster: &Cluster,
    op: BankOp,
    keys: u64,
    args: &YcsbArgs,
) -> Result<u64, BenchError> {
    let load = BankLoad::new(op);
    let (bank, keys) = (Some(Arc::clone(&load)), Keys::First(keys));
    fill(cluster.target(), &Plan { bank, keys, ..args.plan(Workload::Fill, 1) })?;
    Ok(load.result_sum())
}

/// Creates the ranges, and keeps the autopilot from splitting or merging them.
fn split(cluster: &Cluster, args: &YcsbArgs) -> Result<(), BenchError> {
    let mut placement = Placement::default();
    (placement.split_bytes, placement.split_ops, placement.merge_bytes) = (0, 0, 0);
    call(cluster, &Call::SetPlacement(placement))?;
    let mut starts =
        (1..args.ranges).map(|range| key(args.accounts * range / args.ranges).to_vec());
    starts.try_for_each(|start| call(cluster, &Call::SplitAt(start)).map(drop))
}

/// Waits until the leaders are spread evenly over the nodes, so that none moves under load. With
/// fewer ranges than nodes, any placement will do.
fn wait_for_leaders(cluster: &Cluster) -> Result<(), BenchError> {
    let (nodes, mut leaders) = (cluster.peer().nodes(), Vec::new());
    poll("the leaders to spread over the nodes", LEADERS_POLL, LEADERS_TIMEOUT, || {
        let ranges = call(cluster, &Call::Status)?.ranges;
        leaders = Vec::from_iter(ranges.iter().filter_map(|range| range.leader));
        let share = ranges.len() / nodes;
        let led_by = |node| leaders.iter().filter(|leader| **leader == node).count();
        let is_even = (1..=nodes as u64).all(|node| (share..=share + 1).contains(&led_by(node)));
        Ok(leaders.len() == ranges.len() && (is_even || share == 0))
    })?;
    println!("leaders of the ranges: {leaders:?}");
    Ok(())
}

/// Opens the accounts on each system once, and lets the systems take turns at each row.
pub(super) fn run(args: &YcsbArgs, rtt: Duration, results: &mut Results, report: &mut Report) {
    let mut ledgers = Vec::new();
    for (system, peer) in [(System::Ranges, Peer::Ranges), (System::Etcd, Peer::Etcd)] {
        if args.system.contains(&system) {
            let (name, start) = (peer.name(), Instant::now());
            let ledger = Ledger::open(peer, rtt, args);
            if let Some(ledger) = report.check(&format!("loading {name}"), ledger) {
                println!("{name}: opened {} accounts in {:.1?}", args.accounts, start.elapsed());
                ledgers.push(ledger);
            }
        }
    }
    for row in distinct(&args.workload).into_iter().flat_map(|load| rows(*load, args.accounts)) {
        for &clients in distinct(&args.clients) {
            let name = with_clients_and_rtt(row.title, clients, rtt);
            let (keys, access) = (row.keys.clone(), row.access);
            let plan = Plan { keys, access, ..args.plan(Workload::Set, clients) };
            let attempts = measure(&name, (row.op, &plan), &ledgers, args, results);
            publish(&name, &attempts, results, report);
        }
    }
}

/// Records the rounds of one row, and checks the totals. Returns the attempts per commit of each
/// round.
fn measure(
    name: &str,
    (op, plan): (BankOp, &Plan),
    ledgers: &[Ledger],
    args: &YcsbArgs,
    results: &mut Results,
) -> Vec<(Who<'static>, f64)> {
    let forms = ledgers.iter().flat_map(|it| it.forms(op).into_iter().map(move |form| (it, form)));
    let (forms, mut attempts) = (Vec::from_iter(forms), Vec::new());
    for (round, &(ledger, (who, op))) in schedule(&forms, args.rounds.into()) {
        let load = BankLoad::new(op);
        let plan = Plan { bank: Some(Arc::clone(&load)), ..plan.clone() };
        args.settle();
        results.record(name, who, measure_servers(&ledger.cluster, &plan, round));
        attempts.push((who, load.result_sum() as f64 / load.completed() as f64));
        if op == BankOp::Increment {
            ledger.expected_total.update(|total| total + load.completed());
        }
    }
    for ledger in ledgers {
        if let Err(error) = ledger.check_total(args) {
            for (who, _) in ledger.forms(op) {
                results.record(name, who, Err(BenchError::Reply(error.clone())));
            }
        }
    }
    attempts
}

/// Adds the figures of one row, for the systems that had no errors.
fn publish(name: &str, attempts: &[(Who<'static>, f64)], results: &Results, report: &mut Report) {
    for metric in [RATE, P50, P99] {
        results.publish(name, metric, report);
    }
    for who in distinct(attempts.iter().map(|(who, _)| *who)) {
        if !results.rounds(name, who.1, RATE).is_empty() {
            let rounds = attempts.iter().filter(|it| it.0 == who).map(|it| it.1).collect();
            report.add(&format!("{name}, attempts per commit"), who, ATTEMPTS, rounds);
        }
    }
}
