//! The child process, which makes one measurement.

use std::future::pending;
use std::{env, process, thread};

use serde_json::{Value, json};
use tokio::runtime::Builder;

use crate::arrivals;
use crate::client::Client;
use crate::common::Outcome;
use crate::measurement::{Library, Measurement, ORDER, Setting};

/// In a child process: measures, prints the figures, and exits.
pub(crate) fn serve_if_child() -> Outcome {
    let Ok(order) = env::var(ORDER) else {
        return Ok(());
    };
    let (setting, measurement): (Setting, Measurement) = serde_json::from_str(&order)?;
    let runtime = match setting.workers {
        1 => Builder::new_current_thread().enable_all().build()?,
        workers => Builder::new_multi_thread()
            .worker_threads(workers)
            .enable_all()
            .build()?,
    };
    // The calls arrive from this thread, so another one drives a runtime that has no thread of its own.
    let handle = runtime.handle().clone();
    thread::spawn(move || runtime.block_on(pending::<()>()));
    println!("{}", handle.block_on(measure(&setting, measurement))?);
    // An orderly end would wait for the backlog.
    process::exit(0)
}

async fn measure(setting: &Setting, measurement: Measurement) -> Outcome<Value> {
    let library = match measurement {
        Measurement::Spike(spike) => spike.library,
        Measurement::Capacity => Library::Quorlock,
    };
    let client = Client::connect(library, setting).await?;
    Ok(match measurement {
        Measurement::Capacity => json!(arrivals::capacity(&client, setting).await?),
        Measurement::Spike(spike) => json!(spike.measure(&client, setting).await?),
    })
}
