//! The documents of the folder `docs/`.

/// Replaces the image of a chart. rustdoc copies no files, so the charts are at the end of the page.
macro_rules! elsewhere {
    () => {
        "data:image/svg+xml,%3Csvg%20xmlns='http://www.w3.org/2000/svg'%20width='400'%20height='30'%3E%3Crect%20width='400'%20height='30'%20fill='white'/%3E%3Ctext%20x='8'%20y='20'%20font-family='sans-serif'%20font-size='14'%3EThe%20chart%20is%20at%20the%20end%20of%20this%20page.%3C/text%3E%3C/svg%3E"
    };
}

/// Embeds a chart in the page. A `pre`, because no other element may contain empty lines.
macro_rules! chart {
    ($file:literal) => {
        concat!(
            "<pre style=\"white-space: normal; padding: 0; overflow-x: auto\">\n",
            include_str!(concat!("../docs/benchmarks/", $file, ".svg")),
            "\n</pre>\n"
        )
    };
}

#[doc = include_str!("../docs/benchmarks.md")]
pub mod benchmarks {
    // The first definition of a link counts. The pages' own definitions lead to files, which rustdoc does not copy.
    #[doc = "[composite.json]: #method"]
    #[doc = concat!("[composite]: ", elsewhere!())]
    #[doc = "[charts]: #charts\n\n"]
    #[doc = include_str!("../docs/benchmarks/composite.md")]
    #[doc = "\n## Charts\n"]
    #[doc = chart!("composite")]
    pub mod composite {}
    #[doc = "[contended.json]: #method"]
    #[doc = concat!("[contended-gap]: ", elsewhere!())]
    #[doc = concat!("[contended-wait]: ", elsewhere!())]
    #[doc = concat!("[contended-grants]: ", elsewhere!())]
    #[doc = "[charts]: #charts\n\n"]
    #[doc = include_str!("../docs/benchmarks/contended.md")]
    #[doc = "\n## Charts\n"]
    #[doc = chart!("contended-gap")]
    #[doc = chart!("contended-wait")]
    #[doc = chart!("contended-grants")]
    pub mod contended {}
    #[doc = "[partitions.json]: #method\n\n"]
    #[doc = include_str!("../docs/benchmarks/partitions.md")]
    pub mod partitions {}
    #[doc = "[uncontended.json]: #method"]
    #[doc = "[threads.json]: #method"]
    #[doc = concat!("[growth]: ", elsewhere!())]
    #[doc = "[charts]: #charts\n\n"]
    #[doc = include_str!("../docs/benchmarks/uncontended.md")]
    #[doc = "\n## Charts\n"]
    #[doc = chart!("growth")]
    pub mod uncontended {}
}
#[doc = include_str!("../docs/deployments.md")]
pub mod deployments {}
#[doc = include_str!("../docs/design/README.md")]
pub mod design {
    #[doc = include_str!("../docs/design/acquiring.md")]
    pub mod acquiring {}
    #[doc = include_str!("../docs/design/changes.md")]
    pub mod changes {}
    #[doc = include_str!("../docs/design/composite.md")]
    pub mod composite {}
    #[doc = include_str!("../docs/design/connections.md")]
    pub mod connections {}
    #[doc = include_str!("../docs/design/data-loss.md")]
    pub mod data_loss {}
    #[doc = include_str!("../docs/design/fencing.md")]
    pub mod fencing {}
    #[doc = include_str!("../docs/design/glossary.md")]
    pub mod glossary {}
    #[doc = include_str!("../docs/design/groups.md")]
    pub mod groups {}
    #[doc = include_str!("../docs/design/holders.md")]
    pub mod holders {}
    #[doc = include_str!("../docs/design/leases.md")]
    pub mod leases {}
    #[doc = include_str!("../docs/design/fail-overs.md")]
    pub mod fail_overs {}
    #[doc = include_str!("../docs/design/waiting.md")]
    pub mod waiting {}
    #[doc = include_str!("../docs/design/walk.md")]
    pub mod walk {}
}
#[doc = include_str!("../docs/failures.md")]
pub mod failures {}
#[doc = include_str!("../docs/formats.md")]
pub mod formats {}
#[doc = include_str!("../docs/guarantees.md")]
pub mod guarantees {}
#[doc = include_str!("../docs/library.md")]
pub mod library {}
#[doc = include_str!("../docs/logging.md")]
pub mod logging {}
#[doc = include_str!("../docs/metrics.md")]
pub mod metrics {}
#[doc = include_str!("../docs/operating/README.md")]
pub mod operating {
    #[doc = include_str!("../docs/operating/changing.md")]
    pub mod changing {}
    #[doc = include_str!("../docs/operating/messages.md")]
    pub mod messages {}
    #[doc = include_str!("../docs/operating/restarts.md")]
    pub mod restarts {}
}
#[doc = include_str!("../docs/recipes.md")]
pub mod recipes {}
#[doc = include_str!("../docs/stores.md")]
pub mod stores {}
#[doc = include_str!("../docs/testing.md")]
pub mod testing {}
#[doc = include_str!("../docs/tool/README.md")]
pub mod tool {
    #[doc = include_str!("../docs/tool/bench.md")]
    pub mod bench {}
    #[doc = include_str!("../docs/tool/doctor.md")]
    pub mod doctor {}
    #[doc = include_str!("../docs/tool/inspecting.md")]
    pub mod inspecting {}
    #[doc = include_str!("../docs/tool/json.md")]
    pub mod json {}
    #[doc = include_str!("../docs/tool/options.md")]
    pub mod options {}
    #[doc = include_str!("../docs/tool/running.md")]
    pub mod running {}
    #[doc = include_str!("../docs/tool/scheduled.md")]
    pub mod scheduled {}
}
#[doc = include_str!("../docs/upgrading.md")]
pub mod upgrading {}
