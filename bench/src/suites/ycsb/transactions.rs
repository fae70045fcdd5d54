//! Transfers between accounts and read-modify-writes, on `ranges`, etcd and PostgreSQL.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ranges::{Client, Placement};

use super::bank::Bank;
use super::node::{Call, call};
use super::subject::{System, measure_servers};
use super::{Load, Size, YcsbArgs, remote, with_clients_and_rtt};
use crate::error::BenchError;
use crate::load::{
    Access, BankLoad, BankOp, Keys, Measured, OPENING_BALANCE, Plan, Workload, fill, key,
    sample_keys,
};
use crate::peers::{Cluster, Peer};
use crate::report::{Better, Report, Unit, Who, distinct};
use crate::rounds::schedule;
use crate::rows::{P50, P99, RATE, Results};
use crate::wait::poll;

/// The number of pairs of accounts that are drawn in advance for a row of transfers.
const PAIRS: usize = 1 << 20;
const ATTEMPTS: Unit = ("attempts", Better::Less);
/// A rate is steady if a longer warm-up leaves it at least this share.
const STEADY_SHARE: f64 = 0.9;
/// The search for a steady rate extends the warm-up at most this often.
const WARMUP_STEPS_MAX: usize = 3;
const LEADERS_POLL: Duration = Duration::from_millis(100);
const LEADERS_TIMEOUT: Duration = Duration::from_secs(60);

/// The systems that have transactions.
pub(super) const SYSTEMS: [System; 4] =
    [System::Ranges, System::Remote, System::Etcd, System::Postgres];

/// One workload with its choice of accounts.
struct Row {
    title: &'static str,
    op: BankOp,
    keys: Keys,
    access: Access,
    is_contended: bool,
}

/// Returns the rows of a workload, or none if it has no transactions.
fn rows(load: Load, accounts: u64) -> Vec<Row> {
    let is_contended = load != Load::TransferUniform;
    let transfers = |title, pairs: &mut dyn Iterator<Item = [u64; 2]>| {
        let pairs = pairs.filter(|[from, to]| from != to).take(PAIRS).collect();
        let (keys, access) = (Keys::SharedPairs(pairs), Access::Uniform);
        Row { title, op: BankOp::Transfer, keys, access, is_contended }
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
            vec![Row {
                title: "read-modify-write",
                op: BankOp::Increment,
                keys,
                access,
                is_contended,
            }]
        }
        Load::A | Load::B | Load::E | Load::Splits | Load::Bulk | Load::Outboxes => Vec::new(),
    }
}

/// A running system that holds all accounts.
struct Ledger {
    system: System,
    /// None unless the system is [`System::Remote`].
    remote_clients: Vec<Client<Bank>>,
    cluster: Cluster,
    /// The opening balances plus the acknowledged increments.
    expected_total: Cell<u64>,
}

impl Ledger {
    fn open(system: System, rtt: Duration, args: &YcsbArgs) -> Result<Self, BenchError> {
        let Some(peer) = system.peer() else { unreachable!("only servers have transactions") };
        let (mut setup, is_remote) =
            (args.setup(peer, Size::Cached, rtt)?, system == System::Remote);
        setup.arguments.push("--bank".to_owned());
        setup.arguments.extend(is_remote.then(|| "--remote".to_owned()));
        let mut cluster = Cluster::start(setup)?;
        if peer == Peer::Ranges {
            split(&cluster, args)?;
        }
        cluster.fill(&once_per_key(&BankLoad::new(BankOp::Open), args.accounts, args))?;
        if peer == Peer::Ranges {
            wait_for_leaders(&cluster)?;
        }
        let remote_clients = match is_remote {
            true => remote::clients_of(&cluster, args.remote_clients)?,
            false => Vec::new(),
        };
        let expected_total = Cell::new(args.accounts * OPENING_BALANCE);
        Ok(Self { system, remote_clients, cluster, expected_total })
    }

    /// Returns the ways in which this system runs an operation, each with its name in the results.
    fn forms(&self, op: BankOp) -> Vec<(Who<'static>, BankOp)> {
        use BankOp::{TransferByCommands, TransferWithDeposit};
        let mut forms = match self.system {
            System::Ranges => vec![
                ("ranges, write_many", TransferByCommands),
                ("ranges, transact with a deposit", TransferWithDeposit),
                ("ranges, transact", op),
            ],
            System::Remote => vec![
                ("remote, write_many", TransferByCommands),
                ("remote, transact with a deposit", TransferWithDeposit),
                ("remote, transact", op),
            ],
            System::Postgres => {
                vec![("PostgreSQL, updates", TransferByCommands), ("PostgreSQL, FOR UPDATE", op)]
            }
            other => vec![(other.who().1, op)],
        };
        forms.retain(|(_, form)| op == BankOp::Transfer || *form == op);
        forms.into_iter().map(|(name, form)| ((self.system.who().0, name), form)).collect()
    }

