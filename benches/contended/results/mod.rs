//! From records to figures, tables and charts.

pub(crate) mod charts;
pub(crate) mod figures;
pub(crate) mod tables;
