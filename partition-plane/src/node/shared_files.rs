//! The files that all partitions of a node share, so that thousands of partitions need only one
//! write and one sync.
//!
//! - `row_file`: a file with one small row for each partition.
//! - `rows`: the rows of the three files of that kind: the registry, and two files of views.
//! - `tail_log`: the log of the small ops whose flush is deferred.
//! - `bundle`: all four files as one value.

pub(crate) mod bundle;
pub(crate) mod row_file;
pub(crate) mod rows;
pub(crate) mod tail_log;
