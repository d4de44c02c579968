//! Chooses the backup of a mark: the key in which a node that may evict keeps a copy (L7, `marks.lua`).

use crate::options::VIEWS_SUFFIX;

/// The number of backups under a prefix. Each write rewrites one backup, so there are enough to keep them short.
const BACKUPS: u16 = 1_024;

/// Returns the number of the backup for the mark with this key.
pub(super) fn backup_number(mark_key: &str) -> u16 {
    let digest = sha1_smol::Sha1::from(mark_key).digest().bytes();
    u16::from_be_bytes([digest[0], digest[1]]) % BACKUPS
}

/// Returns the key of the backup for the mark with this key. Its suffix keeps earlier versions from listing it as a lock.
pub(crate) fn backup_key(prefix: &str, mark_key: &str) -> String {
    format!("{prefix}#marks:{}{VIEWS_SUFFIX}", backup_number(mark_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every later version must look in the same key.
    #[test]
    fn the_backup_follows_from_the_sha1_of_the_key() {
        // The SHA-1 of "abc" begins with a999.
        assert_eq!(backup_key("p:", "abc"), "p:#marks:409#views");
    }
}
