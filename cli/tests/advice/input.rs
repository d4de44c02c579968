//! Advice about URLs, options and settings.

mod library;
mod options;
mod urls;
