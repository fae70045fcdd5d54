//! The `[limits]` table. Omitted keys keep the engine's defaults.

use engine::Limits;
use serde::Deserialize;
use server_common::values::{optional_number, optional_size};

use super::values::overrides;

macro_rules! limits {
    ($($(#[$attribute:meta])* $key:ident => $field:ident: $type:ty, $parse:literal);+ $(;)?) => {
        /// Overrides of the default resource limits.
        #[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct LimitsEntry {
            $(
                $(#[$attribute])*
                #[serde(default, deserialize_with = $parse)]
                pub $key: Option<$type>,
            )+
        }

        impl LimitsEntry {
            /// Returns the default limits with these overrides applied.
            #[must_use]
            pub(crate) fn limits(&self) -> Limits {
                let mut limits = Limits::default();
                $(if let Some(value) = self.$key {
                    limits.$field = value;
                })+
                limits
            }

            /// Formats the overrides as `key=value` pairs.
            pub(super) fn describe(&self) -> String {
                let given = [$(self.$key.map(|value| (stringify!($key), value.to_string()))),+];
                overrides(given.into_iter().flatten())
            }
        }
    };
}

limits! {
    /// Client connections per node.
    connections_max => connections: usize, "optional_number";
    /// In-flight requests per client connection.
    connection_requests_max => connection_requests: usize, "optional_number";
    /// Bytes of in-flight requests per client connection.
    connection_bytes_max => connection_bytes: usize, "optional_size";
    /// Rate per core for throttled clients; 0 for no limit.
    throttle_bytes_per_second => throttle_bytes_per_second: u64, "optional_size";
    /// In-flight client requests per core.
    core_client_requests_max => client_requests: usize, "optional_number";
    /// Bytes of in-flight client requests per core.
    core_client_bytes_max => client_bytes: usize, "optional_size";
    /// Bytes of partially received commands per core.
    core_client_input_bytes_max => client_input_bytes: usize, "optional_size";
    /// Bytes of unsent replies per connection, above which the client is disconnected.
    connection_output_bytes_max => connection_output_bytes_max: usize, "optional_size";
    /// Bytes of unsent replies per core. From half of it, commands
    /// that may have large replies are refused, and slow readers may be disconnected.
    core_client_output_bytes_max => client_output_bytes: usize, "optional_size";
    /// Bytes of read replies per core and event loop iteration.
    read_reply_bytes_max => read_reply_bytes: usize, "optional_size";
    /// Bytes of uncommitted entries per group.
    group_uncommitted_bytes_max => group_uncommitted_bytes: usize, "optional_size";
    /// Bytes submitted to a core's WAL that are not yet durable.
    wal_pending_bytes_max => wal_pending_bytes: usize, "optional_size";
    /// Bytes queued for one peer, per core.
    peer_bytes_max => peer_bytes: usize, "optional_size";
    /// Maximum size of a snapshot file received from a peer, in bytes.
    snapshot_file_bytes_max => snapshot_file_bytes: u64, "optional_size";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_out_is_as_usual() {
        let given = "core_client_requests_max = 7\nsnapshot_file_bytes_max = 9";
        let given: LimitsEntry = toml::from_str(given).unwrap();
        let usual = Limits::default();
        let expected = Limits { client_requests: 7, snapshot_file_bytes: 9, ..usual.clone() };
        assert_eq!(given.limits(), expected);
        assert_eq!(given.describe(), "core_client_requests_max=7,snapshot_file_bytes_max=9");
        assert_eq!(LimitsEntry::default().limits(), usual);
        assert!(toml::from_str::<LimitsEntry>("core_client_request_max = 7").is_err());
    }
}
