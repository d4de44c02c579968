//! Deprecated names from version 0.1, which `Node` implementations written for that version use.
//!
//! Those implementations also need the edits that `docs/reference/upgrading.md` lists.
#![allow(deprecated)]

use crate::node::{Announcement, Listener, OwnerToken, ReleaseKind, ReleaseNotice};

/// The name of `ReleaseKind` in 0.1.
#[deprecated(since = "0.2.1", note = "use simulation::ReleaseKind")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// `ReleaseKind::Free`.
    Free,
    /// `ReleaseKind::HandedOver`.
    PassedOn,
    /// `ReleaseKind::Abandoned`.
    GivenBack,
}

#[doc(hidden)]
impl Listener {
    #[deprecated(since = "0.2.1", note = "use subscribed")]
    pub fn listening(&self) {
        self.subscribed();
    }

    #[deprecated(since = "0.2.1", note = "use unsubscribed")]
    pub fn deaf(&self) {
        self.unsubscribed();
    }

    #[deprecated(since = "0.2.1", note = "use announced")]
    pub fn released(&self, owner: OwnerToken, news: News) {
        let kind = match news {
            News::Free => ReleaseKind::Free,
            News::PassedOn => ReleaseKind::HandedOver,
            News::GivenBack => ReleaseKind::Abandoned,
        };
        self.announced(Announcement::Release(owner, ReleaseNotice::anonymous(kind)));
    }
}
