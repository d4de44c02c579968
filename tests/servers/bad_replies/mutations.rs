//! The corpus, and random mutations of it.

use std::path::Path;
use std::{env, fs, thread};

use fastrand::Rng;

use super::targets::corpus::{self, Corpus};

const LONGEST: usize = 2_048;

/// Inputs that failed and that the corpus lacks, with their targets: `("urls", b"...")`.
const ONCE_FAILED: &[(&str, &[u8])] = &[];

pub(crate) struct Cases {
    pub(crate) seed: u64,
    pub(crate) list: Vec<Vec<u8>>,
}

/// Returns the corpus of a target. A thorough run gets so many mutations instead, and `QUORLOCK_MUTATIONS` adds its own number.
pub(crate) fn cases(target: &str, mutations: usize) -> Vec<Vec<u8>> {
    seeded(target, mutations).list
}

pub(crate) fn seeded(target: &str, mutations: usize) -> Cases {
    let seed = env::var("QUORLOCK_SEED").map_or(1, |text| text.parse().unwrap());
    let (mut rng, corpus) = (Rng::with_seed(seed), corpus(target));
    let (mut list, mutations) = match env::var("QUORLOCK_MUTATIONS") {
        Ok(number) => (corpus.clone(), number.parse().unwrap()),
        Err(_) if common::is_thorough() => (Vec::new(), mutations),
        Err(_) => (corpus.clone(), 0),
    };
    list.extend((0..mutations).map(|_| mutated(&corpus, &mut rng)));
    Cases { seed, list }
}

/// Returns the generated inputs of a target, and those that once failed.
fn corpus(target: &str) -> Corpus {
    let mut all = match target {
        "decoder" => corpus::decoder(),
        "names" => corpus::names(),
        "options" => corpus::options(),
        "replies" => corpus::replies(),
        "urls" => corpus::urls(),
        other => panic!("no target {other}"),
    };
    let failed = ONCE_FAILED.iter().filter(|(of, _)| *of == target);
    all.extend(failed.map(|(_, data)| data.to_vec()));
    all
}

/// Also writes the inputs into `QUORLOCK_CORPUS_INTO/<target>`, which `scripts/trials/fuzz` sets.
#[test]
fn every_target_has_a_corpus() {
    for target in ["decoder", "names", "options", "replies", "urls"] {
        let all = corpus(target);
        assert!(!all.is_empty(), "{target}");
        if let Some(into) = env::var_os("QUORLOCK_CORPUS_INTO") {
            let folder = Path::new(&into).join(target);
            fs::create_dir_all(&folder).unwrap();
            for (number, data) in all.iter().enumerate() {
                fs::write(folder.join(number.to_string()), data).unwrap();
            }
        }
    }
}

fn mutated(corpus: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut data = rng.choice(corpus).unwrap().clone();
    for _ in 0..rng.usize(1..=6) {
        let at = rng.usize(0..=data.len());
        match rng.u8(0..7) {
            0 => data.insert(at, rng.u8(..)),
            1 if at < data.len() => data[at] = rng.u8(..),
            2 if at < data.len() => data[at] ^= 1 << rng.u8(0..8),
            3 if at < data.len() => drop(data.remove(at)),
            4 => data.truncate(at),
            5 => {
                let other = rng.choice(corpus).unwrap();
                let from = rng.usize(0..=other.len());
                data.truncate(at);
                data.extend(&other[from..]);
            }
            _ => {
                let again = data[at..].to_vec();
                data.extend(again);
            }
        }
    }
    data.truncate(LONGEST);
    data
}

/// Prints the case when the test panics in it.
pub(crate) struct PrintOnPanic<'a>(pub(crate) &'a [u8]);

impl Drop for PrintOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the failed case: b\"{}\"", self.0.escape_ascii());
        }
    }
}
