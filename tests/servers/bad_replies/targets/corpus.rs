//! The inputs that each target starts from. `bytes.rs` and the targets say what the bytes mean.

use super::forgery::{ERRORS, LENGTHS, RESP3};
use super::plain::{BITFIELD, MGET, SET, TIME};
use super::replies::PLAIN;

pub(crate) type Corpus = Vec<Vec<u8>>;

pub(crate) fn decoder() -> Corpus {
    let replies = [
        // An alert of TLS.
        "\x15\x03\x01\x00\x02\x02(",
        "-NOSCRIPT No matching script.\r\n",
        "*2\r\n:1795000000000000\r\n:1795000000000001\r\n",
        "$22\r\nrole:master\r\nrun_id:ab\r\n",
        "*2\r\n*2\r\n*2\r\n:1\r\n:2\r\n*0\r\n:3\r\n",
        "$-1\r\n*-1\r\n+OK\r\n",
        // Replies to a plain acquire's `BITFIELD`, `MGET` and `TIME`.
        "*2\r\n:0\r\n:1795000000000000\r\n",
        "*3\r\n$3\r\n1 a\r\n$36\r\n0f8fad5b-d9cb-469f-a165-70867728950e\r\n$-1\r\n",
        "*2\r\n$10\r\n1795000000\r\n$1\r\n1\r\n",
        "*3\r\n:1795000000000000\r\n*3\r\n:30000\r\n$36\r\n0f8fad5b-d9cb-469f-a165-70867728950e\r\n:2\r\n:1795000000000001\r\n",
    ];
    replies.map(Vec::from).into()
}

pub(crate) fn names() -> Corpus {
    let repeated = |text: &[u8], times: u8| [&[text.len() as u8, times], text].concat();
    let once = |text: &str| repeated(text.as_bytes(), 1);
    let mut pairs = vec![
        [once("\0\r\n"), once("a\0b\r\n\x1b[2J")],
        [once("quorlock:"), once("")],
        [once("*?[x]"), once("{tag}*\\")],
        [repeated(b"\xff\xfe", 1), repeated(b"\xc3(", 1)],
        [once(""), once("invoice")],
        [once("quorlock:"), once("invoice:42")],
        [once("料金/"), once("ä 🔒")],
        [once("a#fen"), once("ce")],
        [once("quorlock:"), once("#memory")],
        // The longest name and the longest prefix, and longer ones.
        [once("q:"), repeated(&[b'x'; 32], 32)],
        [once("q:"), repeated(&[b'x'; 41], 25)],
        [repeated(&[b'p'; 32], 8), once("r")],
        [repeated("é".repeat(43).as_bytes(), 3), once("r")],
    ];
    pairs.extend(super::names::RESERVED.map(|suffix| [once("quorlock:"), once(&format!("a{suffix}"))]));
    pairs.iter().map(|pair| pair.concat()).collect()
}

pub(crate) fn urls() -> Corpus {
    let whole = [
        "redis://127.0.0.1:6379/0",
        "redis://user:p%40ss@host",
        "redis://:pass@host:1",
        "rediss://[::1]:6380",
        "valkey://h",
        "redis+unix:///run/redis.sock?db=1&username=u&password=p",
        "unix:///s",
        "redis-cluster://a,b",
        "sentinel://x",
        "127.0.0.1:6379",
        "localhost",
        "",
        "http://x",
        "redis://h/256",
        "redis://h#x",
        "redis://h?protocol=3",
        "redis://h:65536",
        "redis://%00/",
        "redis://[::1",
        "redis://user@host",
        "redis://a:b:c@d",
        "redis://:р@рф",
    ];
    // The user, the text behind the password, the host.
    let around_password = [
        "user\n\nhost:6379",
        "\n/x\nhost",
        "u\n#x\nh",
        "u\n?x\nh",
        "u\n@x\nh",
        "u\n://\nh",
        "u\n:x\n[::1]",
        "\n%zz\nh/0",
        "\n\\\nh",
        "\n&x\n/path",
        "u v\n\n h",
    ];
    let case = |kind: u8, text: &str| [&[kind], text.as_bytes()].concat();
    let with_each_scheme = |parts| (0..8).map(move |scheme| case(2 * scheme + 1, parts));
    let mut all: Corpus = whole.map(|url| case(0, url)).into();
    all.extend(around_password.into_iter().flat_map(with_each_scheme));
    all
}

