//! Advice of the commands and calls that take locks or change the nodes.
