//! Chooses the backup key of a completion mark (L7).
//!
//! A mark has an expiry, so a `volatile-*` policy may evict it. `marks.lua` therefore keeps a copy in a backup key without an expiry.

use crate::options::VIEWS_SUFFIX;

/// The number of backup keys under a key prefix. Looking for a missing mark reads a whole backup, so each should be small.
const BACKUPS: u16 = 1_024;

/// Returns the number of the backup key that holds a copy of this completion mark.
pub(crate) fn backup_number(mark_key: &str) -> u16 {
    let digest = sha1_smol::Sha1::from(mark_key).digest().bytes();
    u16::from_be_bytes([digest[0], digest[1]]) % BACKUPS
}

/// Returns the key that holds a copy of this completion mark, in case the original is evicted. Its suffix keeps earlier versions
/// from listing it as a lock.
pub(crate) fn backup_key(prefix: &str, mark_key: &str) -> String {
    format!("{prefix}#marks:{}{VIEWS_SUFFIX}", backup_number(mark_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The choice is part of the storage format: all versions must use the same key.
    #[test]
    fn backup_key_is_stable() {
        // The SHA-1 of "abc" begins with a999.
        assert_eq!(backup_key("p:", "abc"), "p:#marks:409#views");
    }
}
