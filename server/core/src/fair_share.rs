//! Shares a limited pool, such as memory, among users so that none can take all of it. There are no
//! fixed quotas: a user may take most of what is free, but always leaves a part to the next one.

use std::collections::BTreeMap;

/// A user gets more only while it has less than this many times what is free. So the first user
/// gets seven eighths of the pool, and the next seven eighths of the rest.
const FACTOR: usize = 7;

/// A pool, and how much of it each user has.
#[derive(Debug, Default)]
pub struct FairShare<K> {
    capacity: usize,
    used: usize,
    usage: BTreeMap<K, usize>,
}

impl<K: Ord + Copy> FairShare<K> {
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            used: 0,
            usage: BTreeMap::new(),
        }
    }

    /// Gives `amount` to a user if it is free and `FACTOR` allows it, and returns whether it did.
    /// An unused pool grants any amount.
    pub fn take(&mut self, user: K, amount: usize) -> bool {
        let free = self.capacity.saturating_sub(self.used);
        let usage = self.usage.get(&user).copied().unwrap_or(0);
        let fits = self.used == 0 || amount <= free && usage < free.saturating_mul(FACTOR);
        if fits {
            self.used += amount;
            self.usage.insert(user, usage + amount);
        }
        fits
    }

    pub fn give_back(&mut self, user: K, amount: usize) {
        self.used -= amount;
        let usage = self.usage.remove(&user).unwrap_or(0);
        self.usage
            .extend((usage > amount).then(|| (user, usage - amount)));
    }

    /// Asserts that the pool's counts are right. `taken` lists everything that the users
    /// (*holders*) have yet to give back.
    pub(crate) fn check_invariants(&self, taken: impl Iterator<Item = (K, usize)>) {
        let mut usage = BTreeMap::new();
        for (user, amount) in taken {
            *usage.entry(user).or_insert(0) += amount;
        }
        assert!(usage == self.usage, "a pool counts what each holder has");
        assert_eq!(
            self.used,
            usage.values().sum::<usize>(),
            "a pool counts what all holders have"
        );
        assert!(
            self.used <= self.capacity || usage.len() == 1,
            "only a sole holder exceeds a pool"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_leaves_an_eighth_of_what_it_found() {
        let mut pool = FairShare::new(128);
        let mut grab = |user| (0..200).take_while(|_| pool.take(user, 1)).count();
        assert_eq!([1, 2, 3].map(&mut grab), [112, 14, 2]);
        pool.give_back(1, 112);
        assert!(pool.take(3, 112) && !pool.take(4, 1));
    }
}
