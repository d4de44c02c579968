//! Where a contender finds its servers.

use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(crate) redis: Vec<String>,
    pub(crate) postgres: Option<String>,
    pub(crate) etcd: Vec<String>,
}
