//! Carries the mail between state machines by hand, in mailbox format 1.

use bytes::{Buf, Bytes};
use engine::StateMachine;

/// The prefix of FlareDB's packets, and the format.
const PREFIX: [u8; 3] = [1, 27, 1];

/// A packet for `to` with up to `bytes` of the mail of `from`, and the packet for `from` that
/// acknowledges it. `None` if there is no mail.
pub(crate) fn packets(
    sender: &impl StateMachine,
    from: u64,
    to: u64,
    bytes: usize,
) -> Option<[Bytes; 2]> {
    let mut encoded = Vec::new();
    sender.mailbox()?.encode(&mut encoded);
    let mut rest = &encoded[1..];
    for _ in 0..rest.get_u64_le() {
        let (peer, _closed) = (rest.get_u64_le(), rest.get_u8());
        let [(offset, outbox), (received, _)] = [(); 2].map(|()| {
            let (offset, length) = (rest.get_u64_le(), rest.get_u64_le());
            (offset, rest.copy_to_bytes(length as usize))
        });
        if peer == to && !outbox.is_empty() {
            let data = &outbox[..bytes.min(outbox.len())];
            let ack = packet([to, from, offset + data.len() as u64, 0], &[]);
            return Some([packet([from, to, received, offset], data), ack]);
        }
    }
    None
}

fn packet(header: [u64; 4], data: &[u8]) -> Bytes {
    [&PREFIX, header.map(u64::to_le_bytes).as_flattened(), data].concat().into()
}
