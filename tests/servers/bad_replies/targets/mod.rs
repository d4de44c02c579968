//! The targets, as functions of bytes. The suite runs them over a corpus and its mutations. `scripts/trials/fuzz` runs them, too.

mod bytes;
pub(crate) mod corpus;
pub(crate) mod decoder;
pub(crate) mod forgery;
pub(crate) mod lying_proxy;
pub(crate) mod names;
pub(crate) mod options;
pub(crate) mod plain;
mod recorder;
pub(crate) mod replies;
pub(crate) mod resp;
pub(crate) mod urls;
