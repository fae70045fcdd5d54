//! Transfers money between accounts in different groups, with strictly serializable transactions.
//!
//! `cargo run -p engine --example bank`

use bytes::{Buf, Bytes};
use engine::{
    ApplyBatch, Decision, Engine, EngineConfig, GroupId, LogId, Mailbox, Part, Participant,
    RestoreError, StateMachine, Transactions,
};

/// `[TRANSFER, from, to, amount]`. Each group has one account, named by the group's number.
const TRANSFER: u8 = 1;
/// `[AUDIT]` adds up all balances at one instant.
const AUDIT: u8 = 2;
const TIMER: u8 = 3;
/// The first byte of the mailbox's own commands.
const MAIL: u8 = 4;

const ACCOUNTS: u8 = 4;
const OPENING_BALANCE: u64 = 100;

struct Account {
    balance: u64,
    mailbox: Mailbox,
}

impl Participant for Account {
    fn mailbox(&mut self) -> &mut Mailbox {
        &mut self.mailbox
    }

    /// The account is locked, so the coordinator can rely on this balance.
    fn prepare(&mut self, _keys: &[&[u8]], _input: &[u8]) -> Result<Bytes, Bytes> {
        Ok(encode(self.balance))
    }

    fn decide(&mut self, plan: &[u8], votes: &[Option<&[u8]>]) -> Decision {
        let mut balances = Vec::from_iter(votes.iter().flatten().map(|vote| decode(vote)));
        let [TRANSFER, from, to, amount] = *plan else {
            // An audit has nothing to write.
            return Decision::abort(encode(balances.iter().sum()));
        };
        // Votes and work are in ascending order of group.
        let (payer, payee) = if from < to { (0, 1) } else { (1, 0) };
        let Some(rest) = balances[payer].checked_sub(amount.into()) else {
            return Decision::abort("insufficient funds".into());
        };
        (balances[payer], balances[payee]) = (rest, balances[payee] + u64::from(amount));
        Decision::commit(balances.into_iter().map(encode).collect()).with_reply("done".into())
    }

    fn commit(&mut self, work: &[u8]) -> Bytes {
        self.balance = decode(work);
        Bytes::new()
    }
}

struct Bank {
    account: Account,
    transactions: Transactions,
    snapshot: Vec<u8>,
}

impl Bank {
    fn new(group: GroupId) -> Self {
        let account = Account { balance: OPENING_BALANCE, mailbox: Mailbox::new(group, &[MAIL]) };
        Self { account, transactions: Transactions::new(group, b""), snapshot: Vec::new() }
    }

    fn state(&self) -> Vec<u8> {
        let mut state = Vec::new();
        self.account.mailbox.encode(&mut state);
        self.transactions.encode(&mut state);
        state.extend(encode(self.account.balance));
        state
    }
}

impl StateMachine for Bank {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        let Self { account, transactions, .. } = self;
        while let Some((id, command, reply)) = batch.next_entry() {
            if let Some(messages) = account.mailbox.receive(command, reply) {
                for (from, message) in messages {
                    transactions.receive(account, from, &message);
                }
                continue;
            }
            match parts_of(command) {
                Some(parts) => transactions.begin_early(account, id, command.clone(), parts),
                None if command[..] == [TIMER] => transactions.on_timer(account),
                None => reply.extend(b"invalid command"),
            }
        }
        transactions.end_batch(batch);
    }

    /// Asks for the locks while the command is still being replicated.
    fn proposed(&mut self, id: LogId, command: &Bytes) {
        if let Some(parts) = parts_of(command) {
            self.transactions.lock_early(&mut self.account.mailbox, id, parts);
        }
    }

    /// Balances are read only by transactions.
    fn read(&mut self, _query: &[u8], _reply: &mut Vec<u8>) {}

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.account.mailbox)
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.transactions.needs_timer().then_some(Bytes::from_static(&[TIMER]))
    }

    fn digest(&self) -> u64 {
        crc32c::crc32c(&self.state()).into()
    }

    fn begin_snapshot(&mut self) -> bool {
        self.snapshot = self.state();
        true
    }

    fn snapshot_chunk(&mut self, _bytes: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.append(&mut self.snapshot);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let mut rest = self.transactions.restore(self.account.mailbox.restore(chunk)?)?;
        self.account.balance = rest.try_get_u64_le().or(Err(RestoreError("missing balance")))?;
        Ok(())
    }
}

/// Returns the accounts to lock, if the command is a valid transaction.
fn parts_of(command: &[u8]) -> Option<Vec<Part>> {
    let part = |group: u8| Part::new(GroupId(group.into()), vec!["balance".into()], Bytes::new());
    let exists = |group| (1..=ACCOUNTS).contains(&group);
    match *command {
        [TRANSFER, from, to, _] if from != to && exists(from) && exists(to) => {
            Some(vec![part(from), part(to)])
        }
        [AUDIT] => Some((1..=ACCOUNTS).map(part).collect()),
        _ => None,
    }
}

fn encode(amount: u64) -> Bytes {
    amount.to_le_bytes().to_vec().into()
}

fn decode(mut bytes: &[u8]) -> u64 {
    bytes.get_u64_le()
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let engine = Engine::builder(EngineConfig::single(dir.path(), ACCOUNTS.into()))
        .state_machine(|group| Box::new(Bank::new(group)))
        .start()?;
    let client = engine.client().forwarding();

    // All of these run at the same time, and any group can coordinate any of them.
    let (mut transfers, mut audits) = (Vec::new(), Vec::new());
    for round in 0..40 {
        let (from, to) = (1 + round % ACCOUNTS, 1 + (round + 1 + round % 3) % ACCOUNTS);
        transfers.push(client.write(GroupId(from.into()), vec![TRANSFER, from, to, 3 * round]));
        audits.push(client.write(GroupId(to.into()), vec![AUDIT]));
    }
    let mut done = 0;
    for transfer in transfers {
        done += usize::from(transfer.wait()? == "done");
    }
    let total = u64::from(ACCOUNTS) * OPENING_BALANCE;
    for audit in audits {
        assert_eq!(decode(&audit.wait()?), total);
    }
    println!("{done} of 40 transfers had enough funds, and all 40 audits found a total of {total}");
    engine.shutdown();
    Ok(())
}
