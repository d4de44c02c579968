//! Executes a request as the mock's `serve` does, and also reports which way it took (A10).

use quorlock::mock::server::value;
use quorlock::simulation::lock_script::{self, Exchange, Incarnation, Plain};
use quorlock::simulation::{Fault, Reply};

use super::{Keyspace, run};

/// How a request was executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Route {
    /// No plain commands were sent.
    #[default]
    Script,
    /// Plain commands granted the lock.
    Plain,
    /// The `SET` had no effect, so the script repeated the acquire.
    NotSet,
    /// A check failed after the `SET`, so the script deleted the key and repeated the acquire.
    Void,
}

/// Returns the answer, the node's time if the client has learnt it, and the route.
pub(crate) fn serve(
    keyspace: &mut Keyspace,
    incarnation: &Incarnation,
    exchange: &Exchange,
) -> (Result<Reply, Fault>, Option<i64>, Route) {
    let mut has_sent = false;
    let plain = lock_script::try_plain(incarnation, exchange, keyspace.now, |command| {
        has_sent = true;
        value(keyspace.execute(&command))
    });
    let exchanges = match plain.expect("well-formed replies") {
        Plain::Granted(reply, time) => return (Ok(reply), time, Route::Plain),
        Plain::Script(exchanges) => exchanges,
    };
    let route = match (has_sent, exchanges.len()) {
        (false, _) => Route::Script,
        (true, 1) => Route::NotSet,
        (true, _) => Route::Void,
    };
    match run(keyspace, incarnation, &exchanges) {
        Ok((mut replies, time)) => (replies.pop().unwrap(), time, route),
        Err(fault) => (Err(fault), None, route),
    }
}
