//! The budgets of a node in its file: whatever is left out is as the engine has it.

use engine::Limits;
use serde::Deserialize;

macro_rules! limits {
    ($($(#[$doc:meta])* $key:ident => $field:ident: $type:ty),+ $(,)?) => {
        /// Budgets that differ from the usual ones.
        #[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
        #[serde(deny_unknown_fields)]
        pub struct LimitsEntry {
            $($(#[$doc])* pub $key: Option<$type>,)+
        }

        impl LimitsEntry {
            /// All budgets, these among them.
            #[must_use]
            pub fn limits(&self) -> Limits {
                let mut limits = Limits::default();
                $(if let Some(value) = self.$key {
                    limits.$field = value;
                })+
                limits
            }

            /// These, as words.
            pub(super) fn describe(&self) -> String {
                let given = [$(self.$key.map(|value| format!("{}={value}", stringify!($key)))),+];
                let given: Vec<String> = given.into_iter().flatten().collect();
                if given.is_empty() { "(usual)".to_owned() } else { given.join(",") }
            }
        }
    };
}

limits! {
    /// Client connections of the node.
    connections_max => connections: usize,
    /// Requests under way of one client connection.
    connection_requests_max => connection_requests: usize,
    /// Bytes of these requests.
    connection_bytes_max => connection_bytes: usize,
    /// What a core takes from connections that flood while others ask; 0 for no limit.
    flood_bytes_per_second => flood_bytes_per_second: u64,
    /// Requests under way of all clients of a core.
    door_requests_max => door_requests: usize,
    /// Bytes of these requests.
    door_bytes_max => door_bytes: usize,
    /// Bytes of commands that have come in part only, per core.
    door_input_bytes_max => door_input_bytes: usize,
    /// Answers that one client has not taken, in bytes, beyond which it is cut off.
    connection_output_bytes_max => connection_output_bytes_max: usize,
    /// The same of all clients of a core, beyond which those are cut off that have taken least.
    door_output_bytes_max => door_output_bytes: usize,
    /// Answers to reads that a core gives at once, in bytes; reads beyond are refused.
    answer_bytes_max => answer_bytes: usize,
    /// Payload of a group that is not committed, in bytes.
    group_uncommitted_bytes_max => group_uncommitted_bytes: usize,
    /// Bytes on their way to the log of a core.
    log_fill_bytes_max => log_fill_bytes: usize,
    /// Bytes that wait for one peer, per core.
    peer_bytes_max => peer_bytes: usize,
    /// The longest file of a snapshot that is taken from a peer, in bytes.
    snapshot_file_bytes_max => snapshot_file_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_out_is_as_usual() {
        let given = "door_requests_max = 7\nsnapshot_file_bytes_max = 9";
        let given: LimitsEntry = toml::from_str(given).unwrap();
        let usual = Limits::default();
        let expected = Limits { door_requests: 7, snapshot_file_bytes: 9, ..usual.clone() };
        assert_eq!(given.limits(), expected);
        assert_eq!(given.describe(), "door_requests_max=7,snapshot_file_bytes_max=9");
        assert_eq!(LimitsEntry::default().limits(), usual);
        assert!(toml::from_str::<LimitsEntry>("door_request_max = 7").is_err());
    }
}
