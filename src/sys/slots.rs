//! An unordered collection whose values are inserted and removed by index, without hashing or searching (a slab).

pub(crate) struct Slots<T> {
    values: Vec<Option<T>>,
    /// The indices of `values` that are `None`.
    vacant: Vec<usize>,
}

/// An empty collection keeps its memory up to this many slots.
const MAX_IDLE_SLOTS: usize = 1_024;

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Slots {
            values: Vec::new(),
            vacant: Vec::new(),
        }
    }
}

impl<T> Slots<T> {
    /// Returns the value's index, which is reused after the value is removed.
    pub(crate) fn insert(&mut self, value: T) -> usize {
        let Some(index) = self.vacant.pop() else {
            self.values.push(Some(value));
            return self.values.len() - 1;
        };
        self.values[index] = Some(value);
        index
    }

    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        self.values.get(index)?.as_ref()
    }

    pub(crate) fn remove(&mut self, index: usize) -> Option<T> {
        let value = self.values.get_mut(index)?.take()?;
        self.vacant.push(index);
        if self.values.len() > MAX_IDLE_SLOTS && self.is_empty() {
            *self = Slots::default();
        }
        Some(value)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.vacant.len() == self.values.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.values.iter().flatten()
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = T> {
        self.values.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indices_are_reused() {
        let mut slots = Slots::default();
        let (first, second) = (slots.insert('a'), slots.insert('b'));
        assert_eq!(slots.remove(first), Some('a'));
        assert_eq!(slots.remove(first), None);
        assert_eq!(slots.insert('c'), first);
        assert_eq!(slots.remove(second), Some('b'));
        assert_eq!(slots.into_values().collect::<String>(), "c");
    }

    #[test]
    fn memory_is_freed_after_a_burst() {
        let mut slots = Slots::default();
        let indices: Vec<_> = (0..=MAX_IDLE_SLOTS).map(|value| slots.insert(value)).collect();
        for index in indices {
            assert_eq!(slots.remove(index), Some(index));
        }
        assert_eq!(slots.values.capacity(), 0);
    }
}