    /// Runs one round. Returns its results, and the attempts per commit.
    fn measure(
        &self,
        op: BankOp,
        plan: &Plan,
        round: usize,
    ) -> (Result<Measured, BenchError>, f64) {
        let load = BankLoad::new(op);
        let plan = Plan { bank: Some(Arc::clone(&load)), ..plan.clone() };
        let measured = match self.system {
            System::Remote => {
                remote::measure_bank(&self.cluster, &self.remote_clients, &plan, &load)
            }
            _ => measure_servers(&self.cluster, &plan, round),
        };
        if op == BankOp::Increment {
            self.expected_total.update(|total| total + load.completed());
        }
        (measured, load.result_sum() as f64 / load.completed() as f64)
    }

    /// Compares the total of all balances with the expected one. Later checks start from the actual
    /// total, so that a fault invalidates only its own row.
    fn check_total(&self, args: &YcsbArgs) -> Result<(), String> {
        let load = BankLoad::new(BankOp::Total);
        fill(self.cluster.target(), &once_per_key(&load, 1, args))
            .map_err(|error| format!("reading the balances: {error}"))?;
        let total = load.result_sum();
        match self.expected_total.replace(total) {
            expected if expected == total => Ok(()),
            expected => Err(format!("the total of all balances is {total}; expected {expected}")),
        }
    }
}

/// Returns the plan that runs an operation once for each of the first keys.
fn once_per_key(load: &Arc<BankLoad>, keys: u64, args: &YcsbArgs) -> Plan {
    let (bank, keys) = (Some(Arc::clone(load)), Keys::First(keys));
    Plan { bank, keys, ..args.plan(Workload::Fill, 1) }
}

/// Returns the plan with a warm-up after which its rate no longer falls. Clients gather at
/// contended keys only gradually, so the first seconds can be twice as fast.
fn with_steady_warmup(mut plan: Plan, mut rate_of: impl FnMut(&Plan) -> f64) -> Plan {
    let mut rate = rate_of(&plan);
    for _ in 0..WARMUP_STEPS_MAX {
        let longer = Plan { warmup: 2 * (plan.warmup + plan.measured), ..plan.clone() };
        let later_rate = rate_of(&longer);
        if later_rate >= STEADY_SHARE * rate {
            return plan;
        }
        (plan, rate) = (longer, later_rate);
    }
    println!("  the rate still falls after {:.1?}; measuring anyway", plan.warmup);
    plan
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
    for system in SYSTEMS {
        if args.system.contains(&system) {
            let (name, start) = (system.who().1, Instant::now());
            let ledger = Ledger::open(system, rtt, args);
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
            let attempts = measure(&name, (&row, &plan), &ledgers, args, results);
            publish(&name, &attempts, results, report);
        }
    }
}

/// Records the rounds of one row, and checks the totals. Returns the attempts per commit of each
/// round.
fn measure(
    name: &str,
    (row, plan): (&Row, &Plan),
    ledgers: &[Ledger],
    args: &YcsbArgs,
    results: &mut Results,
) -> Vec<(Who<'static>, f64)> {
    let (mut forms, mut attempts) = (Vec::new(), Vec::new());
    for ledger in ledgers {
        for (who, op) in ledger.forms(row.op) {
            let rate_of = |plan: &Plan| match ledger.measure(op, plan, 1).0 {
                Ok(measured) => measured.per_second(),
                failure => {
                    results.record(name, who, failure);
                    0.0
                }
            };
            let plan = match row.is_contended {
                true => with_steady_warmup(plan.clone(), rate_of),
                false => plan.clone(),
            };
            forms.push((ledger, who, op, plan));
        }
    }
    for (round, (ledger, who, op, plan)) in schedule(&forms, args.rounds.into()) {
        args.settle();
        let (measured, attempts_per_commit) = ledger.measure(*op, plan, round);
        results.record(name, *who, measured);
        attempts.push((*who, attempts_per_commit));
    }
    for ledger in ledgers {
        if let Err(error) = ledger.check_total(args) {
            for (who, _) in ledger.forms(row.op) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Shape;

    #[test]
    fn the_warm_up_outlasts_a_falling_rate() {
        let plan = Plan::new(Shape::closed_loop(Workload::Set, 1, 1), Keys::First(1), 1);
        let plan = Plan { measured: Duration::from_secs(1), ..plan };
        let warmup = |falls_until: u64| {
            let rate_of = |plan: &Plan| 1.0 / (1 + plan.warmup.as_secs().min(falls_until)) as f64;
            with_steady_warmup(plan.clone(), rate_of).warmup.as_secs()
        };
        assert_eq!([0, 1, 5, 1000].map(warmup), [0, 2, 6, 14]);
    }
}
