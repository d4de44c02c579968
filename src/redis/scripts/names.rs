//! The letters, codes, limits and key suffixes that the Rust code shares with the Lua scripts. Each has one definition.
//!
//! Before a script is sent, [`replace_names`] puts the values in the place of the names, so a name costs the server nothing. Each name
//! begins with a prefix that the scripts use for nothing else. `.luacheckrc` lists those prefixes.

use super::table::CELL_TYPE;
use crate::node::{LONGEST_PAUSE, LONGEST_TURN, MAX_WAITERS, OwnerToken, SHORTEST_TURN};
use crate::options::{
    CLIENT_SUFFIX, COUNTER_SUFFIX, DONE_SUFFIX, PARKED_SUFFIX, QUEUE_SUFFIX, RECORD_SUFFIX, TABLE_SUFFIX,
    TERM_SUFFIX, VIEWS_SUFFIX, WATCHERS_SUFFIX,
};
use crate::protocol::fencing::{MAX_CELL_LEAD, MAX_CLOCK_SKEW, TEN_YEARS};
use crate::protocol::group::{GROUP_HEADER, MAX_READERS, STORED_READER, STORED_RESERVATION};
use crate::protocol::set::incarnation::COUNTER_LEAD;
use crate::redis::wire::fault::FORMAT_ERROR;
use crate::schedule::occurrence::KEY_INFIX;

