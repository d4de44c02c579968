//! Inputs from the operating system that differ from run to run: random IDs, the wall clock and the process ID.
//!
//! Whatever reaches the nodes is read here, so that a simulation can replace them and replay a run from its seed.

use std::time::SystemTime;

#[cfg(feature = "simulation")]
use futures_util::future::BoxFuture;
use uuid::Uuid;

/// Returns `Pending` while a simulated program blocks its runtime, and wakes the task afterwards.
#[cfg(feature = "simulation")]
pub type Stalls = std::sync::Arc<dyn Fn(&mut std::task::Context<'_>) -> std::task::Poll<()> + Send + Sync>;

#[cfg(feature = "simulation")]
thread_local! {
    /// The simulated wall clock. `Some` only on a thread that runs a simulation.
    static SIMULATED_CLOCK: std::cell::RefCell<Option<Box<dyn Fn() -> SystemTime>>> =
        const { std::cell::RefCell::new(None) };
    static STALLS: std::cell::RefCell<Option<Stalls>> = const { std::cell::RefCell::new(None) };
}

/// Lets `stalls` hold back the tasks of the clients that this thread creates. A second client then rescues their leases.
#[cfg(feature = "simulation")]
pub fn simulate_stalls_on_this_thread(stalls: Option<Stalls>) {
    STALLS.set(stalls);
}

#[cfg(feature = "simulation")]
pub(super) fn stalls() -> Option<Stalls> {
    STALLS.try_with(|stalls| stalls.borrow().clone()).ok()?
}

/// Returns a future that polls `work` only between the stalls.
#[cfg(feature = "simulation")]
pub(super) fn with_stalls<T: 'static>(
    stalls: Stalls,
    mut work: BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    Box::pin(std::future::poll_fn(move |cx| {
        std::task::ready!(stalls(cx));
        work.as_mut().poll(cx)
    }))
}

/// Makes this thread reproducible: the wall clock is `wall_clock`, the process ID is 1, and IDs and owner tokens come from
/// `fastrand`'s thread-local generator, which the caller seeds.
///
/// Owner tokens become predictable, so never call this on a thread that connects to real servers.
#[cfg(feature = "simulation")]
pub fn simulate_host_on_this_thread(wall_clock: impl Fn() -> SystemTime + 'static) {
    SIMULATED_CLOCK.set(Some(Box::new(wall_clock)));
}

/// Returns whether this thread runs a simulation. Returns `false` while the thread exits and its thread-locals are gone.
#[cfg(feature = "simulation")]
pub(crate) fn is_simulated() -> bool {
    SIMULATED_CLOCK
        .try_with(|clock| clock.borrow().is_some())
        .unwrap_or(false)
}

/// Returns a version 4 UUID from the operating system's random number generator.
pub(crate) fn random_uuid() -> Uuid {
    #[cfg(feature = "simulation")]
    if is_simulated() {
        return uuid::Builder::from_random_bytes(fastrand::u128(..).to_le_bytes()).into_uuid();
    }
    uuid::Builder::from_random_bytes(system_random()).into_uuid()
}

/// Returns a number from the operating system's random number generator.
pub(crate) fn random_u64() -> u64 {
    #[cfg(feature = "simulation")]
    if is_simulated() {
        return fastrand::u64(..);
    }
    u64::from_le_bytes(system_random())
}

/// Asks the system each time, because `fork` and a VM snapshot would copy a generator in this process (H1).
///
/// # Panics
/// If the system has no random numbers, as `HashMap::new` does. Any fallback could give a lock two holders.
fn system_random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    if let Err(error) = getrandom::fill(&mut bytes) {
        panic!("the operating system gives no random numbers: {error}");
    }
    bytes
}

/// Returns the date and time.
pub(crate) fn wall_time() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Ok(Some(time)) = SIMULATED_CLOCK.try_with(|clock| clock.borrow().as_ref().map(|now| now())) {
        return time;
    }
    SystemTime::now()
}

/// Returns the ID of this process.
pub(crate) fn process_id() -> u32 {
    #[cfg(feature = "simulation")]
    if is_simulated() {
        return 1;
    }
    std::process::id()
}
