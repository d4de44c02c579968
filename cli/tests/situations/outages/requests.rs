//! Tells a job's phase from its requests to the lock script. The top of `request.lua` describes their format.

use std::io::BufRead;

use super::situation::Phase;

const OWNER_BYTES: usize = 36;
const NUMBER_BYTES: usize = 8;

/// Returns the phases of the requests in these bytes.
pub(super) fn phases(mut bytes: &[u8]) -> Vec<Phase> {
    let mut phases = Vec::new();
    // Each connection loads long scripts. `skip_until` is fast also in a build without optimisation.
    while bytes.skip_until(b'\r').unwrap() > 0 {
        phases.extend(bytes.strip_prefix(b"\n").and_then(phase));
    }
    phases
}

fn phase(word: &[u8]) -> Option<Phase> {
    let (letter, rest) = word.split_first()?;
    let (owner, fields) = rest.split_at_checked(OWNER_BYTES)?;
    uuid::Uuid::try_parse_ascii(owner).ok()?;
    match letter {
        b'd' => phase_of_mark(fields),
        b'e' => Some(Phase::Holding),
        b'r' | b'h' => Some(Phase::Releasing),
        _ => None,
    }
}

fn phase_of_mark(fields: &[u8]) -> Option<Phase> {
    let infix_length = fields.iter().position(|byte| *byte == 0)?;
    let (numbers, _) = fields[infix_length + 1..].as_chunks::<NUMBER_BYTES>();
    let [_, mark_end, _, life, end_when_done] = *numbers.first_chunk()?;
    if infix_length == 0 {
        // The client only checks the node's incarnation.
        None
    } else if life == [0; NUMBER_BYTES] {
        Some(Phase::ReadingMark)
    } else if mark_end == end_when_done {
        Some(Phase::SettingMark)
    } else {
        Some(Phase::CountingAttempt)
    }
}
