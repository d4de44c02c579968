//! Locates a lock's fencing counter in a node's table of counters. `docs/design/encodings.md` has the format, and `counter.lua` uses the table.

use crate::options::TABLE_SUFFIX;

/// The number of cells in a table.
pub(crate) const CELLS: usize = 4_096;
/// The type of a cell for `BITFIELD`: the largest unsigned integer that Lua represents exactly.
pub(crate) const CELL_TYPE: &str = "u53";

/// What the Redis user may do with the table. Without [`Count`](Self::Count), each lock counts in a key of its own (F7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableAccess {
    Count,
    Read,
    /// A script may not declare the table, which takes the permissions to both read and write that key.
    Forbidden,
}

/// One counter of the table. Many locks share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cell(u16);

impl Cell {
    /// Returns the cell of the lock with this key. `prefix` is the node's key prefix, with the hash tag on a cluster.
    pub(crate) fn of(prefix: &str, key: &str) -> Cell {
        let name = key.trim_prefix(prefix);
        // FNV-1a. It is unrelated to the CRC that chooses a cluster's partition, so each partition uses all cells.
        let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
        for byte in name.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        // The last byte hardly changes the upper bits of that hash. The multiplication mixes the lower bits into them.
        Cell((hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - CELLS.ilog2())) as u16)
    }

    pub(crate) fn number(self) -> u16 {
        self.0
    }

    /// Returns the cell's offset for `BITFIELD`: that of the lower 53 bits of its 8 bytes.
    pub(crate) fn bit_offset(self) -> u64 {
        64 * u64::from(self.0) + 11
    }
}

/// Returns the key of the table under this key prefix.
pub(crate) fn table_key(prefix: &str) -> String {
    format!("{prefix}{TABLE_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The choice is part of the storage format: all versions must use the same cell.
    #[test]
    fn cell_is_stable() {
        assert_eq!(Cell::of("p:", "p:a").number(), 1548);
        assert_eq!(Cell::of("q:{7}", "q:{7}order:12345").number(), 2950);
        assert_eq!(table_key("p:"), "p:#counters:1#views");
    }

    #[test]
    fn serial_names_spread_over_all_cells() {
        let mut counts = [0; CELLS];
        for number in 0..100 * CELLS {
            counts[usize::from(Cell::of("", &format!("order:{number}")).number())] += 1;
        }
        assert!(counts.iter().all(|count| (50..=150).contains(count)));
    }
}
