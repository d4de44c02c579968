//! A cheap, cloneable handle of one node, for the heartbeat and for operators' calls.

use std::sync::Arc;

use crate::node::NodeState;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;

/// A node's configuration and its request pipeline.
#[derive(Clone)]
pub(crate) struct NodeHandle {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) pipeline: Arc<Pipeline>,
}

impl NodeHandle {
    pub(crate) fn address(&self) -> &Arc<str> {
        &self.endpoint.name
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.pipeline.link().is_some()
    }

    pub(crate) fn has_connected_or_failed(&self) -> bool {
        self.is_connected() || matches!(self.pipeline.status(), NodeState::Down(_))
    }
}
