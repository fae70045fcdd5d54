//! Replies to the keyspace commands of a script or a transaction from its [`Listings`].
//!
//! [`Listings`]: crate::server::listings::Listings

use bytes::Bytes;
use engine::Op;

use super::{Host, NOT_ALLOWED, UNREPORTED};
use crate::command::{Action, CommandError, KeyScan, Merge};
use crate::database::Database;
use crate::kv::distributed::KEYS_MAX;
use crate::kv::query::Only;
use crate::kv::script::Additions;
use crate::kv::{Answer, Query};
use crate::resp::number::parse_u64;
use crate::resp::{Args, Writer};
use crate::server::listings::{Kind, Listed, Listing};
use crate::server::render;
use crate::slots::{SlotRange, SlotSet};
use crate::state::topology::local_slots;
use crate::sync::lock;

/// An error is the answer of a group.
type Fetched<T> = Result<T, Bytes>;

impl Host<'_, '_> {
    /// Performs the action of a command without keys, and appends its reply.
    pub(super) fn run_on_keyspace(
        &mut self,
        action: Action,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), CommandError> {
        let (server, database) = (self.session.server(), self.session.database());
        let slots = &match &action {
            &(Action::Slot(slot, _) | Action::KeyScan(KeyScan { slot: Some(slot), .. })) => {
                SlotRange { first: slot, last: slot }.into()
            }
            Action::Page(page, _) => page.scope().clone(),
            _ if self.session.standalone => SlotSet::all(),
            _ => local_slots(self.view, server.slot_table()),
        };
        let writer = &mut Writer::new(out, self.session.version);
        let result = match action {
            Action::KeyScan(KeyScan { is_flush: false, pattern, limit, .. }) => {
                self.keys(&pattern, slots, limit).map(|mut names| {
                    names.truncate(limit);
                    write_names(&names, writer);
                })
            }
            Action::Page(_, Op::Read(query)) => {
                let (Some(cursor), Some((_, Query::Scan { count, only, pattern, .. }))) =
                    (parse_u64(args.at(1)), Query::decode(&query))
                else {
                    return Err(NOT_ALLOWED);
                };
                self.scan(cursor, count, (only, pattern), slots, writer)
            }
            _ if !self.is_queued => return Err(NOT_ALLOWED),
            Action::Slot(..) => self.size(Database::DEFAULT, slots, writer),
            Action::FanOut(_, Merge::Sum, _) => self.size(database, slots, writer),
            Action::FanOut(_, Merge::Any(_), _) => self.random_key(database, slots, writer),
            Action::KeyScan(_) | Action::FanOut(_, Merge::All, _) => {
                let is_one = matches!(action, Action::KeyScan(_));
                self.flush(if is_one { database } else { Database::ALL }, slots);
                writer.status("OK");
                Ok(())
            }
            _ => return Err(NOT_ALLOWED),
        };
        if let Err(error) = result {
            UNREPORTED.with(|it| render::answer(Answer::decode(&error), writer, it));
        }
        Ok(())
    }

    /// Until the result has been fetched, it is empty and the run is incomplete.
    fn fetch(&mut self, database: Database, listing: &Listing) -> Fetched<Listed> {
        if self.store.has_flushed(database, &listing.slots()) {
            return Ok(Listed::default());
        }
        self.listings.and_then(|listings| lock(listings).get(listing)).unwrap_or_else(|| {
            self.store.mark_incomplete();
            Ok(Listed::default())
        })
    }

    /// Returns all matching names, or at least `wanted`.
    fn keys(&mut self, pattern: &[u8], slots: &SlotSet, wanted: usize) -> Fetched<Vec<Vec<u8>>> {
        let mut limit = wanted;
        loop {
            let listing = Listing::keys(pattern, limit, slots);
            let mut names = self.fetch(Database::split(pattern).0, &listing)?.keys;
            let is_whole = names.len() < limit;
            self.store.update_listing(&mut names, (Only::All, pattern), slots, Additions::Used);
            if is_whole || names.len() >= wanted {
                return Ok(names);
            }
            // The request has deleted too many of them.
            limit = limit.saturating_mul(64);
        }
    }

    fn scan(
        &mut self,
        cursor: u64,
        count: u64,
        (only, pattern): (Only, &[u8]),
        slots: &SlotSet,
        writer: &mut Writer<'_>,
    ) -> Fetched<()> {
        let (database, _) = Database::split(pattern);
        let Listed { mut keys, next_cursor, .. } =
            self.fetch(database, &Listing::page(cursor, count, only, pattern, slots))?;
        // A client continues its scan after the transaction, perhaps behind the new keys.
        let additions = if next_cursor != 0 && !(self.is_queued && cursor == 0) {
            Additions::None
        } else if only != Only::All || self.store.has_flushed(database, slots) {
            Additions::Used
        } else {
            Additions::Created
        };
        self.store.update_listing(&mut keys, (only, pattern), slots, additions);
        writer.array(2);
        writer.bulk(next_cursor.to_string().as_bytes());
        write_names(&keys, writer);
        Ok(())
    }

    fn size(&mut self, database: Database, slots: &SlotSet, out: &mut Writer<'_>) -> Fetched<()> {
        let size = self.fetch(database, &Listing::new(Kind::Size(database), slots))?.size;
        out.integer(self.store.update_size(size, database, slots) as i64);
        Ok(())
    }

    fn random_key(
        &mut self,
        database: Database,
        slots: &SlotSet,
        writer: &mut Writer<'_>,
    ) -> Fetched<()> {
        // Every run of the request has the same seeds.
        let (seed, all) = (self.session.next_seed(0), &*database.qualify_pattern(b"*"));
        let listing = Listing::new(Kind::Random(database, seed >> 16), slots);
        let mut names = self.fetch(database, &listing)?.keys;
        let was_empty = names.is_empty();
        let additions = if was_empty { Additions::Used } else { Additions::None };
        self.store.update_listing(&mut names, (Only::All, all), slots, additions);
        if names.is_empty() && !was_empty {
            names = self.keys(all, slots, 1)?;
        }
        writer.bulk_or_nil(names.get(seed as usize % names.len().max(1)).map(Vec::as_slice));
        Ok(())
    }

    fn flush(&mut self, database: Database, slots: &SlotSet) {
        let listing = Listing::keys(&database.qualify_pattern(b"*"), KEYS_MAX + 1, slots);
        let names = self.fetch(database, &listing).ok().map(|listed| listed.keys);
        self.store.flush(names.as_deref(), database, slots, self.request);
    }
}

fn write_names(names: &[Vec<u8>], writer: &mut Writer<'_>) {
    writer.array(names.len());
    names.iter().for_each(|name| writer.bulk(name));
}
