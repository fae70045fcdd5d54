//! Random commands during random handoffs get the replies of a group that never moves a slot.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::kv::format::entry::{ExpireIf, delete, hash_remove, hash_set_for};
use crate::kv::format::query::{HashPart, LifeUnit};
use crate::kv::partition::types::Contents;
use crate::slots::SlotSet;

const TAGS: u64 = 6;

struct Run {
    rng: TestRng,
    cluster: Cluster,
    reference: Kv,
    now: u64,
    /// The recent writes of one session.
    once: Vec<(u16, Bytes)>,
}

impl Run {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn key(&mut self, tag: u64) -> Vec<u8> {
        format!("{{{tag}}}{}", self.below(12)).into_bytes()
    }

    fn life(&mut self) -> Life {
        if self.below(3) == 0 { Life::In(1 + self.below(300) as i64) } else { Life::Forever }
    }

    fn write(&mut self, tag: u64) -> Bytes {
        let (key, to, life, now) = (self.key(tag), self.key(tag), self.life(), self.now);
        let (key, to) = (&key[..], &to[..]);
        let names: Vec<_> = (0..2 + 2 * self.below(10)).map(|_| [self.below(40) as u8]).collect();
        let names = names.iter().map(|name| &name[..]);
        let (presence, answer) = (Presence::Any, SetAnswer::Flag);
        match self.below(12) {
            0 => Write::Set { key, value: to, life, presence, answer }.encode(now),
            1 => Write::Append { key, tail: b"x", bytes_max: 100 }.encode(now),
            2 => delete(now, [key].into_iter()),
            3 => Write::Expire { key, life, when: ExpireIf(0) }.encode(now),
            4 => Write::Persist(key).encode(now),
            5 | 6 => Write::Rename { key, to, only_if_absent: true }.encode(now),
            7 => Write::Copy { key, to, replace: true }.encode(now),
            8 => hash_remove(now, key, names),
            _ => hash_set_for(now, key, names, life, None),
        }
    }

    /// The only group that serves a slot, unless it is in transit.
    fn owner(&mut self, slot: u16) -> Option<u64> {
        let mut owners = (1..=GROUPS).filter(|g| self.cluster.group(*g).slots().contains(slot));
        let owner = owners.next();
        assert_eq!(owners.next(), None, "slot {slot} has two owners");
        owner
    }

    fn command(&mut self) {
        let tag = self.below(TAGS);
        let key = self.key(tag);
        let (mut slot, mut entry) = (slot_of(&key), self.write(tag));
        let choice = self.below(8);
        if choice == 0 && !self.once.is_empty() {
            let earlier = self.below(self.once.len() as u64) as usize;
            (slot, entry) = self.once[earlier].clone();
            entry = codec::with_stamp(entry, self.now);
        }
        let Some(group) = self.owner(slot) else { return };
        if choice == 1 {
            let write = self.once.len() as u64 + 1;
            entry = Write::Once { session: 5, write, first: 1, entry: &entry }.encode(self.now);
            self.once.push((slot, entry.clone()));
        }
        assert_eq!(self.cluster.apply(group, &entry), apply(&mut self.reference, &entry));
        let unit = LifeUnit { millis: true, absolute: true };
        let all = Query::HashAll { key: &key, part: HashPart::Names };
        for query in [Query::Get(&key), Query::Life { key: &key, unit }, all] {
            if slot == slot_of(&key) {
                let query = query.encode(self.now);
                let replies = [self.cluster.group(group), &mut self.reference].map(|kv| {
                    let reply = read(kv, &query);
                    // The order of fields depends on the hash ID.
                    let Some(Answer::Array(items)) = Answer::decode(&reply) else { return reply };
                    let mut names: Vec<_> = items.iter().flatten().collect();
                    names.sort_unstable();
                    names.concat().into()
                });
                assert_eq!(replies[0], replies[1]);
            }
        }
    }

