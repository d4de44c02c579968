//! Recognises values that a newer release has stored in a format that this release cannot read (`docs/reference/formats.md`).

/// Returns the format version of a stored value that starts like `v2 ...` or `v2:...`. `None` unless the value has such
/// a prefix with a version above 1.
pub(crate) fn later_format(value: &str) -> Option<u32> {
    let (number, _) = value.strip_prefix('v')?.split_once([' ', ':'])?;
    number.parse().ok().filter(|format| *format > 1)
}
