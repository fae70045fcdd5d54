//! Records the results of requests as a history of appends and reads.

use std::ops::Range;
use std::time::Duration;

use linearizability::list_append::{self, Element, Key, Outcome, Transaction};
use ranges::Error;

use super::lists::{Command, LOADED, List};

pub(super) const KEYS: Key = 18;
/// One key in this many is hot.
pub(super) const HOT_INTERVAL: Key = 3;
/// The deletion of a cold key counts as the append of this element.
pub(super) const DELETED: Element = LOADED + 1;

pub(super) type Commands = Vec<(Key, Command)>;
pub(super) type WriteResult = Result<Vec<List>, Error<List>>;

pub(super) fn is_cold(key: Key) -> bool {
    !key.is_multiple_of(HOT_INTERVAL)
}

/// Nothing may be read before all cold keys are loaded.
#[derive(Default)]
pub(super) struct History(list_append::History);

impl History {
    /// Returns a history whose keys start with these lists.
    pub(super) fn starting_with(lists: &[List]) -> Self {
        let mut first = acknowledged(Duration::ZERO..Duration::ZERO).labelled("the restore");
        for (key, list) in (0..).zip(lists) {
            first = list.iter().fold(first, |it, element| it.append(key, *element));
        }
        let mut history = Self::default();
        history.0.record(first);
        history
    }

    /// Records an atomic read.
    pub(super) fn read(
        &mut self,
        label: &str,
        time: Range<Duration>,
        lists: impl IntoIterator<Item = (Key, List)>,
    ) {
        self.0.record(lists.into_iter().fold(acknowledged(time).labelled(label), with_read));
    }

    pub(super) fn write(
        &mut self,
        time: Range<Duration>,
        commands: &Commands,
        result: &WriteResult,
    ) {
        let started = time.start.as_nanos() as u64;
        let mut transaction = match result {
            Ok(_) => acknowledged(time.clone()),
            Err(error) if error.may_have_been_applied() => {
                Transaction::new(started, Outcome::Unknown)
            }
            Err(_) => Transaction::new(started, Outcome::Failed),
        };
        for (position, (key, command)) in commands.iter().enumerate() {
            transaction = transaction.append(*key, element_of(*command));
            if let Ok(lists) = result {
                transaction = with_read(transaction, (*key, lists[position].clone()));
            }
        }
        self.0.record(transaction);
        if let Err(Error::Rejected { position, error }) = result {
            let (key, command) = commands[*position];
            assert!(matches!(command, Command::AppendIfEven(_)), "{command:?} was rejected");
            // The rejected command has also seen the earlier ones of its request.
            let own = commands[..*position].iter().filter(|(other, _)| *other == key).count();
            self.read("a rejection", time, [(key, error[..error.len() - own].to_vec())]);
        }
    }

    #[track_caller]
    pub(super) fn check(&self) {
        if let Err(anomaly) = self.0.check() {
            panic!("the history is not strictly serializable: {anomaly}");
        }
    }
}

fn acknowledged(time: Range<Duration>) -> Transaction {
    let ended = time.end.as_nanos() as u64;
    Transaction::new(time.start.as_nanos() as u64, Outcome::Ok { ended })
}

fn with_read(transaction: Transaction, (key, list): (Key, List)) -> Transaction {
    transaction
        .read(key, if is_cold(key) && list.is_empty() { vec![LOADED, DELETED] } else { list })
}

fn element_of(command: Command) -> Element {
    match command {
        Command::Append(element) | Command::AppendIfEven(element) => element,
        Command::Load => LOADED,
        Command::Delete => DELETED,
    }
}