    fn flush(&mut self, group: u64) {
        let slots = self.cluster.group(group).slots();
        let doomed = self.reference.export_in(&slots).map(|(key, ..)| key.to_vec());
        for key in doomed.collect::<Vec<_>>() {
            apply(&mut self.reference, &delete(self.now, [&key[..]].into_iter()));
        }
        let clear = engine::Op::Write(Write::Clear.encode(self.now));
        let engine::Op::Write(entry) = routing::for_slots(&clear, &slots) else { unreachable!() };
        self.cluster.apply(group, &entry);
    }

    /// Replaces the second replica by a snapshot that is written while mail arrives.
    fn reload(&mut self, group: u64) {
        let [leader, follower] = &mut self.cluster.0[group as usize - 1];
        assert_eq!(leader.digest(), follower.digest());
        let mut source = std::mem::replace(follower, new_group(group));
        source.begin_snapshot();
        for from in 1..=GROUPS {
            if let Some([data, _]) =
                mail::packets(self.cluster.group(from), from, group, usize::MAX)
            {
                apply(&mut source, &data);
            }
        }
        self.cluster.0[group as usize - 1][1] = restore(group, &chunks(&mut source));
    }

    fn step(&mut self) {
        let (a, b) = (1 + self.below(GROUPS), 1 + self.below(GROUPS));
        self.now += self.below(3);
        match self.below(400) {
            0..200 => self.command(),
            200..380 => {
                let bytes = 1 + self.below(2000) as usize;
                self.cluster.deliver(a, b, bytes);
            }
            380..392 => {
                let ends = [(); 2].map(|()| self.below(16_384) as u16);
                let range = SlotRange { first: ends[0].min(ends[1]), last: ends[0].max(ends[1]) };
                let batch_bytes = 32 << self.below(6);
                let to = GroupId(b);
                let start = Control::Start { to, range, retire: false, batch_bytes };
                // With and without combined handoffs.
                let version = 9 + self.below(2) as u8;
                self.cluster.apply(a, &start.encode_for(version));
            }
            392 => drop(self.cluster.control(a, Control::Cancel)),
            393 if self.below(4) == 0 => self.flush(a),
            _ => self.reload(a),
        }
    }
}

type Field = (Vec<u8>, Vec<u8>, Option<u64>);

fn contents(kv: &mut Kv, now: u64) -> BTreeMap<Vec<u8>, (Option<u64>, Vec<Field>)> {
    apply(kv, &Write::AdvanceClock.encode(now));
    let fields = |held| {
        let mut fields: Vec<Field> = match held {
            Contents::String(value) => vec![(Vec::new(), value.to_vec(), None)],
            Contents::Hash(_, pairs) => {
                pairs.map(|(f, v)| (f.to_vec(), v.to_vec(), None)).collect()
            }
            Contents::FadingHash(all) => {
                all.iter().map(|(f, v, at)| (f.to_vec(), v.to_vec(), *at)).collect()
            }
            _ => panic!("the model writes only strings and hashes"),
        };
        fields.sort_unstable();
        fields
    };
    kv.export().map(|(key, at, held)| (key.to_vec(), (at, fields(held)))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::settings::scaled(4)))]

    #[test]
    fn handoffs_change_no_reply_and_no_key(seed in any::<[u8; 32]>().no_shrink()) {
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
        let (cluster, reference) = (Cluster::new(), new_group(1));
        let mut run = Run { rng, cluster, reference, now: 1000, once: Vec::new() };
        (0..4000).for_each(|_| run.step());
        run.cluster.settle();
        let (mut found, mut owned) = (BTreeMap::new(), SlotSet::default());
        for [leader, follower] in &mut run.cluster.0 {
            prop_assert_eq!(leader.digest(), follower.digest());
            let failure = leader.ownership().failure;
            prop_assert!(failure.as_ref().is_none_or(|f| f.contains("cancelled")), "{failure:?}");
            if leader.handoffs.is_some() {
                prop_assert!(leader.partitions.iter().all(|p| p.is_serving() && p.unowned == 0));
            }
            owned = owned.union(&leader.slots());
            found.append(&mut contents(leader, run.now));
        }
        prop_assert_eq!(owned, SlotRange::ALL.into());
        prop_assert_eq!(found, contents(&mut run.reference, run.now));
    }
}
