//! Network latency.

use fastrand::Rng;

/// The one-way latency of messages, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Latency {
    Constant(u64),
    /// A round trip of 0.1 ms on average. That is less than a tick, so one message in twenty takes a tick, and the others none.
    Local,
    /// Uniform between these bounds.
    Jitter(u64, u64),
    /// `Tail(usual, one_in, extra)`: one message in `one_in` takes up to `extra` longer than `usual`.
    Tail(u64, u64, u64),
}

impl Latency {
    /// Returns a random kind of latency. A calm network has no tail.
    pub(crate) fn choose(rng: &mut Rng, is_calm: bool) -> Latency {
        match rng.u8(..if is_calm { 2 } else { 4 }) {
            0 => Latency::Constant(rng.u64(1..=6)),
            1 => Latency::Jitter(1, rng.u64(2..=12)),
            2 => Latency::Tail(rng.u64(1..=4), rng.u64(5..=60), rng.u64(20..=200)),
            _ => Latency::Tail(rng.u64(1..=8), rng.u64(10..=40), rng.u64(200..=900)),
        }
    }

    /// Returns the latency of one message.
    pub(crate) fn draw(self, rng: &mut Rng) -> u64 {
        match self {
            Latency::Constant(latency) => latency,
            Latency::Local => u64::from(rng.u8(..20) == 0),
            Latency::Jitter(low, high) => rng.u64(low..=high),
            Latency::Tail(usual, one_in, extra) => match rng.u64(..one_in) {
                0 => rng.u64(usual..=usual + extra),
                _ => usual + rng.u64(..=1),
            },
        }
    }
}