/// Defines a constant for each name, and a table that has each name with its value, converted to the table's type.
macro_rules! names {
    ($table:ident: $value_type:ty; $($(#[$doc:meta])* $name:ident: $type:ty = $value:expr;)+) => {
        $($(#[$doc])* pub(crate) const $name: $type = $value;)+
        const $table: &[(&str, $value_type)] = &[$((stringify!($name), $name as $value_type)),+];
    };
}

names! {
    LETTERS: u8;

    // The operations. `request.lua` describes their fields.

    /// Sets the key if it is free, and advances the fencing counter.
    OP_ACQUIRE: u8 = b'a';
    /// Sets the key if it is free.
    OP_SET: u8 = b's';
    /// Sets the key if it is free, and raises the fencing counter to the lease's token.
    OP_REPAIR: u8 = b'm';
    /// As [`OP_ACQUIRE`], for an entry of a group. The script gets that operation by converting the letter to lower case.
    OP_ACQUIRE_SHARED: u8 = OP_ACQUIRE.to_ascii_uppercase();
    /// As [`OP_SET`], for an entry of a group.
    OP_SET_SHARED: u8 = OP_SET.to_ascii_uppercase();
    /// As [`OP_REPAIR`], for an entry of a group.
    OP_REPAIR_SHARED: u8 = OP_REPAIR.to_ascii_uppercase();
    /// If the owner has the key, sets the key's TTL, but never lowers that TTL.
    OP_EXTEND: u8 = b'e';
    /// If the owner has the key, raises the fencing counter.
    OP_RAISE: u8 = b'f';
    /// If the owner has the key, deletes the key.
    OP_RELEASE: u8 = b'r';
    /// As [`OP_RELEASE`], and then may execute the next waiter's parked acquire.
    OP_HAND_OVER: u8 = b'h';
    /// As [`OP_RELEASE`], for a waiter's failed attempt.
    OP_GIVE_BACK: u8 = b'b';
    /// As [`OP_RELEASE`], but lets the key expire earlier instead of deleting the key.
    OP_KEEP: u8 = b'k';
    /// Changes only the queue. Without a change, starts the turns that are due.
    OP_CHANGE_QUEUE: u8 = b'q';
    /// Returns the completion mark, after storing a given one.
    OP_MARK: u8 = b'd';
    /// If the owner has the key, stores the owner token and the leader's term.
    OP_PROCLAIM: u8 = b't';
    /// Publishes a waiter's announcement.
    OP_ANNOUNCE: u8 = b'w';

    // What a deletion does with a parked request.

    /// Removes the owner's parked request.
    PARKED_REMOVE: u8 = b'1';
    /// Also executes another owner's parked request.
    PARKED_EXECUTE: u8 = b'2';

    // The changes of the queue that can end an acquire.

    /// Yields to older entries, and stores the entry if the lock is refused.
    QUEUE_WAIT: u8 = b'e';
    /// Yields to older entries, and stores nothing.
    QUEUE_YIELD: u8 = b'o';
    /// As [`QUEUE_WAIT`], and parks the request.
    QUEUE_PARK: u8 = b'p';
    /// As [`QUEUE_WAIT`], and drops the entries of dead clients if the lock is held. The script converts the letter to lower case.
    QUEUE_WAIT_AND_SWEEP: u8 = QUEUE_WAIT.to_ascii_uppercase();
    /// As [`QUEUE_PARK`], and drops the entries of dead clients if the lock is held.
    QUEUE_PARK_AND_SWEEP: u8 = QUEUE_PARK.to_ascii_uppercase();

    // The changes of the queue that can end a deletion.

    /// Removes the entry.
    QUEUE_LEAVE: u8 = b'l';
    /// Removes the entry, if there is one, and wakes nobody but the backups.
    QUEUE_LEAVE_AND_TELL_BACKUPS: u8 = b'y';
    /// Stores the entry.
    QUEUE_UPDATE: u8 = b'u';
    /// Stores the entry if other clients wait.
    QUEUE_STORE_IF_OTHERS_WAIT: u8 = b'h';
    /// Restores the entry, and wakes only the oldest waiter.
    QUEUE_RESTORE: u8 = b'b';
    /// Wakes waiters only if a turn was missed. Has no entry.
    QUEUE_CHECK: u8 = b'c';

    // What a waiter's entry waits for.

    KIND_WRITER: u8 = b'w';
    KIND_READER: u8 = b'r';
    KIND_PERMIT: u8 = b'p';

    // Whether a waiter's client has subscribed to its inbox.

    INBOX_CLOSED: u8 = b'-';
    /// The client has subscribed, but does not know whether `PUBLISH` on this node counts the subscription.
    INBOX_UNTESTED: u8 = b'?';
    INBOX_COUNTED: u8 = b'+';

    // The messages in a waiter's inbox.

    /// The waiter's turn has begun.
    WAKE_TURN: u8 = b'n';
    /// The waiter must ask again after a delay.
    WAKE_BACKUP: u8 = b'b';
    /// The waiter's parked request has been granted.
    WAKE_GRANT: u8 = b'h';

    // The first field of a waiter's refusal.

    TAG_QUEUED: u8 = b'q';
    TAG_PARKED: u8 = b'p';

    // The first letter of a message in a lock's channel. `announcement.rs` writes and reads the rest.

    ANNOUNCE_FREE: u8 = b'f';
    /// An owner's key or entry is gone, but the lock need not be free.
    ANNOUNCE_ABANDONED: u8 = b'g';
    /// A leader has begun its term.
    ANNOUNCE_TERM: u8 = b't';
    ANNOUNCE_WAIT: u8 = b'w';
}

names! {
    NUMBERS: i64;

    // The answers that are a single code.

    ANSWER_DONE: i64 = 0;
    /// A success whose announcement has reached a subscriber. For a release, watchers do not count. A request that can return a fencing
    /// counter, which may be 1 as well, never announces.
    ANSWER_NOTIFIED: i64 = 1;
    /// The request has arrived after its deadline.
    ANSWER_TOO_LATE: i64 = -1;
    /// The owner does not hold the lock, and no rival does.
    ANSWER_MISSING: i64 = -2;
    /// A rival holds the lock.
    ANSWER_FOREIGN: i64 = -3;
    /// The node may have lost its keys since the client has checked it.
    ANSWER_OTHER_INCARNATION: i64 = -4;
    /// The node is in its restart guard.
    ANSWER_TOO_EARLY: i64 = -5;

    // Why a request that involves readers or permits is refused. `RefusalReason` explains each.

    REASON_READERS: i64 = 1;
    REASON_RESERVATION: i64 = 2;
    REASON_PERMIT: i64 = 3;
    REASON_SEMAPHORE: i64 = 4;
    REASON_LOCK: i64 = 5;
    REASON_TOO_MANY: i64 = 6;

    // The bits that describe a refused waiter's place in the queue. `QueuePlace` explains each.

    PLACE_STORED: i64 = 1;
    PLACE_LAST: i64 = 2;
    PLACE_FREE: i64 = 4;
    PLACE_COUNTED: i64 = 8;

    // Who releases a lock, so that the script can report an entry that this holder should have excluded (E7).

    /// For a deletion that ends no hold, such as that of a reservation.
    HOLDER_UNCHECKED: u64 = 0;
    HOLDER_WRITER: u64 = 1;
    HOLDER_READER: u64 = 2;
    /// The permit's number is added.
    HOLDER_FIRST_PERMIT: u64 = 3;

    // The lengths of fields, in bytes.

    /// An owner token.
    WIDTH_TOKEN: usize = OwnerToken::WIDTH;
    /// The beginning of the incarnation record: its format, and the incarnation's ID.
    WIDTH_INCARNATION: usize = 34;
    /// A view's ID, which ends the incarnation record.
    WIDTH_VIEW_ID: usize = 16;
    /// A waiter's entry in a queue, with its leading blank.
    WIDTH_ENTRY: usize = 39;

    // Limits. Those of the fencing counters are in microseconds.

    LIMIT_READERS: usize = MAX_READERS;
    LIMIT_WAITERS: u16 = MAX_WAITERS;
    LIMIT_SHORTEST_TURN_MS: u128 = SHORTEST_TURN.as_millis();
    LIMIT_LONGEST_TURN_MS: u128 = LONGEST_TURN.as_millis();
    LIMIT_LONGEST_PAUSE_MS: u128 = LONGEST_PAUSE.as_millis();
    LIMIT_CLOCK_SKEW: u64 = MAX_CLOCK_SKEW;
    LIMIT_FIRST_SECOND: i64 = COUNTER_LEAD;
    LIMIT_CELL_LEAD: u64 = MAX_CELL_LEAD;
    LIMIT_TEN_YEARS: u64 = TEN_YEARS;
    /// The number of keys with copies of completion marks. Looking for a missing mark reads a whole key, so each should be small.
    LIMIT_BACKUP_KEYS: u16 = 1_024;
    /// The most digits in each of a completion mark's two numbers. Lua's numbers are exact up to that length.
    LIMIT_MARK_DIGITS: usize = 15;
}

names! {
    TEXTS: &str;

    /// Follows a lock's key, or the key of a client's description, in the name of a channel.
    SUFFIX_CHANNEL: &str = "#free";
    SUFFIX_CLIENT: &str = CLIENT_SUFFIX;
    SUFFIX_COUNTER: &str = COUNTER_SUFFIX;
    SUFFIX_DONE: &str = DONE_SUFFIX;
    SUFFIX_PARKED: &str = PARKED_SUFFIX;
    SUFFIX_QUEUE: &str = QUEUE_SUFFIX;
    SUFFIX_RECORD: &str = RECORD_SUFFIX;
    SUFFIX_TABLE: &str = TABLE_SUFFIX;
    SUFFIX_TERM: &str = TERM_SUFFIX;
    SUFFIX_VIEWS: &str = VIEWS_SUFFIX;
    SUFFIX_WATCHERS: &str = WATCHERS_SUFFIX;

    SHARE_READER: &str = STORED_READER;
    SHARE_RESERVATION: &str = STORED_RESERVATION;

    ERROR_FORMAT: &str = FORMAT_ERROR;
    /// Precedes the node's view, if that view is later than the call's, or belongs to another set.
    ERROR_VIEW: &str = "VIEW ";

    TEXT_GROUP_HEADER: &str = GROUP_HEADER;
    TEXT_CELL_TYPE: &str = CELL_TYPE;
    TEXT_KEY_INFIX: &str = KEY_INFIX;
    /// Stands between the key prefix and the number of a key with copies of completion marks.
    TEXT_BACKUP_INFIX: &str = "#marks:";
    /// Stands between the two numbers of a completion mark: the end and the length of its period.
    TEXT_MARK_SEPARATOR: &str = ":";
    /// Follows the share of a repair, a nested reader or a reservation, which waiting writers do not keep out.
    TEXT_OVERTAKES: &str = "!";
    /// Precedes the ID of a client that may withdraw its registration.
    TEXT_OWNER_FIELD: &str = "&own=";
}

names! {
    PATTERNS: &str;

    /// Matches a completion mark. [`LIMIT_MARK_DIGITS`] needs a check of its own.
    TEXT_MARK_PATTERN: &str = "^%d+:%d+$";
}

/// Returns Lua code with a literal in the place of each name.
pub(crate) fn replace_names(code: &str) -> String {
    let mut replaced = String::with_capacity(code.len());
    for piece in code.split_inclusive(|character| !is_in_identifier(character)) {
        let word = piece.trim_end_matches(|character| !is_in_identifier(character));
        match literal_of(word) {
            Some(literal) => replaced.extend([&literal, &piece[word.len()..]]),
            None => replaced.push_str(piece),
        }
    }
    replaced
}

fn is_in_identifier(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn literal_of(word: &str) -> Option<String> {
    // Every process prepares the lock script before its first lock, so most words must be cheap.
    if !word.starts_with(|character: char| character.is_ascii_uppercase()) {
        return None;
    }
    if let Some(letter) = look_up(LETTERS, word) {
        return Some(format!("'{}'", char::from(letter)));
    }
    if let Some(number) = look_up(NUMBERS, word) {
        return Some(number.to_string());
    }
    let text = look_up(TEXTS, word).or_else(|| look_up(PATTERNS, word))?;
    Some(format!("'{text}'"))
}

fn look_up<T: Copy>(table: &[(&str, T)], word: &str) -> Option<T> {
    let (_, value) = table.iter().find(|(name, _)| *name == word)?;
    Some(*value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::node::ClientId;
    use crate::redis::scripts::LOCK;

    fn names() -> impl Iterator<Item = &'static str> {
        let letters = LETTERS.iter().map(|(name, _)| *name);
        let numbers = NUMBERS.iter().map(|(name, _)| *name);
        let texts = TEXTS.iter().chain(PATTERNS).map(|(name, _)| *name);
        letters.chain(numbers).chain(texts)
    }

    fn prefix_of(word: &str) -> &str {
        word.split_inclusive('_').next().unwrap_or_default()
    }

    /// Returns whether this beginning of a line ends among the names of a `local`, of a `for`, or of a function's parameters.
    fn declares_next_word(before: &str) -> bool {
        let is_in_list = |character| is_in_identifier(character) || matches!(character, ',' | ' ');
        let mut pieces = before.rsplit(|character| !is_in_list(character));
        let (list, ahead_of_list) = (pieces.next().unwrap(), pieces.next().unwrap_or_default());
        let keyword = list
            .rsplit(' ')
            .find(|word| matches!(*word, "local" | "for" | "in" | "function"));
        let is_in_brackets = before.strip_suffix(list).is_some_and(|rest| rest.ends_with('('));
        let is_parameter = is_in_brackets && ahead_of_list.split(' ').any(|word| word == "function");
        is_parameter || keyword.is_some_and(|keyword| keyword != "in")
    }

    /// Returns the words of a line of code that have a reserved prefix, but that a textual replacement would get wrong.
    fn misused_names(line: &str) -> Vec<&str> {
        let prefixes = BTreeSet::from_iter(names().map(prefix_of));
        let mut misused = Vec::new();
        let mut start = 0;
        for word in line.split(|character| !is_in_identifier(character)) {
            let (before, after) = (&line[..start], line[start + word.len()..].trim_start());
            start += word.len() + 1;
            if !prefixes.contains(prefix_of(word)) {
                continue;
            }
            let is_in_string = ['\'', '"']
                .iter()
                .any(|quote| before.matches(*quote).count() % 2 == 1);
            let is_field = before.ends_with(['.', ':']) && !before.ends_with("..");
            let is_assigned = after.starts_with('=') && !after.starts_with("==");
            if literal_of(word).is_none()
                || is_in_string
                || is_field
                || is_assigned
                || declares_next_word(before)
            {
                misused.push(word);
            }
        }
        misused
    }

    #[test]
    fn only_whole_names_are_replaced() {
        assert_eq!(
            replace_names("f(OP_SET, NO_OP_SET, OP_SET_SHARED) .. SUFFIX_DONE"),
            "f('s', NO_OP_SET, 'S') .. '#done'"
        );
        assert_eq!(replace_names("{ ANSWER_MISSING, WIDTH_TOKEN }"), "{ -2, 36 }");
    }

    #[test]
    fn unknown_and_misplaced_names_are_rejected() {
        for line in [
            "if operation == OP_RELAESE then",
            "return 'no OP_SET here'",
            "return request.OP_SET",
            "return { OP_SET = 1 }",
            "local OP_SET, other = 1, 2",
            "for _, OP_SET in pairs(list) do",
            "local function run(request, OP_SET)",
        ] {
            assert_eq!(misused_names(line).len(), 1, "{line}");
        }
        assert!(misused_names("local is_set = text == '' or letter == OP_SET").is_empty());
    }

    #[test]
    fn the_scripts_use_names_only_as_values() {
        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/redis/scripts");
        let entries = [scripts.join("modules"), scripts].map(|path| fs::read_dir(path).unwrap());
        let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut used = String::new();
        for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == "lua")) {
            let text = fs::read_to_string(&path).unwrap();
            for line in text.lines().filter(|line| !line.trim().starts_with("--")) {
                assert_eq!(misused_names(line), [""; 0], "{}: {line}", path.display());
                used.push_str(line);
            }
        }
        assert!(NUMBERS.iter().all(|(name, _)| used.contains(name)));
        assert!(TEXTS.iter().chain(PATTERNS).all(|(name, _)| used.contains(name)));
    }

    #[test]
    fn texts_need_no_escapes_in_a_literal_or_a_pattern() {
        for (name, text) in TEXTS {
            assert!(
                !text.contains(|character| r"'\^$()%.[]*+-?".contains(character)),
                "{name}"
            );
        }
    }

    /// A name cannot stand inside a string, and joining the string in each call would cost the server time.
    #[test]
    fn formats_and_patterns_have_the_values_of_the_names() {
        for (part, count) in [
            (format!("c1c{WIDTH_TOKEN}s'"), 2),
            (format!("[%d{SHARE_READER}{SHARE_RESERVATION}/]"), 1),
            (format!("%-7{:x}'", ClientId::QUEUE_MARK), 1),
            (format!("'^(%d+){TEXT_MARK_SEPARATOR}(%d+)$'"), 1),
            (format!(" (%d+{TEXT_MARK_SEPARATOR}%d+) "), 1),
        ] {
            assert_eq!(LOCK.matches(&part).count(), count, "{part}");
        }
        assert_eq!(TEXT_MARK_PATTERN, format!("^%d+{TEXT_MARK_SEPARATOR}%d+$"));
    }

    #[test]
    fn letters_with_one_prefix_differ() {
        let distinct = BTreeSet::from_iter(LETTERS.iter().map(|(name, letter)| (prefix_of(name), letter)));
        assert_eq!(distinct.len(), LETTERS.len());
    }
}
