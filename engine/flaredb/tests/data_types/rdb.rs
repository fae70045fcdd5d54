//! Collections in RDB files and DUMP payloads.
