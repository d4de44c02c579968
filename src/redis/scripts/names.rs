//! The letters and key suffixes that the Rust code shares with the Lua scripts. Each has one definition, and both sides use its name.
//!
//! Before a script is sent, [`replace_names`] puts the values in the place of the names, so a name costs the server nothing. Each name
//! begins with a prefix that the scripts use for nothing else. `.luacheckrc` lists those prefixes.

use crate::options::{
    CLIENT_SUFFIX, COUNTER_SUFFIX, DONE_SUFFIX, PARKED_SUFFIX, QUEUE_SUFFIX, RECORD_SUFFIX, TABLE_SUFFIX,
    TERM_SUFFIX, VIEWS_SUFFIX, WATCHERS_SUFFIX,
};

/// Defines a constant for each letter, and lists them all in `LETTERS`.
macro_rules! letters {
    ($($(#[$doc:meta])* $name:ident = $letter:expr;)+) => {
        $($(#[$doc])* pub(crate) const $name: u8 = $letter;)+
        const LETTERS: &[(&str, u8)] = &[$((stringify!($name), $name)),+];
    };
}

letters! {
    // The operations. `request.lua` describes their fields.

    /// Sets the key if it is free, and advances the fencing counter.
    OP_ACQUIRE = b'a';
    /// Sets the key if it is free.
    OP_SET = b's';
    /// Sets the key if it is free, and raises the fencing counter to the lease's token.
    OP_REPAIR = b'm';
    /// As [`OP_ACQUIRE`], for an entry of a group. The script gets that operation by converting the letter to lower case.
    OP_ACQUIRE_SHARED = OP_ACQUIRE.to_ascii_uppercase();
    /// As [`OP_SET`], for an entry of a group.
    OP_SET_SHARED = OP_SET.to_ascii_uppercase();
    /// As [`OP_REPAIR`], for an entry of a group.
    OP_REPAIR_SHARED = OP_REPAIR.to_ascii_uppercase();
    /// If the owner has the key, sets the key's TTL, but never lowers that TTL.
    OP_EXTEND = b'e';
    /// If the owner has the key, raises the fencing counter.
    OP_RAISE = b'f';
    /// If the owner has the key, deletes the key.
    OP_RELEASE = b'r';
    /// As [`OP_RELEASE`], where a waiter's request may be parked.
    OP_HAND_OVER = b'h';
    /// As [`OP_RELEASE`], for a waiter's failed attempt.
    OP_GIVE_BACK = b'b';
    /// As [`OP_RELEASE`], but lets the key expire earlier instead of deleting the key.
    OP_KEEP = b'k';
    /// Changes only the queue. Without a change, starts the turns that are due.
    OP_CHANGE_QUEUE = b'q';
    /// Returns the completion mark, after storing a given one.
    OP_MARK = b'd';
    /// If the owner has the key, stores the owner token and the leader's term.
    OP_PROCLAIM = b't';
    /// Publishes a waiter's announcement.
    OP_ANNOUNCE = b'w';

    // What a deletion does with a parked request.

    /// Removes the owner's parked request.
    PARKED_REMOVE = b'1';
    /// Also executes another owner's parked request.
    PARKED_EXECUTE = b'2';

    // The changes of the queue that can end an acquire.

    /// Yields to older entries, and stores the entry if the lock is refused.
    QUEUE_WAIT = b'e';
    /// Yields to older entries, and stores nothing.
    QUEUE_YIELD = b'o';
    /// As [`QUEUE_WAIT`], and parks the request.
    QUEUE_PARK = b'p';
    /// As [`QUEUE_WAIT`], and drops the entries of dead clients if the lock is held. The script converts the letter to lower case.
    QUEUE_WAIT_AND_SWEEP = QUEUE_WAIT.to_ascii_uppercase();
    /// As [`QUEUE_PARK`], and drops the entries of dead clients if the lock is held.
    QUEUE_PARK_AND_SWEEP = QUEUE_PARK.to_ascii_uppercase();

    // The changes of the queue that can end a deletion.

    /// Removes the entry.
    QUEUE_LEAVE = b'l';
    /// Removes the entry, if there is one, and wakes nobody but the backups.
    QUEUE_LEAVE_AND_TELL_BACKUPS = b'y';
    /// Stores the entry.
    QUEUE_UPDATE = b'u';
    /// Stores the entry if other clients wait.
    QUEUE_STORE_IF_OTHERS_WAIT = b'h';
    /// Restores the entry, and wakes only the oldest waiter.
    QUEUE_RESTORE = b'b';
    /// Wakes waiters only if a turn was missed. Has no entry.
    QUEUE_CHECK = b'c';

    // What a waiter's entry waits for.

    KIND_WRITER = b'w';
    KIND_READER = b'r';
    KIND_PERMIT = b'p';

    // Whether a waiter's client has subscribed to its inbox.

    INBOX_CLOSED = b'-';
    /// The client has subscribed, but does not know whether `PUBLISH` on this node counts the subscription.
    INBOX_UNTESTED = b'?';
    INBOX_COUNTED = b'+';

    // The messages in a waiter's inbox.

    /// The waiter's turn has begun.
    WAKE_TURN = b'n';
    /// The waiter must ask again after a delay.
    WAKE_BACKUP = b'b';
    /// The waiter's parked request has been granted.
    WAKE_GRANT = b'h';

    // The first field of a waiter's refusal.

    TAG_QUEUED = b'q';
    TAG_PARKED = b'p';
}

const SUFFIXES: &[(&str, &str)] = &[
    ("SUFFIX_CLIENT", CLIENT_SUFFIX),
    ("SUFFIX_COUNTER", COUNTER_SUFFIX),
    ("SUFFIX_DONE", DONE_SUFFIX),
    ("SUFFIX_PARKED", PARKED_SUFFIX),
    ("SUFFIX_QUEUE", QUEUE_SUFFIX),
    ("SUFFIX_RECORD", RECORD_SUFFIX),
    ("SUFFIX_TABLE", TABLE_SUFFIX),
    ("SUFFIX_TERM", TERM_SUFFIX),
    ("SUFFIX_VIEWS", VIEWS_SUFFIX),
    ("SUFFIX_WATCHERS", WATCHERS_SUFFIX),
];

/// Returns Lua code with a string literal in the place of each name.
pub(super) fn replace_names(code: &str) -> String {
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
    if let Some((_, letter)) = LETTERS.iter().find(|(name, _)| *name == word) {
        return Some(format!("'{}'", char::from(*letter)));
    }
    let (_, suffix) = SUFFIXES.iter().find(|(name, _)| *name == word)?;
    Some(format!("'{suffix}'"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    fn names() -> impl Iterator<Item = &'static str> {
        let letters = LETTERS.iter().map(|(name, _)| *name);
        letters.chain(SUFFIXES.iter().map(|(name, _)| *name))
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

    /// Returns the words of a line of code that have a reserved prefix, but that a plain replacement would get wrong.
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
        assert!(SUFFIXES.iter().all(|(name, _)| used.contains(name)));
    }

    #[test]
    fn letters_with_one_prefix_differ() {
        let distinct = BTreeSet::from_iter(LETTERS.iter().map(|(name, letter)| (prefix_of(name), letter)));
        assert_eq!(distinct.len(), LETTERS.len());
    }
}
