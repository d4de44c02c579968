//! Round trips bound the answer to a split vote, not the TTL. The request timeout here is six minutes, far beyond the tests' patience.

use super::answers::{Answer, HELD, Outcome, UNAVAILABLE};
use super::situation::Situation;
use super::stage::play;
use crate::support::PATIENCE;

async fn outcomes(situation: Situation) -> Vec<Outcome> {
    play(env!("CARGO_BIN_EXE_quorlock"), &situation, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_sites_runs_the_job_and_the_other_gives_up() {
    for outcome in outcomes(Situation::two_sites()).await {
        assert_eq!(outcome.answers, [Answer::Ran, HELD], "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_node_outvotes_a_stale_key() {
    for outcome in outcomes(Situation::stale_key_and_distant_node()).await {
        assert_eq!(outcome.answers, [Answer::Ran], "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wait_reports_a_lasting_split_before_the_request_timeout() {
    for outcome in outcomes(Situation::stale_key_and_node_down()).await {
        assert_eq!(outcome.answers, [UNAVAILABLE], "{outcome:?}");
        assert!(outcome.said.contains("may be free"), "{outcome:?}");
    }
}
