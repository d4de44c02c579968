//! Frees the memory of a [`Slab`] after a burst. By itself, a slab only grows.

use slab::Slab;

/// An empty slab keeps its memory up to this capacity, so that steady use does not allocate.
const MAX_IDLE_CAPACITY: usize = 1_024;

/// Removes a value, and frees a large slab that is then empty.
pub(crate) fn remove_and_shrink<T>(slab: &mut Slab<T>, index: usize) -> Option<T> {
    let value = slab.try_remove(index);
    if slab.is_empty() && slab.capacity() > MAX_IDLE_CAPACITY {
        *slab = Slab::new();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_freed_after_a_burst() {
        let mut slab = Slab::new();
        let indices: Vec<_> = (0..=MAX_IDLE_CAPACITY).map(|value| slab.insert(value)).collect();
        for index in indices {
            assert_eq!(remove_and_shrink(&mut slab, index), Some(index));
        }
        assert_eq!(slab.capacity(), 0);
    }
}
