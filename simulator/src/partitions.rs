//! Network partitions: which nodes are cut off from which, and the shapes that are drawn.

use crate::prng::Prng;

/// The directed pairs that nothing passes between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cuts {
    count: u8,
    cut: Vec<bool>,
}

/// The shape of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Two sides of drawn sizes.
    UniformSize,
    /// Each node chooses its side by coin.
    Coin,
    /// One node is alone.
    IsolateOne,
    /// The primary is alone.
    IsolatePrimary,
    /// Two halves that share one node.
    Bridge,
    /// Each node hears its neighbours only.
    Ring,
}

impl Shape {
    /// All of them.
    pub(crate) const ALL: [Self; 6] = [
        Self::UniformSize,
        Self::Coin,
        Self::IsolateOne,
        Self::IsolatePrimary,
        Self::Bridge,
        Self::Ring,
    ];
}

impl Cuts {
    /// Everyone hears everyone.
    #[must_use]
    pub(crate) fn none(count: u8) -> Self {
        Self {
            count,
            cut: vec![false; usize::from(count) * usize::from(count)],
        }
    }

    /// Whether nothing passes in this direction.
    #[must_use]
    pub(crate) fn is_cut(&self, from: u8, to: u8) -> bool {
        self.cut[usize::from(from) * usize::from(self.count) + usize::from(to)]
    }

    /// Whether anything is cut at all.
    #[must_use]
    pub(crate) fn any(&self) -> bool {
        self.cut.contains(&true)
    }

    /// Cuts one direction.
    pub(crate) fn cut(&mut self, from: u8, to: u8) {
        self.cut[usize::from(from) * usize::from(self.count) + usize::from(to)] = from != to;
    }

    fn between(count: u8, is_cut: impl Fn(u8, u8) -> bool) -> Self {
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let cut = pairs.map(|(from, to)| is_cut(from, to)).collect();
        Self { count, cut }
    }

    /// A partition of a drawn shape. `primary` is the node that shapes aim at.
    #[must_use]
    pub(crate) fn drawn(
        count: u8,
        shape: Shape,
        one_way: bool,
        primary: u8,
        prng: &mut Prng,
    ) -> Self {
        let direction = prng.chance(500_000);
        let one_way = one_way.then_some(direction);
        let everyone = usize::from(count);
        let mut side = vec![Some(false); everyone];
        match shape {
            Shape::UniformSize => {
                let mut order: Vec<usize> = (0..everyone).collect();
                prng.shuffle(&mut order);
                let size = prng.between(1, (everyone as u64 - 1).max(1)) as usize;
                order[..size]
                    .iter()
                    .for_each(|&node| side[node] = Some(true));
            }
            Shape::Coin => {
                side.iter_mut()
                    .for_each(|side| *side = Some(prng.chance(500_000)));
            }
            Shape::IsolateOne => side[prng.index(everyone)] = Some(true),
            Shape::IsolatePrimary => side[usize::from(primary) % everyone] = Some(true),
            Shape::Bridge => {
                let mut order: Vec<usize> = (0..everyone).collect();
                prng.shuffle(&mut order);
                let half = everyone.div_ceil(2);
                order[half..]
                    .iter()
                    .for_each(|&node| side[node] = Some(true));
                side[order[0]] = None;
            }
            Shape::Ring => {
                return Self::between(count, |a, b| (2..count - 1).contains(&a.abs_diff(b)));
            }
        }
        // A node without a side is connected to both.
        Self::between(count, |from, to| {
            let sides = side[usize::from(from)].zip(side[usize::from(to)]);
            sides.is_some_and(|(from, to)| from != to && one_way.is_none_or(|it| from == it))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_primaries_hear_nobody_and_the_rest_stay_together() {
        let cuts = Cuts::drawn(3, Shape::IsolatePrimary, false, 1, &mut Prng::new(1));
        assert!(cuts.is_cut(0, 1) && cuts.is_cut(1, 2) && cuts.is_cut(2, 1));
        assert!(!cuts.is_cut(0, 2) && !cuts.is_cut(2, 0));
    }

    #[test]
    fn one_way_cuts_leave_the_other_direction() {
        for seed in 0..20 {
            let cuts = Cuts::drawn(3, Shape::IsolateOne, true, 0, &mut Prng::new(seed));
            let pairs = [(0, 1), (0, 2), (1, 2)];
            let both = pairs
                .iter()
                .filter(|&&(a, b)| cuts.is_cut(a, b) && cuts.is_cut(b, a));
            assert_eq!(both.count(), 0);
            assert!(cuts.any());
        }
    }

    #[test]
    fn a_bridge_node_hears_both_sides() {
        let cuts = Cuts::drawn(5, Shape::Bridge, false, 0, &mut Prng::new(3));
        let free = (0..5).filter(|&node| (0..5).all(|peer| !cuts.is_cut(node, peer)));
        assert_eq!(free.count(), 1);
    }

    #[test]
    fn a_ring_of_five_cuts_five_pairs() {
        let cuts = Cuts::drawn(5, Shape::Ring, false, 0, &mut Prng::new(3));
        let pairs = (0..5u8).flat_map(|a| (0..5u8).map(move |b| (a, b)));
        assert_eq!(pairs.filter(|&(a, b)| cuts.is_cut(a, b)).count(), 10);
        assert!(!cuts.is_cut(0, 4) && !cuts.is_cut(3, 4));
    }
}
