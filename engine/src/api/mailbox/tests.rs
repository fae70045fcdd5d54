//! Tests of the packets and the encoding of a mailbox.

use super::*;

const A: GroupId = GroupId(1);
const B: GroupId = GroupId(2);

fn pair() -> (Mailbox, Mailbox) {
    let mut a = Mailbox::new(A, b"M");
    for message in ["first", "", "third"] {
        a.send(B, message.as_bytes()).unwrap();
    }
    (a, Mailbox::new(B, b"M"))
}

fn apply(mailbox: &mut Mailbox, packet: &[u8]) -> Vec<Bytes> {
    let peeked = Vec::from_iter(mailbox.peek(&packet.to_vec().into()).unwrap_or_default());
    let received = Vec::from_iter(mailbox.receive(packet, &mut Vec::new()).unwrap());
    assert_eq!(peeked, received);
    received.into_iter().map(|(_, message)| message).collect()
}

#[test]
fn gaps_overlaps_and_duplicates_deliver_each_message_once() {
    for data_bytes in 1..25 {
        let ((a, mut b), mut delivered) = (pair(), Vec::new());
        let end = a.unacknowledged(B).end;
        for step in 1..=end * end {
            let packet = a.data_packet(B, step * 7 % end, 1 + HEADER_BYTES + data_bytes);
            delivered.extend(apply(&mut b, &packet));
        }
        assert_eq!(delivered, ["first", "", "third"], "{data_bytes} bytes per packet");
    }
}

#[test]
fn return_mail_and_acknowledgements_trim_the_outbox() {
    let (mut a, mut b) = pair();
    apply(&mut b, &a.data_packet(B, 0, 1 + HEADER_BYTES + 9));
    b.send(A, b"back").unwrap();
    assert_eq!(apply(&mut a, &b.data_packet(A, 0, 99)), ["back"]);
    for (offset, pending) in [(3, 13), (23, 13), (22, 0)] {
        let packet = a.ack_packet(B, offset);
        apply(&mut a, &packet);
        assert_eq!(a.pending_bytes(), pending, "acknowledged {offset}");
    }
}

#[test]
fn other_generations_closed_channels_and_short_packets_deliver_nothing() {
    let (mut a, mut b) = pair();
    let packet = a.data_packet(B, 0, 99);
    assert!(apply(&mut Mailbox::new(B.next_generation().unwrap(), b"M"), &packet).is_empty());
    assert!((1..=HEADER_BYTES).all(|end| apply(&mut b, &packet[..end]).is_empty()));
    assert!(b.receive(b"other", &mut Vec::new()).is_none());
    b.close(A);
    assert!(apply(&mut b, &packet).is_empty());
    let long = vec![0; Mailbox::MESSAGE_BYTES_MAX + 1];
    assert_eq!(a.send(B, &long), Err(MailError::TooLarge(long.len())));
    a.close(B);
    assert_eq!((a.send(B, b""), a.pending_bytes()), (Err(MailError::Closed(B)), 0));
}

#[test]
fn the_packet_and_snapshot_formats_do_not_change() {
    let (a, mut b) = pair();
    let words = |words: &[u64]| Vec::from_iter(words.iter().flat_map(|w| w.to_le_bytes()));
    let packet = a.data_packet(B, 0, 1 + HEADER_BYTES + 5);
    assert_eq!(packet, [b"M\x01", &words(&[1, 2, 0, 0])[..], b"\x05\0\0\0f"].concat());
    apply(&mut b, &packet);
    b.send(A, b"x").unwrap();
    let mut bytes = Vec::new();
    b.encode(&mut bytes);
    let (peer, outbox, inbox) = (words(&[1, 1]), words(&[0, 5]), words(&[5, 5]));
    assert_eq!(
        bytes,
        [b"\x01", &peer[..], b"\0", &outbox, b"\x01\0\0\0x", &inbox, b"\x05\0\0\0f"].concat()
    );

    let mut restored = Mailbox::new(B, b"M");
    assert!((0..bytes.len()).all(|end| restored.restore(&bytes[..end]).is_err()));
    assert_ne!(restored.digest(), b.digest());
    bytes.push(7);
    assert_eq!(restored.restore(&bytes), Ok(&[7][..]));
    assert_eq!(restored, b);
}
