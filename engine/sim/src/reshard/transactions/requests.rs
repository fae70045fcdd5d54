//! Generates the requests for each kind of object, and the requests that follow from a reply.

use flaredb::resp::reply::Reply;

use super::checks::{UNIT, number};
use super::clients::CLIENTS;
use super::command::{Command, FIELDS, Key, Request};
use super::objects::{Kind, Object, Operation};
use crate::rng::Rng;

/// The only client that moves tokens.
pub(super) const TOKEN_WRITER: usize = 1;
/// The client that reads tokens slowly.
pub(super) const TOKEN_READER: usize = 3;
/// The number of distinct values in cells. With so few, a value often changes back.
const CELL_VALUES: u64 = 2;

/// Draws requests for one client and object.
pub(super) struct Generator<'a> {
    pub(super) object: &'a Object,
    pub(super) client: usize,
    pub(super) rng: &'a mut Rng,
    /// The last unique value.
    pub(super) last_id: &'a mut u64,
    /// About the time in which a group commits one entry.
    pub(super) commit_ms: u64,
}

impl Generator<'_> {
    /// Returns a pipeline.
    pub(super) fn requests(&mut self) -> Vec<Request> {
        vec![match self.object.kind() {
            Kind::Lists if self.rng.one_in(4) => Command::Watch(vec![self.key()]).into(),
            Kind::Lists => {
                let length = if self.rng.one_in(2) { 1 } else { self.rng.between(2, 5) };
                return (0..length).map(|_| self.list_request()).collect();
            }
            Kind::Bank => self.bank_request(),
            Kind::Cells => self.cell_request(),
            Kind::Race => {
                let (count, value) = (self.rng.between(1, 2) as usize, self.unique() as i64);
                Command::SetManyIfAbsent(
                    self.keys(count).into_iter().map(|key| (key, value)).collect(),
                )
                .into()
            }
            Kind::Token if self.client == TOKEN_WRITER => self.token_move(),
            Kind::Token if self.rng.one_in(2) => Command::Exists(self.keys(2)).into(),
            Kind::Token => Command::GetMany(self.keys(2)).into(),
            Kind::Expiring => {
                let ttl_ms = self.rng.between(3, 16) * self.commit_ms;
                Command::SetFor(self.client, self.unique() as i64, ttl_ms).into()
            }
            Kind::Markers => {
                let keys = self.keys(self.object.names().len());
                Command::SetMany(keys.into_iter().map(|key| (key, 1)).collect()).into()
            }
        }]
    }

    /// Returns the request that continues the acknowledged operation at this place of the history.
    pub(super) fn follow_up(&mut self, place: usize) -> Option<Request> {
        let operation = &self.object.history()[place];
        let Request { commands, is_multi: false, watch } = &operation.request else { return None };
        Some(match (self.object.kind(), &commands[0], *watch) {
            (Kind::Bank | Kind::Lists, Command::Watch(keys), _) => {
                Request::from(Command::GetMany(keys.clone())).after_watch(place)
            }
            (Kind::Bank, _, Some(watch)) => self.watched_transfer(operation).after_watch(watch),
            (Kind::Lists, _, Some(watch)) => {
                Request::multi(vec![Command::Append(self.key(), self.unique())]).after_watch(watch)
            }
            (Kind::Token, Command::Delete(keys), _) => Command::Set(1 - keys[0], 1).into(),
            (Kind::Cells, Command::Watch(_), _) => self.cell_multi().after_watch(place),
            (Kind::Expiring, Command::SetFor(key, ..), _) => Command::Watch(vec![*key]).into(),
            (Kind::Expiring, Command::Watch(keys), _) => {
                Request::from(Command::Get(keys[0])).after_watch(place)
            }
            (Kind::Expiring, _, Some(watch)) => self.expiry_probe(operation).after_watch(watch),
            (Kind::Markers, Command::SetMany(_), _) if self.rng.one_in(2) => Command::Keys.into(),
            (Kind::Markers, Command::SetMany(_), _) => Command::DbSize.into(),
            _ => return None,
        })
    }

    fn unique(&mut self) -> u64 {
        *self.last_id += 1;
        *self.last_id
    }

    fn key(&mut self) -> Key {
        self.rng.index(self.object.names().len())
    }

    /// Distinct keys in a random order.
    fn keys(&mut self, count: usize) -> Vec<Key> {
        let mut all = self.object.keys();
        (0..count).map(|_| all.swap_remove(self.rng.index(all.len()))).collect()
    }

    fn several_keys(&mut self) -> Vec<Key> {
        let count = self.rng.between(2, self.object.names().len() as u64);
        self.keys(count as usize)
    }

    fn list_request(&mut self) -> Request {
        match self.rng.below(10) {
            0..=3 => {
                Request::multi((0..self.rng.between(2, 4)).map(|_| self.list_step()).collect())
            }
            4 | 5 => Command::GetMany(self.several_keys()).into(),
            _ => self.list_step().into(),
        }
    }

    fn list_step(&mut self) -> Command {
        match self.rng.below(5) {
            0 | 1 => Command::Get(self.key()),
            _ => Command::Append(self.key(), self.unique()),
        }
    }

    fn bank_request(&mut self) -> Request {
        let (all, pair) = (self.keys(self.object.names().len()), self.keys(2));
        match self.rng.below(8) {
            0 | 1 => Command::GetMany(all).into(),
            2 => Request::multi(all.into_iter().map(Command::Get).collect()),
            3 | 4 => {
                let changes = pair.into_iter().zip(self.transfer());
                Request::multi(changes.map(|(key, by)| Command::Increment(key, by)).collect())
            }
            _ => Command::Watch(pair).into(),
        }
    }

    /// The changes to two accounts. Each also counts the write, so that no value ever recurs.
    fn transfer(&mut self) -> [i64; 2] {
        let amount = self.rng.between(1, 99) as i64 * UNIT;
        [1 - amount, 1 + amount]
    }

    fn watched_transfer(&mut self, read: &Operation) -> Request {
        // The check of the history reports a malformed value.
        let balances = read.values().map(|(key, value)| (key, number(value).unwrap_or(0)));
        let pairs = balances.zip(self.transfer()).map(|((key, old), change)| (key, old + change));
        Request::multi(match self.rng.one_in(2) {
            true => vec![Command::SetMany(pairs.collect())],
            false => pairs.map(|(key, value)| Command::Set(key, value)).collect(),
        })
    }

    fn cell_request(&mut self) -> Request {
        match self.rng.below(10) {
            0 | 1 => {
                let count = self.rng.between(1, 2) as usize;
                Command::Watch(self.keys(count)).into()
            }
            2 | 3 => self.cell_multi(),
            _ => self.cell_command().into(),
        }
    }

    fn cell_multi(&mut self) -> Request {
        Request::multi((0..self.rng.between(1, 3)).map(|_| self.cell_command()).collect())
    }

    fn cell_command(&mut self) -> Command {
        let (keys, value) = (self.several_keys(), self.rng.below(CELL_VALUES) as i64);
        let (from, to, replace) = (keys[0], keys[1], self.rng.one_in(2));
        let pairs = keys.iter().map(|key| (*key, value)).collect();
        match self.rng.below(18) {
            0 | 1 => Command::GetMany(keys),
            2 => Command::Exists(keys),
            3 => Command::Get(from),
            4 => Command::GetFields(from),
            5 | 6 => Command::Set(from, value),
            7 => Command::SetField(from, self.rng.index(FIELDS.len()), value),
            8 => Command::SetMany(pairs),
            9..=11 => Command::SetManyIfAbsent(pairs),
            12 | 13 => Command::Delete(keys),
            14 => Command::Delete(vec![from]),
            15 | 16 => Command::Rename { from, to, replace },
            _ => Command::Copy { from, to, replace },
        }
    }

    /// Moves the token away from the key to which it was last sent.
    fn token_move(&mut self) -> Request {
        let mut writes = self.object.history().iter().filter(|o| !o.request.is_read());
        let Some(last) = writes.next_back().map(|last| &last.request.commands[0]) else {
            let commands = [Command::Set(0, 1), Command::Set(0, 1), Command::SetField(0, 0, 1)];
            return commands[self.rng.index(commands.len())].clone().into();
        };
        let from = last.keys().pop().unwrap_or(0);
        let (to, replace) = (1 - from, self.rng.one_in(2));
        match self.rng.below(8) {
            0 => Request::multi(vec![
                Command::Copy { from, to, replace },
                Command::Delete(vec![from]),
            ]),
            1 => Command::Rename { from, to, replace }.into(),
            // A SET follows. Neither takes a lock, so readers stay on their unlogged path.
            _ => Command::Delete(vec![from]).into(),
        }
    }

    /// Reads the watched key inside the transaction, if `read` shows that the WATCH saw it.
    fn expiry_probe(&mut self, read: &Operation) -> Request {
        let own = self.object.history().iter().rev().filter(|o| o.client == Some(self.client));
        let written = own.flat_map(|o| &o.request.commands).find_map(|command| match command {
            Command::SetFor(_, value, _) => Some(Reply::Bulk(value.to_string().into_bytes())),
            _ => None,
        });
        let mut commands = vec![Command::Set(CLIENTS, 1)];
        if read.values().any(|(_, value)| Some(value) == written.as_ref()) {
            commands.insert(self.rng.index(2), Command::Get(self.client));
        }
        Request::multi(commands)
    }
}
