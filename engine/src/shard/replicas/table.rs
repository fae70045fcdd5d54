//! The replicas of a shard, indexed by group number divided by the shard count.

use raft_core::GroupId;

use super::replica::Replica;

pub(in crate::shard) struct Replicas {
    list: Vec<Option<Replica>>,
    /// 2^63 divided by the shard count, rounded up. Multiplying by it is faster than dividing, and
    /// exact for 40-bit group numbers and fewer than 2^23 shards.
    reciprocal: u64,
}

impl Replicas {
    pub(in crate::shard) fn new(shards: usize) -> Self {
        Self { list: Vec::new(), reciprocal: (1u64 << 63).div_ceil(shards as u64) }
    }

    #[inline]
    fn place(&self, group: GroupId) -> usize {
        ((u128::from(group.number() << 1) * u128::from(self.reciprocal)) >> 64) as usize
    }

    /// Returns the number of places, including empty ones.
    pub(in crate::shard) fn places(&self) -> usize {
        self.list.len()
    }

    pub(in crate::shard) fn at(&self, place: usize) -> Option<&Replica> {
        self.list.get(place)?.as_ref()
    }

    /// Returns the place of a group without reading it, for prefetching.
    #[inline]
    pub(in crate::shard) fn entry(&self, group: GroupId) -> Option<&Option<Replica>> {
        self.list.get(self.place(group))
    }

    #[inline]
    pub(in crate::shard) fn get(&self, group: GroupId) -> Option<&Replica> {
        self.entry(group)?.as_ref().filter(|replica| replica.id == group)
    }

    #[inline(always)]
    pub(in crate::shard) fn get_mut(&mut self, group: GroupId) -> Option<&mut Replica> {
        let place = self.place(group);
        self.list.get_mut(place)?.as_mut().filter(|replica| replica.id == group)
    }

    /// Returns the replica with this group number, in any generation.
    #[inline]
    pub(in crate::shard) fn of_number(&self, group: GroupId) -> Option<&Replica> {
        self.entry(group)?.as_ref().filter(|replica| replica.id.number() == group.number())
    }

    /// Adds a replica, replacing any other generation of its group.
    pub(in crate::shard) fn insert(&mut self, replica: Replica) {
        let place = self.place(replica.id);
        if self.list.len() <= place {
            self.list.resize_with(place + 1, || None);
        }
        self.list[place] = Some(replica);
    }

    pub(in crate::shard) fn remove(&mut self, group: GroupId) -> Option<Replica> {
        let place = self.place(group);
        self.list.get_mut(place)?.take_if(|replica| replica.id == group)
    }

    /// Returns all replicas, in ascending order of group number.
    pub(in crate::shard) fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.list.iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_is_the_number_divided_by_the_shard_count() {
        for shards in (1..300).chain([1023, 1024, (1 << 23) - 1]) {
            let replicas = Replicas::new(shards as usize);
            let top = GroupId::NUMBER_MAX / shards * shards;
            for number in [0, 1, shards - 1, shards, shards + 1, top - 1, top, GroupId::NUMBER_MAX]
            {
                let group = GroupId(number | !GroupId::NUMBER_MAX);
                assert_eq!(replicas.place(group) as u64, number / shards, "{number} / {shards}");
            }
        }
    }
}
