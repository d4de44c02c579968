//! Advice about URLs, options and settings.
