//! Random numbers that follow from a seed.

use std::time::Duration;

use crate::content::mix;

/// Values of [`Random::fraction`]: a `f64` holds so many exactly.
const FRACTIONS: u64 = 1 << 53;

/// A sequence of random numbers.
pub struct Random {
    seed: u64,
    count: u64,
}

impl Random {
    /// Begins the sequence of a seed.
    pub fn new(seed: u64) -> Self {
        Self { seed, count: 0 }
    }

    /// A number below `end`, or 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.count += 1;
        mix(self.seed, self.count) % end.max(1)
    }

    /// Returns a time from `least` milliseconds to below `most`.
    pub fn millis(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(least + self.below(most - least))
    }

    /// Returns one of the items, or `None` if there is none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }

    /// A number from 0 to 1, without 1.
    pub fn fraction(&mut self) -> f64 {
        self.below(FRACTIONS) as f64 / FRACTIONS as f64
    }

    /// The numbers below `count` in random order.
    pub fn order(&mut self, count: usize) -> Vec<usize> {
        let mut order: Vec<usize> = (0..count).collect();
        for end in (1..count).rev() {
            order.swap(end, self.below(end as u64 + 1) as usize);
        }
        order
    }
}

/// Choice of items in rounds. Each round has every item once, in random order, so that a short run has all of them.
pub struct Rounds<T> {
    items: Vec<T>,
    /// These indices are still to come in the current round.
    remaining: Vec<usize>,
}

impl<T: Copy> Rounds<T> {
    /// Creates the choice among these items.
    pub fn new(items: &[T]) -> Self {
        Self { items: items.to_vec(), remaining: Vec::new() }
    }

    /// Returns the next item, or `None` if there are no items.
    pub fn draw(&mut self, random: &mut Random) -> Option<T> {
        if self.remaining.is_empty() {
            self.remaining = random.order(self.items.len());
        }
        self.remaining.pop().map(|index| self.items[index])
    }
}

/// Choice of items by Zipf's law: the second most popular one is chosen half as often as the first, and so on.
pub struct Zipf {
    /// Items with the sum of the weights up to them.
    items: Vec<(f64, usize)>,
}

impl Zipf {
    /// The order of popularity follows from the seed.
    pub fn new(count: usize, seed: u64) -> Self {
        let mut sum = 0.0;
        let order = Random::new(seed).order(count);
        let weighted = order.into_iter().enumerate().map(|(place, item)| {
            sum += 1.0 / (place + 1) as f64;
            (sum, item)
        });
        Self { items: weighted.collect() }
    }

    /// An item; `None` if there is none.
    pub fn choose(&self, random: &mut Random) -> Option<usize> {
        let point = random.fraction() * self.items.last()?.0;
        let place = self.items.partition_point(|item| item.0 <= point);
        self.items.get(place).or(self.items.last()).map(|item| item.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_numbers() {
        let numbers = |seed| {
            let mut random = Random::new(seed);
            (0..20).map(|_| random.below(100)).collect::<Vec<_>>()
        };
        assert_eq!(numbers(7), numbers(7));
        assert_ne!(numbers(7), numbers(8));
        assert!(numbers(7).iter().collect::<std::collections::BTreeSet<_>>().len() > 10, "they differ");
    }

    #[test]
    fn popular_items_are_chosen_more_often() {
        let zipf = Zipf::new(100, 1);
        let mut random = Random::new(2);
        let mut chosen = [0; 100];
        (0..50_000).for_each(|_| chosen[zipf.choose(&mut random).unwrap()] += 1);
        chosen.sort_unstable_by(|a, b| b.cmp(a));
        let ratio = f64::from(chosen[0]) / f64::from(chosen[1]);
        assert!((1.8..2.2).contains(&ratio) && chosen[99] > 0, "{chosen:?}");
        assert_eq!(Zipf::new(0, 1).choose(&mut random), None);
    }

    #[test]
    fn an_order_has_every_number_once() {
        let mut order = Random::new(5).order(1000);
        assert!(order.iter().enumerate().filter(|(place, number)| place == *number).count() < 20);
        order.sort_unstable();
        assert_eq!(order, (0..1000).collect::<Vec<_>>());
    }
}
