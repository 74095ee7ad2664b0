//! Tests the reading of files.
