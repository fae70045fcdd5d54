//! Generates the requests of the clients, mostly for the slots that are moving.

use super::history::{Action, Kind};
use super::model::{Command, KEYS, Verb};
use crate::cluster::Cluster;

/// An object is replaced after this many requests, which keeps its history short.
const USES_MAX: u64 = 60;
/// Only the first few fields get a TTL, because each one doubles the states of the model.
const EXPIRING_FIELDS: u64 = 3;
const FIELDS_MAX: u64 = 10;

/// The draws that select these commands.
const DELETE: u64 = 8;
const EXPIRE: u64 = 9;
const RENAME: u64 = 12;
/// A seed may send one command much more often than the others.
pub(super) const FAVOURITES: [Option<u64>; 5] =
    [None, Some(DELETE), Some(EXPIRE), Some(RENAME), Some(RENAME)];

impl Cluster {
    pub(super) fn new_object(&mut self) -> usize {
        let kind =
            [Kind::Text, Kind::Text, Kind::Counter, Kind::Hash, Kind::Hash][self.rng.index(5)];
        self.reshard.history.add_object(kind)
    }

    /// Chooses an object in use.
    pub(super) fn any_object(&mut self) -> usize {
        let (history, moving) = (&self.reshard.history, self.reshard.ownership.borrow().moving());
        let moving = if moving.is_empty() { self.reshard.operator.last_moved() } else { moving };
        let is_moving = |at: &usize| moving.contains(history.objects[history.active[*at]].slot);
        let mut places = Vec::from_iter((0..history.active.len()).filter(is_moving));
        if places.is_empty() || self.rng.one_in(4) {
            places = (0..history.active.len()).collect();
        }
        // A third of the requests compete for two objects.
        let choices = if self.rng.one_in(3) { places.len().min(2) } else { places.len() };
        let place = places[self.rng.index(choices)];
        if history.objects[history.active[place]].uses >= USES_MAX {
            self.reshard.history.active[place] = self.new_object();
        }
        self.reshard.history.active[place]
    }

    /// A read of a whole key.
    pub(super) fn read_of(&self, object: usize, key: usize) -> Command {
        let is_hash = self.reshard.history.objects[object].kind == Kind::Hash;
        Command { key, verb: if is_hash { Verb::GetAll } else { Verb::Get } }
    }

    /// A write that creates the key if it is missing.
    pub(super) fn creation_of(&mut self, object: usize, key: usize) -> Command {
        let id = self.reshard.next_id();
        let verb = match self.reshard.history.objects[object].kind {
            Kind::Text if self.reshard_plan().has_long_values && self.rng.one_in(3) => {
                Verb::Set(format!("{id:.<width$x}", width = self.rng.index(3000)), None)
            }
            Kind::Text if self.rng.one_in(8) => Verb::Set(format!("{id:.<120x}"), None),
            Kind::Text => Verb::Set(format!("{id:x}"), None),
            Kind::Counter => Verb::Increment(id as i64),
            Kind::Hash => {
                let fields = (0..self.rng.between(1, FIELDS_MAX)).map(field).collect();
                Verb::SetFields(fields, format!("{id:x}"))
            }
        };
        Command { key, verb }
    }

    pub(super) fn any_action(&mut self, object: usize) -> Action {
        self.reshard.history.objects[object].uses += 1;
        if self.rng.one_in(10) {
            return self.any_transaction(object, None);
        }
        Action::Command(self.any_key_command(object))
    }

    pub(super) fn any_transaction(&mut self, object: usize, watch: Option<u64>) -> Action {
        let commands = (0..self.rng.between(1, 3)).map(|_| self.any_key_command(object)).collect();
        Action::Transaction { watch, commands }
    }

    fn any_key_command(&mut self, object: usize) -> Command {
        let (kind, key) = (self.reshard.history.objects[object].kind, self.rng.index(KEYS));
        let value = format!("{:x}", self.reshard.next_id());
        let ttl_ms = [10, 40, 150, 600, 5000][self.rng.index(5)];
        let ttl_ms = self.rng.between(ttl_ms / 2, ttl_ms);
        let name = field(self.rng.below(EXPIRING_FIELDS));
        let favourite = self.reshard_plan().favourite_command.filter(|_| self.rng.one_in(3));
        let verb = match (favourite.unwrap_or_else(|| self.rng.below(20)), kind) {
            (0..=4, _) => return self.read_of(object, key),
            (5..=7, _) => return self.creation_of(object, key),
            (DELETE, _) => Verb::Delete,
            (EXPIRE | 10, _) => Verb::Expire(ttl_ms),
            (11, _) => Verb::Persist,
            (RENAME, _) => Verb::Rename,
            (13, _) => Verb::Copy,
            (_, Kind::Counter) => return self.creation_of(object, key),
            (14, Kind::Text) => Verb::Set(value, Some(ttl_ms)),
            (_, Kind::Text) => Verb::Append(value),
            (14 | 15, Kind::Hash) => Verb::ExpireField(name, ttl_ms),
            (16, Kind::Hash) => Verb::PersistField(name),
            (17, Kind::Hash) => Verb::DeleteField(name),
            (18, Kind::Hash) => Verb::Rename,
            (_, Kind::Hash) => Verb::SetFields(vec![field(self.rng.below(FIELDS_MAX))], value),
        };
        Command { key, verb }
    }
}

fn field(number: u64) -> char {
    char::from(b'a' + number as u8)
}
