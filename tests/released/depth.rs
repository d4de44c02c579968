//! Pins how deeply each public future nests.
//!
//! To prove that a task is `Send`, and to compute its layout, the compiler descends through each future and each value that the task
//! holds. It gives up at the recursion limit, so a future that nests deeper than in a release breaks a caller that was near that limit.
//!
//! Each number is the least depth that the call has had in a release: the levels that it adds to the smallest `recursion_limit` of a
//! crate with only that call, on Rust 1.95. One `async fn` is four levels. Here the calls share the compiler's cache, so some pass
//! with a few levels more.
//!
//! If this file overflows the limit, box the inner future: see "Futures that are compiled once" in docs/design/README.md.

use std::future::{Ready, ready};

use quorlock::change::Proposer;
use quorlock::{
    Election, Leadership, Lease, LeaseHandle, LockRequest, Locks, MultiLease, MultiLeaseHandle, One, Redlock,
    RedlockBuilder, RunError, Scope, Several,
};

type FiveLevels<T> = (((((T,),),),),);
type TwentyLevels<T> = FiveLevels<FiveLevels<FiveLevels<FiveLevels<T>>>>;

/// Takes 80 of the default limit's 128 levels. That leaves three more than the name says, because other compilers count a little
/// differently.
struct Depth45<T>(TwentyLevels<TwentyLevels<TwentyLevels<NineteenLevels<T>>>>);
type NineteenLevels<T> = FiveLevels<FiveLevels<FiveLevels<((((T,),),),)>>>;

/// Defines each type as a wrapper of the next one, so that each leaves one level less than the next.
macro_rules! depths {
    ($name:ident $($next:ident $($rest:ident)*)?) => {
        impl<T> $name<T> {
            fn around(_future: T) -> Self {
                any()
            }
        }
        $(
            struct $name<T>($next<T>);
            depths!($next $($rest)*);
        )?
    };
}

depths!(
    Depth11 Depth12 Depth13 Depth14 Depth15 Depth16 Depth17 Depth18 Depth19 Depth20 Depth21 Depth22
    Depth23 Depth24 Depth25 Depth26 Depth27 Depth28 Depth29 Depth30 Depth31 Depth32 Depth33 Depth34
    Depth35 Depth36 Depth37 Depth38 Depth39 Depth40 Depth41 Depth42 Depth43 Depth44 Depth45
);

/// Makes each call in a task that owns the receiver, below as many levels as the call's depth leaves.
macro_rules! pin_depths {
    ($receiver:ident: $type:ty, $($depth:ident: $call:expr,)+) => {
        $(const _: fn($type) = |mut $receiver| {
            spawn(async move {
                let future = $depth::around($call);
                ready(()).await;
                drop(future);
            })
        };)+
    };
}

fn spawn(_task: impl Future + Send) {}

fn any<T>() -> T {
    unreachable!()
}

fn unit_work<L>(_lease: L) -> Ready<()> {
    any()
}

fn work<L>(_lease: L) -> Ready<Result<(), RunError>> {
    any()
}

pin_depths! {
    _nothing: (),
    Depth35: Redlock::connect([""]),
    Depth38: Redlock::connect_url(""),
    Depth35: Redlock::connect_from_env(),
}

pin_depths! {
    builder: RedlockBuilder,
    Depth15: builder.connect(),
    Depth15: builder.registrations(),
}

pin_depths! {
    redlock: Redlock,
    Depth19: redlock.ready(),
    Depth15: redlock.ready_within(any()),
    Depth15: redlock.drain(any()),
    Depth31: redlock.shutdown_within(any()),
    Depth15: redlock.check_new(),
    Depth15: redlock.declare_new(),
    Depth15: redlock.set_guard_window(any()),
    Depth15: redlock.force_guard_window(any()),
    Depth32: redlock.inspect(""),
    Depth32: redlock.ask_to_stop("", any(), any()),
    Depth32: redlock.break_lock("", any()),
    Depth32: redlock.break_counter(""),
    Depth32: redlock.break_mark("", ""),
    Depth32: redlock.marks(""),
    Depth15: redlock.copy_marks(),
    Depth15: redlock.identify(any()),
    Depth15: redlock.attach(any()),
    Depth15: redlock.release_detached(any()),
}

