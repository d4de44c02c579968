//! Reads and writes cells in a node's table of counters.

use quorlock::simulation::lock_script::cell_of;

use super::{Keyspace, Resp};

/// Returns a name that consists of `stem` and a number, and has the same cell as `other`.
pub(crate) fn name_in_cell_of(other: &str, stem: &str) -> String {
    let cell = cell_of(other);
    let mut names = (0..u32::MAX).map(|number| format!("{stem}{number}"));
    names.find(|name| cell_of(name) == cell).unwrap()
}

/// Returns the cell of the lock with this key. An unused cell is zero.
pub(crate) fn cell(keyspace: &mut Keyspace, key: &str) -> i64 {
    let (table, offset) = cell_of(key);
    let reply = keyspace.execute(&["BITFIELD", &table, "GET", "u53", &offset.to_string()]);
    if let Resp::Array(cells) = &reply
        && let [Resp::Integer(cell)] = cells[..]
    {
        return cell;
    }
    panic!("not a cell: {reply:?}")
}

pub(crate) fn set_cell(keyspace: &mut Keyspace, key: &str, value: i64) {
    let (table, offset) = cell_of(key);
    keyspace.execute(&[
        "BITFIELD",
        &table,
        "SET",
        "u53",
        &offset.to_string(),
        &value.to_string(),
    ]);
}