pub(crate) fn options() -> Corpus {
    // Durations: eight times the place in `options::BOUNDS`, plus a way to vary it.
    let [shortest, longest, zero, max, longest_retention, s30, s5, ms, nano] =
        [0, 8, 16, 24, 32, 40, 48, 56, 64];
    let [more, less, tenfold] = [2, 3, 5];
    let [
        ttl,
        request_timeout,
        drift,
        within,
        watchdog,
        max_hold,
        plain,
        retention,
        guard,
        window,
        backoff,
        lead,
        held,
    ] = std::array::from_fn(|place| place);
    let usual: [&[u8]; 13] = [
        &[s30],
        &[0],
        &[0],
        &[0],
        &[1],
        &[0],
        &[0],
        &[0],
        &[0],
        &[0],
        &[ms, s30],
        &[zero],
        &[0],
    ];
    let set = |duration: u8| vec![1, duration];
    let drifting = |kind: u8, ppm: u64, margin: u8| [&[kind], &ppm.to_le_bytes()[..], &[margin]].concat();
    let is_held = || (held, vec![1]);

    let mut variations = vec![
        vec![],
        vec![(guard, vec![1, 0])],
        vec![(ttl, vec![shortest]), (watchdog, vec![0]), (plain, vec![1])],
        vec![(ttl, vec![longest]), (lead, vec![max])],
        vec![(drift, drifting(1, 1_000_000, zero))],
        vec![(drift, drifting(2, u64::MAX, max))],
        vec![is_held()],
        vec![is_held(), (within, set(max)), (backoff, vec![max, max])],
        vec![
            is_held(),
            (ttl, vec![longest]),
            (within, set(zero)),
            (backoff, vec![zero, zero]),
        ],
    ];
    variations.extend([s5, s5 + less].map(|margin| vec![(ttl, vec![s5]), (drift, drifting(1, 0, margin))]));
    variations.extend(
        [zero, shortest + less, shortest, longest, longest + more, max].map(|time| vec![(ttl, vec![time])]),
    );
    let bounds = [
        (request_timeout, vec![zero, s30 + less, s30]),
        (max_hold, vec![zero, nano, max]),
        (
            retention,
            vec![
                s30,
                s30 + tenfold,
                longest_retention,
                longest_retention + more,
                max,
            ],
        ),
        (window, vec![longest, longest + more]),
    ];
    for (setting, times) in bounds {
        variations.extend(times.into_iter().map(|time| vec![(setting, set(time))]));
    }

    let mut all = Corpus::new();
    for variation in variations {
        let mut settings = usual.map(<[u8]>::to_vec);
        for (setting, bytes) in variation {
            settings[setting] = bytes;
        }
        all.extend([0, 1].map(|at_client| [settings.concat(), vec![at_client]].concat()));
    }
    all
}

