//! Names the ACL rule that cures a permission error.

use crate::node::{Fault, Permission};
use crate::options::literal;

/// Returns the ACL rule that a permission error asks for, with `prefix` in a rule for keys or channels.
pub(crate) fn missing_rule(fault: &Fault, prefix: &str) -> Option<String> {
    let Fault::NoPermission { needs } = fault else {
        return None;
    };
    Some(match needs {
        Permission::Keys => format!("~{}*", literal(prefix)),
        Permission::Channels => format!("&{}*", literal(prefix)),
        other => other.to_string(),
    })
}
