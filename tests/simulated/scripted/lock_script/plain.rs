//! Tests of the acquire without a script: each check of its replies, and that it has the same effect as the script (A10).

use std::collections::BTreeSet;

use quorlock::mock::server::value;
use quorlock::simulation::lock_script::{Plain, Value};

use super::*;
use crate::node_model::plain::{Route, serve};

/// Sends a request as plain commands. `execute` gets each command's name and words, and returns its reply.
fn send(
    script: &mut Script,
    exchange: &Exchange,
    mut execute: impl FnMut(&mut Keyspace, &str, &[Vec<u8>]) -> Value,
) -> Result<Plain, Fault> {
    let keyspace = &mut script.keyspace;
    lock_script::try_plain(&script.incarnation, exchange, NOW, |words| {
        execute(keyspace, str::from_utf8(&words[0]).unwrap(), &words)
    })
}

fn is_void(plain: &Plain) -> bool {
    let Plain::Script(exchanges) = plain else {
        return false;
    };
    let actions = Vec::from_iter(exchanges.iter().map(|exchange| exchange.request.action));
    matches!(actions[..], [Action::Release { .. }, Action::Acquire { .. }])
}

/// Sends an acquire, and lets `change` act on the node right behind its `SET`.
fn interrupted(mut script: Script, action: Action, change: impl Fn(&mut Keyspace)) -> Plain {
    let plain = send(&mut script, &in_table(KEY, action), |keyspace, name, words| {
        let reply = value(keyspace.execute(words));
        if name == "SET" {
            change(keyspace);
        }
        reply
    });
    plain.unwrap()
}

/// Sends an acquire, and replaces the reply to one of its commands.
fn with_reply(command: &str, reply: Resp) -> Result<Plain, Fault> {
    let exchange = in_table(KEY, acquire(fencing(NOW, None)));
    send(&mut Script::new(), &exchange, |keyspace, name, words| {
        let real = keyspace.execute(words);
        value(if name == command { reply.clone() } else { real })
    })
}

fn record_with_view() -> String {
    format!("{}\n7 another view@0000000200000005", lock_script::record(1, 0))
}

#[test]
fn change_behind_the_set_makes_the_key_void() {
    let (record, other) = (lock_script::record_key(), owner(2).value());
    let changes: [&[&str]; 5] = [
        &["DEL", KEY],
        &["SET", KEY, &other],
        &["DEL", &record],
        &["SET", &record, &lock_script::record(2, 0)],
        &["SET", &record, &record_with_view()],
    ];
    for action in [acquire(fencing(NOW, None)), plain_acquire()] {
        let plain = interrupted(Script::new(), action, |_| {});
        assert!(matches!(plain, Plain::Granted(_, Some(NOW))), "{plain:?}");
        for change in changes {
            let plain = interrupted(Script::new(), action, |keyspace| drop(keyspace.execute(change)));
            assert!(is_void(&plain), "{change:?}: {plain:?}");
        }
    }
}

/// The node's time must be neither after the request's deadline (A9), nor before the end of the restart guard (M2).
#[test]
fn time_outside_the_window_makes_the_key_void() {
    let guarded = Action::Acquire {
        ttl: TTL,
        fencing: None,
        guard: Some(TTL),
    };
    for time in [NOW + 1, NOW - HOUR] {
        let plain = interrupted(Script::since(NOW - HOUR), guarded, |keyspace| keyspace.now = time);
        assert!(is_void(&plain), "{time}: {plain:?}");
    }
}

