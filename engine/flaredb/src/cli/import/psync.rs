//! Decodes the reply to `PSYNC`: a status line, perhaps a snapshot, and then the stream. Decides
//! when and how far the stream is acknowledged. Pure.

use bytes::{Buf, BytesMut};

use super::checkpoint::Position;

/// The length of the random mark that ends a snapshot of unknown size.
const MARK_BYTES: usize = 40;
/// The end of the command by which a primary asks for an acknowledgement.
const GETACK: &[u8] = b"GETACK\r\n$1\r\n*\r\n";
/// After a read of this size, more input is probably waiting.
const LARGE_READ_BYTES: usize = 32 << 10;

/// Returns the offset to acknowledge when the stream is durable up to `synced`.
///
/// `FAILOVER` chooses a replica that has acknowledged the whole stream, so the last byte is left
/// out. `WAIT` is still satisfied, because it appends a `REPLCONF GETACK` to the stream.
pub(super) fn acknowledged(synced: u64) -> u64 {
    synced.saturating_sub(1)
}

/// Notices requests for an acknowledgement. One that two reads divide waits for the periodic one.
#[derive(Default)]
pub(super) struct AckRequests {
    is_pending: bool,
}

impl AckRequests {
    /// Returns whether to acknowledge after these bytes. A backlog shares one sync.
    pub(super) fn is_due_after(&mut self, bytes: &[u8]) -> bool {
        self.is_pending = self.is_pending || bytes.windows(GETACK.len()).any(|it| it == GETACK);
        let is_drained = bytes.len() < LARGE_READ_BYTES || bytes.ends_with(GETACK);
        is_drained && std::mem::take(&mut self.is_pending)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The stream continues at the requested offset, perhaps under a new replication ID.
    Continue(Position),
    /// A part of a snapshot.
    Snapshot(BytesMut),
    /// The snapshot is complete, and the stream starts here.
    SnapshotEnd(Position),
    Stream(BytesMut),
}

/// The part of the reply that comes next.
pub(super) enum Decoder {
    /// The status line, in reply to a request for the stream after this position.
    Status(Option<Position>),
    Header(Position),
    /// This many bytes of a snapshot from the source's disk.
    Sized(Position, usize),
    /// A diskless snapshot up to this mark. Nothing follows it before the first acknowledgement.
    Marked(Position, Vec<u8>),
    Stream,
}

impl Decoder {
    pub(super) fn is_streaming(&self) -> bool {
        matches!(self, Self::Stream)
    }

    /// Consumes the next event, if it is complete. An error is the source's unexpected line.
    pub(super) fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Event>, String> {
        loop {
            let (next, event) = match self {
                Self::Status(_) | Self::Header(_) => {
                    let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
                        return Ok(None);
                    };
                    let line = String::from_utf8_lossy(&input.split_to(end + 1)).trim().to_owned();
                    // The source sends empty lines while it prepares the snapshot.
                    if line.is_empty() {
                        continue;
                    }
                    self.after_line(&line).ok_or(line.trim_start_matches('-'))?
                }
                Self::Sized(start, 0) => (Self::Stream, Some(Event::SnapshotEnd(start.clone()))),
                _ if input.is_empty() => return Ok(None),
                Self::Sized(_, left) => {
                    let part = input.split_to(input.len().min(*left));
                    *left -= part.len();
                    return Ok(Some(Event::Snapshot(part)));
                }
                Self::Marked(start, mark) if input == mark => {
                    input.advance(MARK_BYTES);
                    (Self::Stream, Some(Event::SnapshotEnd(start.clone())))
                }
                Self::Marked(..) => {
                    let part = input.split_to(input.len().saturating_sub(MARK_BYTES));
                    return Ok((!part.is_empty()).then_some(Event::Snapshot(part)));
                }
                Self::Stream => return Ok(Some(Event::Stream(input.split()))),
            };
            *self = next;
            if event.is_some() {
                return Ok(event);
            }
        }
    }

    fn after_line(&self, line: &str) -> Option<(Self, Option<Event>)> {
        Some(match (self, &Vec::from_iter(line.split(' '))[..]) {
            (Self::Status(_), ["+FULLRESYNC", id, offset]) => {
                (Self::Header(Position::parse(id, offset)?), None)
            }
            (Self::Status(Some(asked)), ["+CONTINUE", id @ ..]) => {
                let position = Position::parse(id.first().unwrap_or(&asked.id()), "0")?;
                (Self::Stream, Some(Event::Continue(position.at(asked.offset()))))
            }
            (Self::Header(start), [header]) => match header.strip_prefix("$EOF:") {
                Some(mark) if mark.len() == MARK_BYTES => {
                    (Self::Marked(start.clone(), mark.into()), None)
                }
                _ => (Self::Sized(start.clone(), header.strip_prefix('$')?.parse().ok()?), None),
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a reply that arrives in reads of `size` bytes.
    fn decode(reply: &str, size: usize) -> Result<String, String> {
        let mut decoder = Decoder::Status(Position::parse("old", "7"));
        let (mut input, mut text) = (BytesMut::new(), String::new());
        for part in reply.as_bytes().chunks(size) {
            input.extend_from_slice(part);
            while let Some(event) = decoder.decode(&mut input)? {
                text += &match event {
                    Event::Snapshot(bytes) => bytes.escape_ascii().to_string().to_uppercase(),
                    Event::Stream(bytes) => bytes.escape_ascii().to_string(),
                    Event::Continue(at) | Event::SnapshotEnd(at) => {
                        format!("<{} {}>", at.id(), at.offset())
                    }
                };
            }
        }
        Ok(text)
    }

    #[test]
    fn a_request_is_answered_at_the_end_of_the_backlog() {
        let (mut requests, large) = (AckRequests::default(), &[0; LARGE_READ_BYTES][..]);
        let (first, last) = ([GETACK, large].concat(), [large, GETACK].concat());
        let due = [&first[..], large, b"x", b"x", &last].map(|read| requests.is_due_after(read));
        assert_eq!(due, [false, false, true, false, true]);
    }

    #[test]
    fn replies_decode_however_they_are_divided() {
        let mark = "m".repeat(MARK_BYTES);
        let diskless = format!("\n+FULLRESYNC new 9\r\n\n$EOF:{mark}\r\nrdb{mark}");
        for size in 1..130 {
            let sized = decode("+FULLRESYNC new 9\r\n\n\n$4\r\nrdb\nping", size);
            assert_eq!(sized.unwrap(), "RDB\\N<new 9>ping");
            assert_eq!(decode(&diskless, size).unwrap(), "RDB<new 9>");
            assert_eq!(decode("+CONTINUE new\r\nping", size).unwrap(), "<new 7>ping");
            assert_eq!(decode("+CONTINUE\r\n", size).unwrap(), "<old 7>");
            assert_eq!(decode("-LOADING wait\r\n", size).unwrap_err(), "LOADING wait");
            decode("+FULLRESYNC ../id 9\r\n", size).unwrap_err();
        }
    }
}
