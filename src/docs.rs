#![doc = include_str!("../docs/README.md")]
#![doc = concat!("<script data-page=\"../docs/README.md\">\n", include_str!("../docs/links.js"), "</script>")]

/// Returns a page, with the script that points its links at other pages of the rustdoc. So the modules must mirror the directories.
macro_rules! text {
    ($file:literal) => {
        concat!(
            include_str!($file),
            concat!("\n<script data-page=\"", $file, "\">\n"),
            include_str!("../docs/links.js"),
            "</script>"
        )
    };
}

macro_rules! page {
    ($name:ident, $file:literal) => {
        #[doc = text!($file)]
        pub mod $name {}
    };
}

#[cfg(doctest)]
page!(readme, "../README.md");
page!(guarantees, "../docs/guarantees.md");
page!(library, "../docs/library.md");
page!(one_server, "../docs/one-server.md");
page!(production, "../docs/production.md");
page!(tool, "../docs/tool.md");
page!(troubleshooting, "../docs/troubleshooting.md");

/// Pages to look things up in.
pub mod reference {
    page!(benchmarks, "../docs/reference/benchmarks/README.md");
    page!(changing, "../docs/reference/changing.md");
    page!(cooperating, "../docs/reference/cooperating.md");
    page!(deployments, "../docs/reference/deployments.md");
    page!(development, "../docs/reference/development.md");
    page!(formats, "../docs/reference/formats.md");
    page!(kubernetes, "../docs/reference/kubernetes.md");
    page!(library_details, "../docs/reference/library-details.md");
    page!(logging, "../docs/reference/logging.md");
    page!(metrics, "../docs/reference/metrics.md");
    page!(moving, "../docs/reference/moving.md");
    page!(nodes, "../docs/reference/nodes.md");
    page!(once, "../docs/reference/once.md");
    page!(redlock, "../docs/reference/redlock.md");
    page!(restarts, "../docs/reference/restarts.md");
    page!(stores, "../docs/reference/stores.md");
    page!(upgrading, "../docs/reference/upgrading.md");

    /// The tool's commands, options and output.
    pub mod tool {
        page!(doctor, "../docs/reference/tool/doctor.md");
        page!(inspecting, "../docs/reference/tool/inspecting.md");
        page!(json, "../docs/reference/tool/json.md");
        page!(options, "../docs/reference/tool/options.md");
        page!(recipes, "../docs/reference/tool/recipes.md");
        page!(running, "../docs/reference/tool/running.md");
        page!(scheduled, "../docs/reference/tool/scheduled.md");
        page!(settings, "../docs/reference/tool/settings.md");
    }
}

#[doc = text!("../docs/design/README.md")]
pub mod design {
    page!(acquiring, "../docs/design/acquiring.md");
    page!(changes, "../docs/design/changes.md");
    page!(composite, "../docs/design/composite.md");
    page!(connections, "../docs/design/connections.md");
    page!(data_loss, "../docs/design/data-loss.md");
    page!(encodings, "../docs/design/encodings.md");
    page!(fail_overs, "../docs/design/fail-overs.md");
    page!(failures, "../docs/design/failures.md");
    page!(fencing, "../docs/design/fencing.md");
    page!(glossary, "../docs/design/glossary.md");
    page!(groups, "../docs/design/groups.md");
    page!(holders, "../docs/design/holders.md");
    page!(leases, "../docs/design/leases.md");
    page!(overload, "../docs/design/overload.md");
    page!(parking, "../docs/design/parking.md");
    page!(testing, "../docs/design/testing.md");
    page!(waiting, "../docs/design/waiting.md");
    page!(walk, "../docs/design/walk.md");
}