/// Only the script keeps the counter key up to date, and creates it for a cell that is ahead of the clock (F7).
#[test]
fn need_for_a_counter_key_makes_the_key_void() {
    let plain = interrupted(Script::new(), acquire(fencing(NOW, None)), |keyspace| {
        keyspace.execute(&["SET", COUNTER, "5"]);
    });
    assert!(is_void(&plain), "{plain:?}");
    // Columns: the proposed time, and the largest counter that needs no key. A node's clock that is far off does not count.
    for (time, largest) in [
        (NOW, NOW),
        (NOW - SECOND, NOW),
        (NOW - SECOND - 1, NOW - SECOND - 1),
        (NOW + SECOND, NOW + SECOND),
    ] {
        let with_cell = |cell| {
            let mut script = Script::new();
            script.set_cell(cell);
            interrupted(script, acquire(fencing(time, None)), |_| {})
        };
        let plain = with_cell(largest - 1);
        assert!(
            matches!(plain, Plain::Granted(reply, _) if Ok(reply) == granted(largest)),
            "{time}: {plain:?}"
        );
        assert!(is_void(&with_cell(largest)), "{time}");
    }
}

#[test]
fn failed_command_makes_the_key_void() {
    for command in ["BITFIELD", "MGET", "TIME"] {
        let plain = with_reply(command, Resp::Error("NOPERM".into())).unwrap();
        assert!(is_void(&plain), "{command}: {plain:?}");
    }
    let below_the_time = Resp::Array(vec![Resp::Integer(0), Resp::Integer(NOW - 1)]);
    assert!(is_void(&with_reply("BITFIELD", below_the_time).unwrap()));
}

/// The key may be that of an earlier copy of the request, on which the client already relies. So it is not deleted.
#[test]
fn set_without_effect_is_only_repeated() {
    for reply in [Resp::Nil, Resp::Error("OOM".into())] {
        let plain = with_reply("SET", reply).unwrap();
        assert!(
            matches!(&plain, Plain::Script(exchanges) if exchanges.len() == 1),
            "{plain:?}"
        );
    }
}

#[test]
fn reply_of_another_command_is_a_protocol_error() {
    for (command, reply) in [
        ("SET", Resp::Status("QUEUED")),
        ("BITFIELD", Resp::Array(vec![Resp::Integer(NOW); 3])),
        ("MGET", Resp::Array(vec![Resp::Nil])),
        ("TIME", Resp::Array(vec![Resp::Nil; 2])),
        ("TIME", Resp::Nil),
    ] {
        let plain = with_reply(command, reply);
        assert!(
            matches!(plain, Err(Fault::Protocol { .. })),
            "{command}: {plain:?}"
        );
    }
}

/// Returns a node in a random state. Its counter key is a string, if any: `MGET` takes a key of another type for a missing one.
fn random_node(random: &mut Rng) -> Script {
    let mut script = Script::since(mostly(random, &[0, NOW - 2 * SECOND, NOW - SECOND / 2]));
    let (record, table) = (lock_script::record_key(), lock_script::cell_of(KEY).0);
    let counters = [
        7,
        NOW - SECOND,
        NOW - 1,
        NOW,
        NOW + SECOND,
        NOW + HOUR,
        NOW + 2 * TEN_YEARS,
    ];
    if random.u8(..4) > 0 {
        script.set_cell(random.choice(counters).unwrap());
    }
    if random.u8(..4) == 0 {
        script.set_counter_key((random.choice(counters).unwrap(), mostly(random, &[777, -1])));
    }
    let changes: [&[&str]; 10] = [
        &["SET", KEY, &owner(1).value(), "PX", "5000"],
        &["SET", KEY, &owner(2).value(), "PX", "5000"],
        &[
            "SET",
            KEY,
            &format!("v2 group {}:r:{}", owner(2).value(), NOW / 1_000 + 5_000),
            "PX",
            "5000",
        ],
        &["SET", KEY, "stranger"],
        &["RPUSH", KEY, "item"],
        &["SET", COUNTER, "five"],
        &["RPUSH", &table, "item"],
        &["DEL", &record],
        &["SET", &record, &lock_script::record(2, 0)],
        &["SET", &record, &record_with_view()],
    ];
    for change in changes {
        if random.u8(..16) == 0 {
            script.command(change);
        }
    }
    script.keyspace.subscribers.insert(lock_script::channel(KEY), 1);
    let forbidden = Trouble::Forbidden(random.choice(["SET", "BITFIELD", "MGET"]).unwrap());
    script.keyspace.trouble = mostly(
        random,
        &[Trouble::None, Trouble::ReadOnly, Trouble::OutOfMemory, forbidden],
    );
    script
}

