//! Measures what a node spends in a second.

use std::time::Instant;

use quorlock::testbed::Testbed;

use crate::common::info;
use crate::common::report::Row;
use crate::common::server_work::{cpu_us, or_unknown, script_calls};

const SECONDS_IN_A_MONTH: f64 = 30.0 * 86_400.0;

/// One node's totals, or its rates. NaN stands for a figure that an overloaded server has not reported.
#[derive(Clone, Copy, Default)]
pub(crate) struct Work {
    pub(crate) cpu_us: f64,
    /// In both directions, without the overhead of TCP and TLS.
    pub(crate) network_bytes: f64,
    pub(crate) replicated_bytes: f64,
    pub(crate) scripts: f64,
}

impl Work {
    /// Returns the rates for the time that `during` takes, and the result of `during`.
    pub(crate) async fn rates<T>(testbed: &Testbed, during: impl Future<Output = T>) -> (Work, T) {
        let (before, began) = (Work::totals(testbed).await, Instant::now());
        let result = during.await;
        let spent = Work::totals(testbed).await.less(before);
        (spent.divided_by(began.elapsed().as_secs_f64()), result)
    }

    /// Returns the mean of the testbed's nodes. A group's sentinels count as a part of its node.
    async fn totals(testbed: &Testbed) -> Work {
        let mut sum = Work::default();
        for server in testbed.nodes().iter().chain(testbed.sentinels()) {
            let read = |name| or_unknown(info::number(server, "stats", name));
            sum.cpu_us += server.pid().map_or(f64::NAN, cpu_us);
            sum.network_bytes += read("total_net_input_bytes").await + read("total_net_output_bytes").await;
        }
        for node in testbed.nodes() {
            sum.replicated_bytes += or_unknown(info::number(node, "replication", "master_repl_offset")).await;
            sum.scripts += or_unknown(script_calls(node)).await;
        }
        sum.divided_by(testbed.nodes().len() as f64)
    }

    pub(crate) fn less(self, other: Work) -> Work {
        Work {
            cpu_us: self.cpu_us - other.cpu_us,
            network_bytes: self.network_bytes - other.network_bytes,
            replicated_bytes: self.replicated_bytes - other.replicated_bytes,
            scripts: self.scripts - other.scripts,
        }
    }

    pub(crate) fn divided_by(self, divisor: f64) -> Work {
        Work {
            cpu_us: self.cpu_us / divisor,
            network_bytes: self.network_bytes / divisor,
            replicated_bytes: self.replicated_bytes / divisor,
            scripts: self.scripts / divisor,
        }
    }

    /// Starts a row with the share of a core that these rates take.
    pub(crate) fn row(self, name: String) -> Row {
        let mut row = Row::new(name);
        row.show("% of a core", "cpu_percent", self.cpu_us / 1e4, 1);
        row
    }

    /// Returns a row with these rates for each of so many clients.
    pub(crate) fn row_for_each(self, name: String, clients: usize) -> Row {
        let (mut row, each) = (self.row(name), self.divided_by(clients as f64));
        row.show(
            "CPU ms a minute",
            "cpu_ms_per_minute",
            each.cpu_us * 60.0 / 1e3,
            1,
        );
        row.show("scripts a minute", "scripts_per_minute", each.scripts * 60.0, 0);
        let gigabytes = each.network_bytes * SECONDS_IN_A_MONTH / 1e9;
        row.show("GB a month", "gigabytes_per_month", gigabytes, 1);
        row
    }
}
