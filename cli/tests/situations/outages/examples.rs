//! Single situations that are short enough for the gate.

use super::situation::{Caller, Outage, Phase, Situation, Transport};
use super::stage::assert_only_delays;

#[tokio::test]
async fn the_tool_sets_its_mark_after_a_reset_over_tls() {
    assert_only_delays(Situation {
        transport: Transport::Tls,
        ..Situation::new(Outage::Reset, Phase::SettingMark, Caller::Tool)
    })
    .await;
}

#[tokio::test]
async fn a_program_frees_its_lock_after_refused_connections() {
    assert_only_delays(Situation::new(Outage::Refused, Phase::Releasing, Caller::Program)).await;
}

#[tokio::test]
async fn a_program_sets_its_mark_after_refused_connections() {
    assert_only_delays(Situation::new(
        Outage::Refused,
        Phase::SettingMark,
        Caller::Program,
    ))
    .await;
}

#[tokio::test]
async fn the_tool_reads_its_mark_after_a_reset() {
    assert_only_delays(Situation::new(Outage::Reset, Phase::ReadingMark, Caller::Tool)).await;
}
