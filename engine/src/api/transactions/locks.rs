//! The lock table of a group. Locks are exclusive, and granted in the order of their requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use serde::{Deserialize, Serialize};

use super::key_hash::{hash_of, shrink_if_sparse};
use super::message::Blob;
use super::{Age, Caller, TransactionId};

/// What a request waits for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Target {
    /// Sorted, without duplicates.
    Keys(Vec<Blob>),
    /// All earlier requests. If it `blocks`, all later requests wait for it.
    Group { blocks: bool },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Owner {
    Transaction {
        id: TransactionId,
        attempt: u32,
    },
    /// A command of this group alone. It runs as soon as it is granted, and holds nothing.
    Command(Caller),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) owner: Owner,
    pub(super) target: Target,
    /// The input of the transaction's `prepare`, or the command.
    pub(super) payload: Blob,
    pub(super) granted: bool,
    pub(super) age: Age,
}

impl Request {
    pub(super) fn new(owner: Owner, target: Target, payload: Blob) -> Self {
        Self { owner, target, payload, granted: false, age: Age::default() }
    }

    pub(super) fn keys(&self) -> &[Blob] {
        match &self.target {
            Target::Keys(keys) => keys,
            Target::Group { .. } => &[],
        }
    }
}

/// The sequence numbers of the requests for one key. Without contention it allocates nothing.
#[derive(Debug)]
struct Queue {
    key: Blob,
    first: u64,
    later: VecDeque<u64>,
}

impl Queue {
    fn new(key: &Blob, first: u64) -> Self {
        Self { key: key.clone(), first, later: VecDeque::new() }
    }

    fn key_hash(&self) -> u64 {
        hash_of(&self.key.0)
    }

    fn push_front(&mut self, number: u64) {
        self.later.push_front(std::mem::replace(&mut self.first, number));
    }

    /// Removes a request. Returns the first of the remaining ones.
    fn remove(&mut self, number: u64) -> Option<u64> {
        if self.first == number {
            self.first = self.later.pop_front()?;
        } else if let Ok(place) = self.later.binary_search(&number) {
            self.later.remove(place);
        }
        Some(self.first)
    }
}

/// The queue of each key that has a request.
#[derive(Debug, Default)]
struct Queues(HashTable<Queue>);

impl Queues {
    fn first_for(&self, key: &[u8]) -> Option<u64> {
        self.0.find(hash_of(key), |queue| queue.key.0[..] == *key).map(|queue| queue.first)
    }

    /// Starts a queue for each key that has none, and passes the other queues to `join`.
    fn add(&mut self, keys: &[Blob], number: u64, mut join: impl FnMut(&mut Queue)) {
        self.0.reserve(keys.len(), Queue::key_hash);
        for key in keys {
            match self.0.entry(hash_of(&key.0), |queue| queue.key == *key, Queue::key_hash) {
                Entry::Vacant(free) => _ = free.insert(Queue::new(key, number)),
                Entry::Occupied(taken) => join(taken.into_mut()),
            }
        }
    }

    /// Removes a request, and adds the first one of each remaining queue to `candidates`.
    fn remove(&mut self, keys: &[Blob], number: u64, candidates: &mut BTreeSet<u64>) {
        for key in keys {
            let found = self.0.find_entry(hash_of(&key.0), |queue| queue.key == *key);
            let Ok(mut queue) = found else { continue };
            match queue.get_mut().remove(number) {
                Some(first) => _ = candidates.insert(first),
                None => _ = queue.remove(),
            }
        }
        shrink_if_sparse(&mut self.0, Queue::key_hash);
    }
}

/// Only `requests` is stored. The other fields are its indexes.
#[derive(Debug, Default)]
pub(super) struct Locks {
    /// By sequence number, which is the order of arrival.
    requests: BTreeMap<u64, Request>,
    /// Filled only if `is_indexed`.
    queues: Queues,
    /// Unset while there has been only one request since the table was empty. Its sorted keys then
    /// serve as the index.
    is_indexed: bool,
    /// The requests that block the whole group.
    barriers: BTreeSet<u64>,
    by_transaction: BTreeMap<TransactionId, u64>,
    /// The requests that may have become grantable.
    candidates: BTreeSet<u64>,
}

