//! Tests that are long by nature. They start this program again, as their workers and services.

mod chaos;
mod observed;
mod resources;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    if let Some(code) = chaos::child().or_else(observed::child).or_else(resources::child) {
        return code;
    }
    let mut arguments = Arguments::from_args();
    // Two trials at a time would disturb each other, because leases are short.
    arguments.test_threads.get_or_insert(1);
    let trials = [chaos::trials(), observed::trials(), resources::trials()];
    libtest_mimic::run(&arguments, trials.into_iter().flatten().collect()).exit_code()
}

fn test<F: Future<Output = ()>>(name: &str, work: impl FnOnce() -> F + Send + 'static) -> Trial {
    Trial::test(name, move || {
        run(work());
        Ok(())
    })
}

fn run<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(work)
}
