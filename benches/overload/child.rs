//! The child process, which makes one measurement.

use std::{env, process};

use serde_json::json;

use crate::client::Client;
use crate::common::Outcome;
use crate::measurement::{Library, Measurement, ORDER, Setting};
use crate::{arrivals, bursts, curve, leases, spike};

/// In a child process: measures, prints the figures, and exits.
pub(crate) async fn serve_if_child() -> Outcome {
    let Ok(order) = env::var(ORDER) else {
        return Ok(());
    };
    let (setting, measurement): (Setting, Measurement) = serde_json::from_str(&order)?;
    let library = match measurement {
        Measurement::Steady { library, .. } => library,
        _ => Library::Quorlock,
    };
    let client = Client::connect(library, &setting).await?;
    let figures = match measurement {
        Measurement::Capacity => json!(arrivals::capacity(&client, &setting).await?),
        Measurement::Spike { capacity } => json!(spike::measure(&client, &setting, capacity).await?),
        Measurement::Burst { calls } => json!(bursts::measure(&client, calls).await),
        Measurement::Leases { are_dropped } => json!(leases::measure(&client, &setting, are_dropped).await?),
        Measurement::Steady { rate, .. } => json!(curve::measure(&client, &setting, rate).await?),
    };
    println!("{figures}");
    // An orderly end would wait for the backlog.
    process::exit(0)
}
