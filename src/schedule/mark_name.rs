//! The names by which operators know a lock's marks, and what a stored mark says (L7).
//!
//! A name is `period` for the mark of L5. For the mark of an occurrence, it is the part of the key that tells it from the others, such
//! as `day:3` or `for:monday`.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::occurrence::{Progress, split_progress};
use super::period::{self, DoneMark};

const PERIOD: &str = "period";
const DAY_MS: u64 = 24 * 3_600 * 1_000;
/// A name that is listed is encoded already, so `%` stays. With `#` encoded, no name leads to the key of another lock.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'#');

/// Returns the text between the lock's key and the last `#done`.
pub(crate) fn to_infix(name: &str) -> String {
    if name == PERIOD {
        return String::new();
    }
    format!("#{}#done", utf8_percent_encode(name, ESCAPED))
}

/// Returns the name of the mark with this infix.
pub(crate) fn from_infix(infix: &str) -> Option<&str> {
    if infix.is_empty() {
        return Some(PERIOD);
    }
    infix.strip_prefix('#')?.strip_suffix("#done")
}

/// Returns the key or the period that a mark is about, and its progress. `None` if the name is of no known kind.
pub(crate) fn describe(name: &str, mark: DoneMark) -> Option<(String, Progress)> {
    if name == PERIOD {
        return Some((time(mark.end_ms.checked_sub(mark.length_ms)?)?, Progress::Done));
    }
    let (kind, rest) = name.split_once(':')?;
    let (number, progress) = split_progress(mark);
    let label = match kind {
        "for" => percent_decode_str(rest).decode_utf8_lossy().into_owned(),
        "day" => date(number)?,
        // 1970 began on a Thursday.
        "week" => format!("the week of {}", date((number * 7).checked_sub(3)?)?),
        "month" => format!("{}-{:02}", 1970 + number / 12, number % 12 + 1),
        "year" => (1970 + number).to_string(),
        length => {
            let seconds: u64 = length.strip_suffix('s')?.parse().ok()?;
            time(number.checked_mul(seconds)?.checked_mul(1_000)?)?
        }
    };
    Some((label, progress))
}

fn time(ms: u64) -> Option<String> {
    Some(humantime::format_rfc3339_seconds(period::moment(ms)?).to_string())
}

fn date(days: u64) -> Option<String> {
    Some(time(days.checked_mul(DAY_MS)?)?.split_once('T')?.0.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_tells_its_occurrence() {
        let (done, twice) = (Progress::Done, Progress::Attempts(2));
        for (name, end_ms, expected) in [
            ("period", 7_200_000, Some(("1970-01-01T01:00:00Z", done))),
            ("for:a%23b", 2, Some(("a#b", twice))),
            ("day:7", 31_999, Some(("1970-02-01", done))),
            ("week:1", 1_999, Some(("the week of 1970-01-05", done))),
            ("month:5", 13_999, Some(("1971-02", done))),
            ("year:1", 57_002, Some(("2027", twice))),
            ("60s:3", 3_002, Some(("1970-01-01T00:03:00Z", twice))),
            ("zone:day", 1, None),
        ] {
            let mark = DoneMark {
                end_ms,
                length_ms: 3_600_000,
            };
            let expected = expected.map(|(label, progress)| (label.to_owned(), progress));
            assert_eq!(describe(name, mark), expected);
            assert_eq!(from_infix(&to_infix(name)), Some(name));
        }
        assert_eq!(to_infix("x#for:a"), "#x%23for:a#done");
    }
}
