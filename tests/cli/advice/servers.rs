//! Advice about servers and their rights.
