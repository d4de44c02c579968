//! Recognises stored data of a later format (`docs/formats.md`).

/// Returns the number of the format that a value begins with, as in `v2 ...` or `v2:...`. `None` if it names no later one.
pub(crate) fn later_format(value: &str) -> Option<u32> {
    let (number, _) = value.strip_prefix('v')?.split_once([' ', ':'])?;
    number.parse().ok().filter(|format| *format > 1)
}
