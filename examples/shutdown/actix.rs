//! Under actix-web, a handler spawns its work on the runtime of `main`, because the runtimes of the server's worker threads end
//! before `drain` begins.
//!
//! Create the client and call `Handle::current()` in `main`, outside the closure of `HttpServer::new`, which runs on the worker
//! threads. Give both to the handlers, and call `drain` in `main` after the server has stopped.
//!
//! * After TERM, actix-web waits for open requests until its `shutdown_timeout`, which is 30 s by default. Choose that timeout
//!   and the limit of `drain` so that both together fit into the time that your process gets to stop.
//! * `actix_web::Error` is not `Send`. So return another error from the spawned work, and convert that error in the handler.

use tokio::runtime::Handle;

pub(crate) async fn charge_on_main<W>(
    redlock: &quorlock::Redlock,
    main_runtime: &Handle,
    work: W,
) -> anyhow::Result<()>
where
    W: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let request = redlock
        .lock("invoice:42")
        .max_hold(std::time::Duration::from_secs(15));
    let charge = async move {
        // After a hangup, no handler is left to see the error.
        request
            .try_run(|_lease| work)
            .await
            .inspect_err(|error| eprintln!("the charge has failed: {error}"))
    };
    main_runtime.spawn(charge).await?
}
