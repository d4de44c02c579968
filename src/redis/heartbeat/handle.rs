//! A cheap, cloneable handle of one node, for the heartbeat and for operators' calls.

use std::sync::Arc;

use crate::node::NodeState;
use crate::redis::admin::change::ChangeScript;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;

/// A node's configuration and its request pipeline.
#[derive(Clone)]
pub(crate) struct NodeHandle {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) pipeline: Arc<Pipeline>,
}

impl NodeHandle {
    pub(super) fn address(&self) -> &Arc<str> {
        &self.endpoint.name
    }

    pub(super) fn is_connected(&self) -> bool {
        self.pipeline.link().is_some()
    }

    pub(super) fn has_connected_or_failed(&self) -> bool {
        self.is_connected() || matches!(self.pipeline.status(), NodeState::Down(_))
    }

    pub(crate) fn change_script(&self) -> ChangeScript {
        ChangeScript {
            pipeline: self.pipeline.clone(),
            prefix: self.endpoint.prefix.clone(),
        }
    }
}
