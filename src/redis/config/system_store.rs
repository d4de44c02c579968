//! The system's certificate authorities, which a client loads at most once (T19).

#[cfg(feature = "_tls")]
use std::sync::{Arc, OnceLock};

#[cfg(feature = "_tls")]
use crate::redis::wire::tls::{Authorities, TlsError};

/// The system's store as one client sees it. Clones share the loaded certificates.
#[derive(Clone, Default)]
pub(crate) struct SystemStore {
    #[cfg(feature = "_tls")]
    loaded: Arc<OnceLock<Result<Authorities, TlsError>>>,
}

#[cfg(feature = "_tls")]
impl SystemStore {
    /// Returns the store's authorities. The first call loads them, which blocks.
    pub(super) fn authorities(&self) -> Result<Authorities, TlsError> {
        self.loaded.get_or_init(Authorities::of_system).clone()
    }
}
