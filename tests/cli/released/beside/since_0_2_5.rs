//! What 0.2.5 has added, used by each release since and by today's tool together.

use super::{Release, both_ways};
use crate::ageing::remains::{self, WEEK_MS};

for_each_release![since V0_2_5: copied_marks_count];

async fn copied_marks_count(release: Release) {
    both_ways(release, 3, async |one, other, testbed| {
        let source = &testbed.nodes()[0];
        remains::events(source, "job", 1, WEEK_MS).await;
        one.ends("members copy-marks", 0).await;
        remains::evict_marks(source).await;
        other.ends("run --once-for=event-1 job -- false", 0).await;
    })
    .await;
}
