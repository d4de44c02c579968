//! What the operators' commands share: the states of nodes (`node_states.rs`), locks (`lock_text.rs`) and elections (`election.rs`).
//!
//! `surveyor.rs` gathers them for `top` and `exporter`. `breaking.rs` takes a lock away, for `break` and `top`.

pub(crate) mod breaking;
pub(crate) mod election;
pub(crate) mod lock_text;
pub(crate) mod marks;
pub(crate) mod node_states;
pub(crate) mod periods;
pub(crate) mod surveyor;
