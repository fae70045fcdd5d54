//! The encoding of hash field TTLs in a backup, which decides which servers can load it.

use clap::{Args, ValueEnum};

use crate::rdb::FieldTtl;

/// Output options shared by `backup` and `salvage`.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct FormatOptions {
    /// Encoding of hash field TTLs, on which Redis and Valkey disagree
    #[arg(long, value_enum, default_value_t = Encoding::Redis, value_name = "ENCODING")]
    field_ttl: Encoding,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Encoding {
    /// Loads in Redis 7.4 or later; without field TTLs, in older versions too, and in Valkey
    Redis,
    /// Loads in Valkey 9 or later
    Valkey,
    /// Keep the fields without their TTLs; loads in Redis 5 or later (7.2 with streams) and Valkey
    Drop,
}

/// The counts of a finished file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Saved {
    pub(super) keys: u64,
    pub(super) hashes_with_field_ttls: u64,
    /// The oldest version of Redis that loads it, if it has no field TTLs.
    pub(super) oldest_redis: &'static str,
}

impl FormatOptions {
    pub(super) const REDIS: Self = Self { field_ttl: Encoding::Redis };

    pub(super) fn field_ttl(self) -> FieldTtl {
        match self.field_ttl {
            Encoding::Redis => FieldTtl::Redis,
            Encoding::Valkey => FieldTtl::Valkey,
            Encoding::Drop => FieldTtl::Drop,
        }
    }

    /// Says which servers load the file.
    pub(super) fn compatibility(self, saved: Saved) -> String {
        let redis = saved.oldest_redis;
        let everywhere = format!("the file loads in FlareDB, Redis {redis} or later, and Valkey");
        match (self.field_ttl, saved.hashes_with_field_ttls) {
            (Encoding::Valkey, _) => "the file loads in FlareDB and Valkey 9 or later".to_owned(),
            (_, 0) => everywhere,
            (Encoding::Drop, hashes) => {
                format!("dropped the field TTLs of {hashes} hashes; {everywhere}")
            }
            (Encoding::Redis, hashes) => format!(
                "{hashes} hashes have field TTLs, so the file loads only in FlareDB and Redis 7.4 \
                 or later; use --field-ttl valkey for Valkey 9, or --field-ttl drop for older \
                 servers"
            ),
        }
    }
}
