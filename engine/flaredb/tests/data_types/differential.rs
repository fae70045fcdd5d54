//! Compares random commands with Redis.