fn random_acquire(random: &mut Rng) -> Exchange {
    let time = NOW
        + random
            .choice([0, -1, 1, -SECOND, SECOND, -3 * SECOND, 3 * SECOND])
            .unwrap();
    let action = Action::Acquire {
        ttl: TTL,
        fencing: mostly(random, &[Some(fencing(time, Some(ms(100_000)))), None]),
        guard: mostly(random, &[Some(TTL), None]),
    };
    Exchange {
        latest: mostly(random, &[NOW, NOW - 1]),
        ..in_table(KEY, action)
    }
}

/// What an acquire has returned and left on the node.
#[derive(Debug, PartialEq)]
struct Effect {
    /// The answer without its counter, the lock's key with its PTTL, and the announcements.
    rest: String,
    granted: Option<u64>,
    /// `None` if the table has another type.
    cell: Option<i64>,
    counter_key: Option<(i64, i64)>,
}

fn effect(mut script: Script, mut answer: Answer) -> Effect {
    script.keyspace.trouble = Trouble::None;
    let granted = match &mut answer {
        Ok(Reply::Granted { counter }) => counter.take().map(FencingToken::get),
        _ => None,
    };
    let key = (script.command(&["GET", KEY]), script.ttl(KEY));
    let is_list = script.command(&["LLEN", &lock_script::cell_of(KEY).0]) == Resp::Integer(1);
    Effect {
        rest: format!("{answer:?} {key:?} {:?}", script.keyspace.effects.published),
        granted,
        cell: (!is_list).then(|| script.cell()),
        counter_key: script.counter_key(),
    }
}

/// Plain commands move the cell even if they grant nothing. A repeat in the script may then count one more.
fn is_same_up_to_counter(plain: &Effect, script: &Effect) -> bool {
    let is_granted_alike =
        [script.granted, script.granted.map(|counter| counter + 1)].contains(&plain.granted);
    let is_key_alike = match (plain.counter_key, script.counter_key) {
        (Some(plain), Some(script)) => matches!((plain.0 - script.0, plain.1 - script.1), (0 | 1, 0 | 1)),
        // The further count has put the cell ahead of the clock (F7).
        (Some((key, _)), None) => plain.granted > script.granted && plain.granted == Some(key as u64),
        (plain, script) => plain == script,
    };
    plain.rest == script.rest && is_granted_alike && is_key_alike && plain.cell >= script.cell
}

#[test]
fn plain_commands_and_their_fallback_match_the_script() {
    let mut seen = BTreeSet::new();
    for seed in 0..2_000 {
        let random = &mut Rng::with_seed(seed);
        let exchange = random_acquire(random);
        let (mut one, mut other) = (random_node(&mut random.clone()), random_node(random));
        let (answer, _, route) = serve(&mut one.keyspace, &one.incarnation, &exchange);
        seen.insert((route, matches!(answer, Ok(Reply::Granted { .. }))));
        let expected = other.run(exchange);
        let (plain, script) = (effect(one, answer), effect(other, expected));
        match route {
            Route::Script | Route::Plain => assert_eq!(plain, script, "seed {seed}"),
            Route::NotSet | Route::Void => {
                assert!(
                    is_same_up_to_counter(&plain, &script),
                    "seed {seed}:\n{plain:?}\n{script:?}"
                );
            }
        }
    }
    // Each route ends in a grant or a refusal, except that plain commands never refuse.
    assert_eq!(seen.len(), 7, "{seen:?}");
}

#[test]
fn resent_acquire_goes_to_the_script() {
    let mut exchange = in_table(KEY, acquire(fencing(NOW, None)));
    exchange.request = lock_script::resent(exchange.request);
    let plain = send(&mut Script::new(), &exchange, |_, name, _| {
        panic!("{name} was sent")
    });
    assert!(matches!(plain, Ok(Plain::Script(exchanges)) if exchanges.len() == 1));
}