pin_depths! {
    locks: Locks,
    Depth15: locks.next(),
    Depth21: locks.into_stream(),
}

pin_depths! {
    request: LockRequest<One>,
    Depth11: request.into_future(),
    Depth15: request.acquire(),
    Depth19: request.try_acquire(),
    Depth15: request.wait_for_release(),
    Depth25: request.run(work),
    Depth30: request.run_with(work),
    Depth29: request.try_run(work),
    Depth30: request.run_unless_held(unit_work),
    Depth29: request.try_run_unless_held(work),
    Depth21: request.run_once(any(), work),
    Depth23: request.run_once_per(any(), work),
}

pin_depths! {
    request: LockRequest<Several>,
    Depth11: request.into_future(),
    Depth15: request.acquire(),
    Depth19: request.try_acquire(),
    Depth24: request.run(work),
    Depth28: request.run_with(work),
    Depth27: request.try_run(work),
    Depth28: request.run_unless_held(unit_work),
    Depth27: request.try_run_unless_held(work),
}

pin_depths! {
    lease: Lease,
    Depth15: lease.release(),
}

pin_depths! {
    lease: LeaseHandle,
    Depth29: lease.lost(),
    Depth29: lease.expiring(any()),
    Depth15: lease.extend(),
    Depth15: lease.extend_with_ttl(any()),
    Depth40: lease.asked_to_stop(),
    Depth19: lease.is_done(any()),
    Depth23: lease.mark_done(any()),
    Depth15: lease.begin(any()),
    Depth27: lease.finish(any()),
    Depth42: lease.doubts(any(), any(), any()),
    Depth28: lease.spawn_blocking(drop),
}

pin_depths! {
    lease: MultiLease,
    Depth15: lease.release(),
}

pin_depths! {
    lease: MultiLeaseHandle,
    Depth29: lease.lost(),
    Depth26: lease.expiring(any()),
    Depth15: lease.extend(),
    Depth15: lease.extend_with_ttl(any()),
    Depth24: lease.spawn_blocking(drop),
}

pin_depths! {
    scope: Scope,
    Depth20: scope.enter(work(())),
}

pin_depths! {
    election: Election,
    Depth30: election.campaign(),
    Depth39: election.lead(work),
    Depth38: election.lead_with(work),
    Depth45: election.lead_until(work(()), unit_work),
    Depth15: election.state(),
}

pin_depths! {
    leadership: Leadership,
    Depth16: leadership.resign(),
}

pin_depths! {
    proposer: Proposer,
    Depth15: proposer.survey(),
    Depth17: proposer.plan([""]),
    Depth21: proposer.begin(any()),
    Depth21: proposer.carry_out(any()),
    Depth15: proposer.finish(),
    Depth15: proposer.undo(),
}

#[cfg(feature = "mock")]
pin_depths! {
    mock: quorlock::mock::Mock,
    Depth35: mock.connect(),
}

#[cfg(feature = "testbed")]
pin_depths! {
    _nothing: (),
    Depth19: quorlock::testbed::Testbed::start(1),
}

#[cfg(feature = "testbed")]
pin_depths! {
    builder: quorlock::testbed::TestbedBuilder,
    Depth15: builder.start(),
}

#[cfg(feature = "testbed")]
pin_depths! {
    testbed: quorlock::testbed::Testbed,
    Depth12: testbed.shutdown(),
}

#[cfg(feature = "testbed")]
pin_depths! {
    node: quorlock::testbed::TestNode,
    Depth15: node.kill(),
    Depth15: node.restart(any()),
    Depth15: node.command(any()),
}