impl Locks {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// The requests with their sequence numbers, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &Request)> {
        self.requests.iter().map(|(number, request)| (*number, request))
    }

    /// The number of keys that some request holds or waits for.
    pub(super) fn keys(&self) -> usize {
        self.unindexed().map_or(self.queues.0.len(), |request| request.keys().len())
    }

    fn unindexed(&self) -> Option<&Request> {
        if self.is_indexed { None } else { self.requests.values().next() }
    }

    /// The oldest request for `key`.
    fn first_for(&self, key: &[u8]) -> Option<u64> {
        if self.is_indexed {
            return self.queues.first_for(key);
        }
        let (number, request) = self.requests.first_key_value()?;
        request.keys().binary_search_by(|own| own.0[..].cmp(key)).ok().map(|_| *number)
    }

    /// Whether a new request for `key` would wait.
    pub(super) fn is_taken(&self, key: &[u8]) -> bool {
        !self.barriers.is_empty() || self.first_for(key).is_some()
    }

    pub(super) fn is_held(&self, key: &[u8]) -> bool {
        self.first_for(key).is_some_and(|first| self.requests[&first].granted)
    }

    pub(super) fn find(&self, id: TransactionId) -> Option<u64> {
        self.by_transaction.get(&id).copied()
    }

    pub(super) fn get(&self, number: u64) -> &Request {
        &self.requests[&number]
    }

    /// Appends a request. Returns whether it must wait.
    pub(super) fn push(&mut self, request: Request) -> bool {
        let number = self.requests.last_key_value().map_or(0, |(last, _)| last + 1);
        debug_assert!(request.keys().is_sorted_by(|a, b| a < b), "keys are sorted and distinct");
        let mut is_grantable = !request.granted
            && match request.target {
                Target::Keys(_) => self.barriers.is_empty(),
                Target::Group { .. } => self.requests.is_empty(),
            };
        if let Some((first, only)) = self.requests.first_key_value().filter(|_| !self.is_indexed) {
            self.queues.add(only.keys(), *first, |_| {});
        }
        self.is_indexed = !self.requests.is_empty();
        if self.is_indexed {
            self.queues.add(request.keys(), number, |queue| {
                queue.later.push_back(number);
                is_grantable = false;
            });
        }
        if matches!(request.target, Target::Group { blocks: true }) {
            self.barriers.insert(number);
        }
        if let Owner::Transaction { id, .. } = request.owner {
            let earlier = self.by_transaction.insert(id, number);
            debug_assert!(earlier.is_none(), "{id:?} has one request in a group");
        }
        self.requests.insert(number, request);
        debug_assert_eq!(is_grantable, self.is_grantable(number));
        if is_grantable {
            self.candidates.insert(number);
        }
        !is_grantable
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Request> {
        let request = self.requests.remove(&number)?;
        if self.is_indexed {
            self.queues.remove(request.keys(), number, &mut self.candidates);
        }
        if let Owner::Transaction { id, .. } = request.owner {
            self.by_transaction.remove(&id);
        }
        if self.barriers.remove(&number) {
            self.candidates.extend(self.requests.keys());
        }
        self.candidates.extend(self.requests.keys().next());
        debug_assert!(
            !self.is_empty()
                || self.queues.0.is_empty()
                    && self.barriers.is_empty()
                    && self.by_transaction.is_empty(),
            "the indexes name only existing requests"
        );
        Some(request)
    }

    /// Whether a request is granted, and could have `keys` instead without overtaking another.
    pub(super) fn can_replace(&self, number: u64, keys: &[Blob]) -> bool {
        self.get(number).granted
            && keys.iter().all(|key| self.first_for(&key.0).is_none_or(|first| first == number))
    }

    /// Puts a request in the place of one of the same transaction, after [`Locks::can_replace`].
    pub(super) fn replace(&mut self, number: u64, mut request: Request) {
        let Some(old) = self.remove(number) else { unreachable!("it is granted") };
        if self.is_indexed {
            self.queues.add(request.keys(), number, |queue| queue.push_front(number));
        }
        if let Owner::Transaction { id, .. } = request.owner {
            self.by_transaction.insert(id, number);
        }
        request.age = old.age;
        self.requests.insert(number, request);
        debug_assert!(self.is_grantable(number));
        self.candidates.insert(number);
    }

    /// Grants the oldest request that no longer has to wait, and returns its number.
    pub(super) fn grant_next(&mut self) -> Option<u64> {
        loop {
            let number = self.candidates.pop_first()?;
            if self.is_grantable(number) {
                let request = self.requests.get_mut(&number)?;
                request.granted = true;
                request.age.note_progress();
                return Some(number);
            }
        }
    }

    fn is_grantable(&self, number: u64) -> bool {
        self.requests.get(&number).filter(|request| !request.granted).is_some_and(|request| {
            match &request.target {
                Target::Keys(keys) => {
                    let is_first = |key: &Blob| self.queues.first_for(&key.0) == Some(number);
                    self.barriers.first().is_none_or(|barrier| *barrier > number)
                        && (!self.is_indexed || keys.iter().all(is_first))
                }
                Target::Group { .. } => self.requests.keys().next() == Some(&number),
            }
        })
    }

    /// Counts a timer command. Returns the owners of the requests whose queues are moving: every
    /// holder that they wait for was granted its locks since the timer command before.
    pub(super) fn age(&mut self) -> Vec<Owner> {
        let (mut moving, mut owners) = (BTreeSet::new(), Vec::new());
        for (position, (number, request)) in self.requests.iter_mut().enumerate() {
            let is_moving = match &request.target {
                _ if request.granted => request.age.stalled == 0,
                Target::Keys(keys) => {
                    let heads = keys.iter().filter_map(|key| self.queues.first_for(&key.0));
                    let heads = heads.chain(self.barriers.first().copied());
                    heads.filter(|other| *other < *number).all(|other| moving.contains(&other))
                }
                Target::Group { .. } => moving.len() == position,
            };
            request.age.tick();
            if is_moving {
                moving.insert(*number);
            }
            if is_moving && !request.granted {
                request.age.note_progress();
                owners.push(request.owner);
            }
        }
        owners
    }
}
