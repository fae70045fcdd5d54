//! A bank on three nodes, with transfers between accounts of different ranges.

use ranges::{Error, Rows, Service, TestCluster};
use serde::{Deserialize, Serialize};

struct Bank;

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit(u64),
    Withdraw(u64),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Refusal {
    Overdraft,
    Overflow,
}

impl Service for Bank {
    type Command = Command;
    type Query = ();
    type Reply = u64;
    type Error = Refusal;

    fn apply(&self, account: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, Refusal> {
        let balance = self.read(account, (), rows)?;
        let balance = match command {
            Command::Deposit(amount) => balance.checked_add(amount).ok_or(Refusal::Overflow)?,
            Command::Withdraw(amount) => balance.checked_sub(amount).ok_or(Refusal::Overdraft)?,
        };
        rows.store("balance", &balance);
        Ok(balance)
    }

    fn read(&self, _account: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, Refusal> {
        Ok(rows.load("balance").unwrap_or(0))
    }
}

fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let dir = tempfile::tempdir()?;
    let mut cluster = TestCluster::new(dir.path(), 3, Bank)?;
    // Ranges split by themselves as they grow. This puts the two accounts apart at once.
    cluster.split_at("m")?;

    let client = cluster.client(2);
    let transfer = |from: &str, to: &str, amount| {
        client.write_many([(from, Command::Withdraw(amount)), (to, Command::Deposit(amount))])
    };
    client.write("zoe", Command::Deposit(100)).wait()?;
    assert_eq!(transfer("zoe", "alice", 70).wait()?, [30, 70]);

    cluster.kill(1);
    let refused = transfer("zoe", "alice", 70).wait();
    assert_eq!(refused, Err(Error::Rejected { position: 0, error: Refusal::Overdraft }));
    let balances = cluster.client(3).read_many([("alice", ()), ("zoe", ())]).wait()?;
    assert_eq!(balances, [70, 30]);
    Ok(())
}
