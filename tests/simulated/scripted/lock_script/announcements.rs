//! Tests of announcements: the messages that the lock script publishes, and how subscribers decode them (W8).

use quorlock::simulation::lock_script::Announcement;
use quorlock::simulation::{Sender, Turn, WaitNotice, WaiterId};

use super::*;

fn sender(id: u64, count: u32) -> Sender {
    Sender {
        id: WaiterId(id),
        count,
    }
}

fn published(script: &mut Script) -> String {
    let (channel, text) = script.keyspace.effects.published.remove(0);
    assert_eq!(*channel, *lock_script::channel(KEY).as_bytes());
    String::from_utf8(text.to_vec()).unwrap()
}

/// Returns every kind of announcement, with the text that the script publishes for it.
fn all() -> Vec<(Announcement, String)> {
    let mut all = Vec::new();
    let from = sender(0x0123_4567_89ab_cdef, 7);
    for kind in [ReleaseKind::Free, ReleaseKind::Abandoned] {
        for turn in [None, Some(Turn { from })] {
            let notice = ReleaseNotice { kind, turn };
            let mut script = Script::held("5");
            let release = Action::Release {
                notice: Some(notice),
                keep_until: None,
            };
            assert_eq!(script.ask(release), Ok(Reply::Released { notified: false }));
            assert_eq!(script.state(), (None, Some("5")));
            all.push((Announcement::Release(owner(1), notice), published(&mut script)));
        }
    }
    for from in [sender(0, 0), sender(u64::MAX, u32::MAX)] {
        let notice = WaitNotice { from };
        let mut script = Script::held("5");
        assert_eq!(
            script.ask(Action::Announce(Announcement::Wait(notice))),
            Ok(Reply::Announced)
        );
        all.push((Announcement::Wait(notice), published(&mut script)));
    }
    all
}

#[test]
fn announcements_round_trip() {
    for (announced, text) in all() {
        assert_eq!(lock_script::announced(&text), Some(announced), "{text}");
    }
}

/// Clients of the last release read these texts.
#[test]
fn announcements_keep_their_format() {
    let (token, signature) = (owner(1).value(), "0123456789abcdef00000007");
    let expected = [
        format!("f{token}"),
        format!("f{token}{signature}"),
        format!("g{token}"),
        format!("g{token}{signature}"),
        format!("w{}000", "0".repeat(24)),
        format!("w{}000", "f".repeat(24)),
    ];
    assert_eq!(Vec::from_iter(all().into_iter().map(|(_, text)| text)), expected);
}

/// Any client may publish in the channel, so malformed messages must be ignored.
#[test]
fn unknown_announcements_are_ignored() {
    let known: Vec<String> = all().into_iter().map(|(_, text)| text).collect();
    for text in &known {
        for at in 0..text.len() {
            let (before, behind) = (&text[..at], &text[at + 1..]);
            let shorter = &text[..at];
            let may_be_shorter = known.iter().any(|known| known == shorter);
            assert_eq!(
                lock_script::announced(shorter).is_some(),
                may_be_shorter,
                "{shorter}"
            );
            for other in ["+", "-", " ", "X", "G", "ü", "\0", ""] {
                let text = format!("{before}{other}{behind}");
                let is_known = known.contains(&text);
                assert_eq!(lock_script::announced(&text).is_some(), is_known, "{text}");
            }
        }
        for more in ["0", " ", "\n", "0123456789abcdef"] {
            let text = format!("{text}{more}");
            assert_eq!(lock_script::announced(&text), None, "{text}");
        }
    }
    let wait = |padding: &str| lock_script::announced(&format!("w{:024}{padding}", 1)).is_some();
    assert!(wait("500") && !wait("501") && !wait("1e2"));
}

/// Without the right to publish, requests succeed and announce nothing.
#[test]
fn without_the_right_to_publish_requests_succeed() {
    let [_, (Announcement::Wait(notice), _)] = &all()[all().len() - 2..] else {
        unreachable!()
    };
    let mut script = Script::held("5");
    script.keyspace.trouble = Trouble::Forbidden("PUBLISH");
    script.keyspace.subscribers = [(lock_script::channel(KEY), 3)].into();
    assert_eq!(
        script.ask(Action::Announce(Announcement::Wait(*notice))),
        Ok(Reply::Announced)
    );
    assert_eq!(script.state(), (Some(&*owner(1).value()), Some("5")));
    assert!(script.keyspace.effects.published.is_empty());
}

#[test]
fn only_holder_proclaims_term_and_only_once() {
    let proclaim = Action::Proclaim {
        term: token(7),
        ttl: TTL,
    };
    assert_eq!(Script::new().ask(proclaim), Ok(Reply::Missing));
    let mut script = Script::held("7");
    assert_eq!(script.ask(proclaim), Ok(Reply::Announced));
    assert_eq!(
        lock_script::announced(&published(&mut script)),
        Some(Announcement::Term)
    );
    assert_eq!(script.ask(proclaim), Ok(Reply::Announced));
    assert!(script.keyspace.effects.published.is_empty());
    script.command(&["SET", KEY, &owner(2).value()]);
    assert_eq!(script.ask(proclaim), Ok(Reply::Foreign));
}