/// Each kind of lie of `forgery.rs`.
pub(crate) fn replies() -> Corpus {
    // The nodes that lie, one bit each.
    let [one, two, three] = [0b001, 0b011, 0b111];
    // True replies before the lie: none, those before INFO, those before TIME, all of connecting.
    let [at_once, info, time, connected] = [0, 3, 4, 13];
    let either = [at_once, connected];
    let mut all = Corpus::new();
    let mut tell = |lie: &[u8], liars: &[u8], moments: &[u8]| {
        for liars in liars {
            all.extend(moments.iter().map(|truths| [&[*liars, *truths, 0], lie].concat()));
        }
    };
    let then_truths = |lie: &[u8]| [lie, &[0; 40]].concat();

    tell(&[0], &[three], &[at_once]);
    for number in 0..12 {
        let moments = if number < 4 { &either[..] } else { &[connected] };
        tell(&[1, number % 4, number], &[one, three], moments);
    }
    for thing in 0..8 {
        tell(&[2, thing, thing], &[two, 0b100], &[2, connected]);
        tell(&[13, thing], &[0b010], &[at_once, 2, info, time, 5, 6, connected]);
    }
    for error in 0..ERRORS.len() as u8 {
        tell(&[3, error], &[if error % 2 == 0 { three } else { one }], &either);
    }
    for reply in 0..RESP3.len() as u8 {
        tell(
            &[4, reply],
            &[if reply % 3 == 0 { three } else { 0b010 }],
            &either,
        );
    }
    // A message of a subscription that nobody has made.
    tell(&then_truths(&[4, 17]), &[one, three], &either);
    for kind in 0..6 {
        for length in 0..LENGTHS.len() as u8 {
            let moment = if (kind + length) % 2 == 0 { 1 } else { connected };
            tell(&[5, kind, length, 1], &[one], &[moment]);
        }
    }
    for closes in [0, 1] {
        tell(&[6, 5, closes], &[one, 0b110, three], &either);
        tell(&[14, closes], &[one, two, three], &either);
    }
    tell(&then_truths(&[7]), &[one, three], &either);
    tell(&[8, 1, 0], &[one, three], &either);
    tell(&[9, 1], &[one], &either);
    tell(&[9, 59], &[one, three], &either);
    for length in [0, 1, 7] {
        tell(&[10, length], &[0b100], &either);
    }
    for clock in [0, 2, 7, 8, 9, 12, 13, 14] {
        tell(&[11, clock, 0], &[one, two], &either);
    }
    tell(&[11, 11, 0], &[one, three], &[time]);
    tell(&[11, 12, 0], &[one, three], &[time]);
    for field in 0..7 {
        tell(&[12, field, 3], &[one], &[info]);
        tell(&[12, field, 1, 7], &[one], &[info]);
    }
    // The longest uptime, and then the earliest time.
    tell(&[12, 0, 1, 7, 11, 12, 0], &[one, three], &[info]);
    tell(b"\x0f\x02\r\n", &[one], &either);
    tell(b"\x0f\x11HTTP/1.1 400 Bad", &[one, three], &either);
    tell(b"\x10\x03\xff\xfe\xfd", &[one, three], &either);
    all.extend(plain_replies());
    all
}

/// Lies about each command of a plain acquire.
fn plain_replies() -> Corpus {
    let mut lies = vec![
        // Errors: a redirection, and a full server.
        vec![3, 1],
        vec![3, 8],
        // Half a reply, two replies, and lists of other lengths.
        vec![6, 5, 1],
        vec![7],
        vec![10, 0],
        vec![10, 7],
        // Nil, and OK.
        vec![13, 0],
        vec![13, 6],
    ];
    // The second entry is the cell, or the owner.
    lies.extend([0, 7, 9, 14].map(|number| vec![1, 2, number]));
    lies.extend(
        [1, 2, 3]
            .into_iter()
            .flat_map(|entry| [vec![2, entry, 0], vec![2, entry, 3]]),
    );
    lies.extend([0, 2, 7, 11, 12].map(|time| vec![11, time, 0]));

    let mut all = Corpus::new();
    for command in [SET, BITFIELD, MGET, TIME] {
        for (number, lie) in lies.iter().enumerate() {
            // One node keeps lying, or all three lie once.
            let [liars, once] = [[0b001, 0], [0b111, 1]][(number + usize::from(command)) % 2];
            all.push([&[PLAIN | liars, command, once], &lie[..]].concat());
        }
    }
    all
}
