use std::time::Duration;

use ranges::{Rows, Service};
use sim::{Simulation, World};

/// Each key is an account, which starts with 100.
struct Bank;

impl Service for Bank {
    type Command = i64;
    type Query = ();
    type Reply = i64;
    type Error = String;

    fn apply(&self, key: &[u8], amount: i64, rows: &mut Rows<'_>) -> Result<i64, String> {
        let balance = self.read(key, (), rows)? + amount;
        rows.store("balance", &balance);
        if balance < 0 { Err("insufficient funds".to_owned()) } else { Ok(balance) }
    }

    fn read(&self, _: &[u8], _: (), rows: &Rows<'_>) -> Result<i64, String> {
        Ok(rows.load("balance").unwrap_or(100))
    }
}

async fn transfer_forever(world: World<Bank>) {
    loop {
        let (from, to) = (world.random(10).to_string(), world.random(10).to_string());
        // A transfer may fail or time out, but must be atomic.
        let _ = world.client().write_many([(from, -30), (to, 30)]).await;
        world.sleep(Duration::from_millis(world.random(200))).await;
    }
}

async fn workload(world: World<Bank>) {
    for _ in 0..3 {
        world.spawn(transfer_forever(world.clone()));
    }
    world.sleep(Duration::from_secs(15)).await;
    world.heal().await;
    let accounts = (0..10).map(|account| (account.to_string(), ()));
    let balances = world.client().read_many(accounts).await.unwrap();
    assert_eq!(balances.iter().sum::<i64>(), 1000, "money was lost or created");
}

fn main() {
    let counts = Simulation::new(|| Bank).check(0..5, workload);
    println!("{counts}");
}
