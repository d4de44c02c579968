//! The cells of a master's table of fencing counters, under the default key prefix.

use quorlock::simulation::lock_script::cell_of;
use quorlock::testbed::{TestNode, Value};

use crate::tell;

/// The key of the table.
pub const TABLE: &str = "quorlock:#counters:1#views";

fn offset(name: &str) -> u64 {
    cell_of(&format!("quorlock:{name}")).1
}

/// Returns a name `STEM:NUMBER` that has the same cell as `name`.
pub fn neighbour(name: &str, stem: &str) -> String {
    let wanted = offset(name);
    let mut candidates = (0..u32::MAX).map(|number| format!("{stem}:{number}"));
    candidates.find(|candidate| offset(candidate) == wanted).unwrap()
}

/// Returns the cell of the lock with this name.
pub async fn get(node: &TestNode, name: &str) -> u64 {
    let reply = tell(
        node,
        &["BITFIELD", TABLE, "GET", "u53", &offset(name).to_string()],
    )
    .await;
    let Value::Array(Some(cells)) = &reply else {
        panic!("{reply:?}")
    };
    let [Value::Int(cell)] = cells[..] else {
        panic!("{reply:?}")
    };
    cell.try_into().unwrap()
}

/// Sets the cell of the lock with this name.
pub async fn set(node: &TestNode, name: &str, value: u64) {
    let (offset, value) = (offset(name).to_string(), value.to_string());
    tell(node, &["BITFIELD", TABLE, "SET", "u53", &offset, &value]).await;
}
