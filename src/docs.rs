//! The manual: the pages of the folder `docs/`.
//!
//! # In the repository
//!
//! These pages are only in the repository and in the crate's source package:
//!
//! | page | answers |
//! |---|---|
//! | `docs/design/README.md` | How does quorlock work, and why is it sound? |
//! | `docs/reference/benchmarks/README.md` | How fast and how fair is the lock, beside others? |
//! | `docs/design/testing.md` | Which tests show that? |

/// Points a page's links with these labels to the list above. The first definition of a link counts, so this precedes the page.
macro_rules! in_repository {
    ($($label:literal),+) => {
        concat!($("[", $label, "]: crate::docs#in-the-repository\n",)+ "\n")
    };
}

#[doc = in_repository!("benchmarks-partitions", "design-fail-overs", "design-fail-overs-limits")]
#[doc = include_str!("../docs/reference/deployments.md")]
pub mod deployments {}
#[doc = include_str!("../docs/reference/development.md")]
pub mod development {}
#[doc = in_repository!("design-changes", "testing")]
#[doc = include_str!("../docs/design/failures.md")]
pub mod failures {}
#[doc = in_repository!("design-changes", "design-data-loss", "design-holders")]
#[doc = include_str!("../docs/reference/formats.md")]
pub mod formats {}
#[doc = in_repository!("design", "design-fencing", "design-waiting")]
#[doc = include_str!("../docs/guarantees.md")]
pub mod guarantees {}
#[doc = include_str!("../docs/library.md")]
pub mod library {}
#[doc = include_str!("../docs/reference/logging.md")]
pub mod logging {}
#[doc = include_str!("../docs/reference/metrics.md")]
pub mod metrics {}
#[doc = include_str!("../docs/reference/moving.md")]
pub mod moving {}
#[doc = include_str!("../docs/reference/nodes.md")]
pub mod operating {
    #[doc = include_str!("../docs/reference/changing.md")]
    pub mod changing {}
    #[doc = include_str!("../docs/reference/kubernetes.md")]
    pub mod kubernetes {}
    #[doc = include_str!("../docs/reference/messages.md")]
    pub mod messages {}
    #[doc = include_str!("../docs/reference/restarts.md")]
    pub mod restarts {}
}
#[doc = include_str!("../docs/reference/tool/recipes.md")]
pub mod recipes {}
#[doc = include_str!("../docs/reference/stores.md")]
pub mod stores {}
#[doc = include_str!("../docs/reference/tool/settings.md")]
pub mod tool {
    #[doc = include_str!("../docs/reference/tool/bench.md")]
    pub mod bench {}
    #[doc = include_str!("../docs/reference/tool/doctor.md")]
    pub mod doctor {}
    #[doc = include_str!("../docs/reference/tool/inspecting.md")]
    pub mod inspecting {}
    #[doc = include_str!("../docs/reference/tool/json.md")]
    pub mod json {}
    #[doc = include_str!("../docs/reference/tool/options.md")]
    pub mod options {}
    #[doc = include_str!("../docs/reference/tool/running.md")]
    pub mod running {}
    #[doc = include_str!("../docs/reference/tool/scheduled.md")]
    pub mod scheduled {}
}
#[doc = include_str!("../docs/reference/upgrading.md")]
pub mod upgrading {}

/// The pages that the rustdoc leaves out. Their Rust blocks are tested all the same.
#[cfg(doctest)]
mod repository {
    #[doc = include_str!("../docs/reference/benchmarks/README.md")]
    mod benchmarks {
        #[doc = include_str!("../docs/reference/benchmarks/composite.md")]
        mod composite {}
        #[doc = include_str!("../docs/reference/benchmarks/fleet.md")]
        mod fleet {}
        #[doc = include_str!("../docs/reference/benchmarks/contended.md")]
        mod contended {}
        #[doc = include_str!("../docs/reference/benchmarks/partitions.md")]
        mod partitions {}
        #[doc = include_str!("../docs/reference/benchmarks/uncontended.md")]
        mod uncontended {}
    }
    #[doc = include_str!("../docs/design/README.md")]
    mod design {
        #[doc = include_str!("../docs/design/acquiring.md")]
        mod acquiring {}
        #[doc = include_str!("../docs/design/changes.md")]
        mod changes {}
        #[doc = include_str!("../docs/design/composite.md")]
        mod composite {}
        #[doc = include_str!("../docs/design/connections.md")]
        mod connections {}
        #[doc = include_str!("../docs/design/data-loss.md")]
        mod data_loss {}
        #[doc = include_str!("../docs/design/fencing.md")]
        mod fencing {}
        #[doc = include_str!("../docs/design/glossary.md")]
        mod glossary {}
        #[doc = include_str!("../docs/design/groups.md")]
        mod groups {}
        #[doc = include_str!("../docs/design/holders.md")]
        mod holders {}
        #[doc = include_str!("../docs/design/leases.md")]
        mod leases {}
        #[doc = include_str!("../docs/design/fail-overs.md")]
        mod fail_overs {}
        #[doc = include_str!("../docs/design/waiting.md")]
        mod waiting {}
        #[doc = include_str!("../docs/design/walk.md")]
        mod walk {}
    }
    #[doc = include_str!("../docs/design/testing.md")]
    mod testing {}
}
