//! The closures and snapshots of a remote client, each of which lives on one connection.
//!
//! The client's API knows them by their `Arc`. They are released once that has been dropped.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use crate::router::{Cut, Session};

/// A connection, and the ticket under which it knows a context.
pub(super) type Place = (u64, u64);

#[derive(Debug)]
struct Entry {
    owner: Owner,
    place: Option<Place>,
}

#[derive(Debug)]
enum Owner {
    Closure(Weak<Session>),
    Snapshot(Weak<Cut>),
}

impl Owner {
    /// The weak reference keeps the address from being reused.
    fn address(&self) -> usize {
        match self {
            Self::Closure(session) => session.as_ptr().addr(),
            Self::Snapshot(cut) => cut.as_ptr().addr(),
        }
    }

    fn is_dropped(&self) -> bool {
        match self {
            Self::Closure(session) => session.strong_count() == 0,
            Self::Snapshot(cut) => cut.strong_count() == 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Contexts {
    /// By the addresses of their owners.
    entries: HashMap<usize, Entry>,
    /// The tickets to release, by connection.
    released: BTreeMap<u64, Vec<u64>>,
}

impl Contexts {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.released.is_empty()
    }

    /// Returns the token by which the client's API knows a snapshot.
    pub(super) fn add_snapshot(&mut self, place: Place) -> Arc<Cut> {
        let cut = Arc::<Cut>::default();
        self.entry(Owner::Snapshot(Arc::downgrade(&cut))).place = Some(place);
        cut
    }

    pub(super) fn place_of_snapshot(&self, cut: &Arc<Cut>) -> Option<Place> {
        self.entries.get(&Arc::as_ptr(cut).addr())?.place
    }

    pub(super) fn place_of_closure(&mut self, session: &Arc<Session>) -> Option<Place> {
        self.closure(session).place
    }

    /// A closure never returns to an earlier place. The locks there may be younger than its reads,
    /// and its commit would take those reads for checked.
    pub(super) fn move_closure(&mut self, session: &Arc<Session>, place: Option<Place>) {
        let earlier = std::mem::replace(&mut self.closure(session).place, place);
        earlier.into_iter().for_each(|place| self.release(place));
    }

    /// Also takes the place of a call.
    pub(super) fn release(&mut self, (connection, ticket): Place) {
        self.released.entry(connection).or_default().push(ticket);
    }

    /// Returns the tickets to release by connection, including those of dropped contexts.
    pub(super) fn take_released(&mut self) -> BTreeMap<u64, Vec<u64>> {
        let dropped = self.entries.extract_if(|_, entry| entry.owner.is_dropped());
        let mut places = Vec::from_iter(dropped.filter_map(|(_, entry)| entry.place));
        // The order of the map differs between runs.
        places.sort_unstable();
        places.into_iter().for_each(|place| self.release(place));
        std::mem::take(&mut self.released)
    }

    fn closure(&mut self, session: &Arc<Session>) -> &mut Entry {
        self.entry(Owner::Closure(Arc::downgrade(session)))
    }

    fn entry(&mut self, owner: Owner) -> &mut Entry {
        let address = owner.address();
        self.entries.entry(address).or_insert(Entry { owner, place: None })
    }
}
