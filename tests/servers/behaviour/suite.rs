//! Turns each behaviour into a module with one test for each world.
//!
//! `make test` runs five worlds. The others are in the submodule `thorough`, which `make thorough` runs. Clusters are among
//! those: their nodes stop voting when heartbeats are late, as they are on a very busy machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

use super::world::{World, spec};

/// Boxed, so that the runtime's code is compiled once, not for each behaviour.
type Behaviour = fn(&World) -> LocalBoxFuture<'_, ()>;

/// Runs a behaviour on new servers.
pub(crate) fn run_alone(world: &'static str, behaviour: Behaviour) {
    let spec = spec(world);
    let world = on_a_runtime(false, Box::pin(World::start(spec)));
    on_a_runtime(spec.threads, behaviour(&world));
    on_a_runtime(false, Box::pin(world.end()));
}

/// Runs a behaviour on the servers that the tests of this process share. They end with the process.
pub(crate) fn run_shared(world: &'static str, behaviour: Behaviour) {
    static WORLDS: Mutex<BTreeMap<&str, Arc<OnceLock<World>>>> = Mutex::new(BTreeMap::new());
    let spec = spec(world);
    let world = WORLDS.lock().unwrap().entry(world).or_default().clone();
    let world = world.get_or_init(|| on_a_runtime(false, Box::pin(World::start_shared(spec))));
    on_a_runtime(spec.threads, behaviour(world));
}

/// Runs a behaviour on the nodes of `QUORLOCK_NODES`.
pub(crate) fn run_externally(behaviour: Behaviour) {
    let world = on_a_runtime(false, Box::pin(World::external()));
    on_a_runtime(false, behaviour(&world));
    on_a_runtime(false, Box::pin(world.end()));
}

/// Runs `work` on a new runtime, for two minutes at most. Its tasks end with it.
fn on_a_runtime<T>(threads: bool, work: LocalBoxFuture<'_, T>) -> T {
    let mut builder = match threads {
        true => tokio::runtime::Builder::new_multi_thread(),
        false => tokio::runtime::Builder::new_current_thread(),
    };
    let limited = async { tokio::time::timeout(Duration::from_secs(120), work).await };
    let runtime = builder.worker_threads(2).enable_all().build().unwrap();
    runtime
        .block_on(limited)
        .expect("the test ends within two minutes")
}

/// Makes the module of one behaviour. The lists are: the usual worlds; perhaps `external`; perhaps the thorough worlds.
macro_rules! in_worlds {
    ($run:ident $name:ident; $($world:ident),*; $($external:ident)? $(; $($thorough:ident),*)?) => {
        mod $name {
            use $crate::behaviour::{suite, world::World};

            fn boxed(world: &World) -> futures_util::future::LocalBoxFuture<'_, ()> {
                Box::pin(super::$name(world))
            }
            $(
                #[test]
                fn $world() {
                    suite::$run(stringify!($world), boxed);
                }
            )*
            $(
                #[test]
                #[ignore = "needs QUORLOCK_NODES: scripts/compose-test"]
                fn $external() {
                    suite::run_externally(boxed);
                }
            )?
            $(mod thorough {
                $(
                    #[test]
                    fn $thorough() {
                        super::suite::$run(stringify!($thorough), super::boxed);
                    }
                )*
            })?
        }
    };
}

/// Runs behaviours in every world.
macro_rules! behaviours {
    ($($name:ident),* $(,)?) => {
        $($crate::behaviour::suite::in_worlds!(
            run_shared $name; n1, n3, n5_two_dead, n3_mock, n3_fred; external;
            n1_sentinel, n1_replicated, n3_cluster, n3_partitions, n3_plain_set, n3_threads, n4, n5, n5_two_silent
        );)*
    };
}

/// As `behaviours!`, but leaves nothing to `make thorough`, so that `make test` notices a world in which no lock works.
macro_rules! basic_behaviours {
    ($($name:ident),* $(,)?) => {
        $($crate::behaviour::suite::in_worlds!(
            run_shared $name; n1, n3, n5_two_dead, n3_mock, n3_fred,
            n1_sentinel, n1_replicated, n3_cluster, n3_partitions, n3_plain_set, n3_threads, n4, n5, n5_two_silent; external
        );)*
    };
}

/// Runs behaviours that break nodes, or count what they are sent: in every world but the replicated one, the mock and the external one.
macro_rules! on_own_nodes {
    ($($name:ident),* $(,)?) => {
        $($crate::behaviour::suite::in_worlds!(
            run_alone $name; n1, n3, n3_threads, n5_two_dead, n3_fred;;
            n1_sentinel, n3_cluster, n3_partitions, n3_plain_set, n4, n5, n5_two_silent
        );)*
    };
}

/// Runs behaviours that do not depend on the number or the state of the nodes.
macro_rules! in_one_world {
    ($($name:ident),* $(,)?) => { $($crate::behaviour::suite::in_worlds!(run_shared $name; n3, n3_mock; external);)* };
}

pub(crate) use {basic_behaviours, behaviours, in_one_world, in_worlds, on_own_nodes};
