//! Rewrites the HTTP/2 `:authority` header before hyper parses it.
//!
//! Some etcd clients send invalid values such as `http://10.0.0.1:2379`. etcd ignores the header,
//! but hyper rejects the request. All other input passes through unchanged.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The HTTP/2 connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length, type, flags and stream.
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;
/// Longer frames pass through unchanged, and hyper rejects them.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Index of `:authority` in the HPACK static table (RFC 7541, appendix A).
const AUTHORITY: usize = 1;

/// The protocol detected on a connection.
enum Protocol {
    Unknown,
    /// HTTP/2, with the number of bytes left in the current frame.
    Http2(usize),
    Other,
}

/// A stream that replaces inbound `:authority` values with valid ones.
pub(crate) struct AuthorityRewriter<S> {
    stream: S,
    protocol: Protocol,
    buffer: BytesMut,
    /// Bytes of `buffer` that are ready for the reader.
    passed: usize,
}

impl<S> AuthorityRewriter<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, protocol: Protocol::Unknown, buffer: BytesMut::new(), passed: 0 }
    }

    /// Releases buffered bytes to the reader, holding back incomplete header frames.
    fn scan(&mut self) {
        loop {
            let buffer = &mut self.buffer[self.passed..];
            match &mut self.protocol {
                Protocol::Unknown if buffer.starts_with(PREFACE) => {
                    self.protocol = Protocol::Http2(PREFACE.len());
                }
                Protocol::Unknown if PREFACE.starts_with(buffer) => return,
                Protocol::Unknown => self.protocol = Protocol::Other,
                Protocol::Other => return self.passed = self.buffer.len(),
                Protocol::Http2(0) => {
                    let Some(head) = buffer.first_chunk::<HEAD_BYTES>() else { return };
                    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
                    let (kind, flags, end) = (head[3], head[4], HEAD_BYTES + length);
                    if kind == HEADERS && length <= FRAME_BYTES_MAX {
                        let Some(frame) = buffer.get_mut(HEAD_BYTES..end) else { return };
                        rename(frame, flags);
                    }
                    self.protocol = Protocol::Http2(end);
                }
                Protocol::Http2(left) => {
                    let part = buffer.len().min(*left);
                    (*left, self.passed) = (*left - part, self.passed + part);
                    if part == 0 {
                        return;
                    }
                }
            }
        }
    }
}

/// Overwrites a literal `:authority` with a plain value of the same encoded length. The decoded
/// original was at least as long, so every entry in the client's HPACK table stays in ours.
fn rename(frame: &mut [u8], flags: u8) {
    if let Some((length, name)) = authority(frame, flags) {
        // Clear the Huffman flag.
        frame[length] &= 0x7f;
        frame[name].fill(b'x');
    }
}

/// Returns the positions of the length and value of a literal `:authority`, if present.
fn authority(frame: &[u8], flags: u8) -> Option<(usize, Range<usize>)> {
    let padding = usize::from(flags & PADDED != 0);
    let mut at = padding + if flags & PRIORITY == 0 { 0 } else { 5 };
    loop {
        let first = *frame.get(at)?;
        // Indexed field, literal with indexing, table size update, or other literal.
        let bits = match first {
            0x80.. => 7,
            0x40.. => 6,
            0x20.. => 5,
            _ => 4,
        };
        let index = integer(frame, &mut at, bits)?;
        if matches!(first, 0x80.. | 0x20..0x40) {
            continue;
        }
        if index == 0 {
            text(frame, &mut at)?;
        }
        let length = at;
        let value = text(frame, &mut at)?;
        if index == AUTHORITY {
            return Some((length, value));
        }
    }
}

fn text(frame: &[u8], at: &mut usize) -> Option<Range<usize>> {
    let length = integer(frame, at, 7)?;
    let start = *at;
    *at = start.checked_add(length).filter(|end| *end <= frame.len())?;
    Some(start..*at)
}

/// Decodes an HPACK integer with a prefix of `bits` bits (RFC 7541, 5.1).
fn integer(frame: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let most = (1 << bits) - 1;
    let mut next = || {
        let byte = *frame.get(*at)?;
        *at += 1;
        Some(usize::from(byte))
    };
    let mut number = next()? & most;
    if number < most {
        return Some(number);
    }
    for place in 0..4 {
        let byte = next()?;
        number += (byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityRewriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.passed == 0 {
            match &mut this.protocol {
                Protocol::Other if this.buffer.is_empty() => {
                    return Pin::new(&mut this.stream).poll_read(cx, out);
                }
                // Read the rest of the frame directly into the caller's buffer.
                Protocol::Http2(left) if *left > 0 && this.buffer.is_empty() => {
                    let room = out.remaining().min(*left);
                    let mut part = ReadBuf::new(out.initialize_unfilled_to(room));
                    ready!(Pin::new(&mut this.stream).poll_read(cx, &mut part))?;
                    let read = part.filled().len();
                    *left -= read;
                    out.advance(read);
                    return Poll::Ready(Ok(()));
                }
                _ => {}
            }
            let mut bytes = [0; 8 << 10];
            let mut part = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut part))?;
            if part.filled().is_empty() {
                // End of input: release the truncated frame.
                this.protocol = Protocol::Other;
            }
            this.buffer.extend_from_slice(part.filled());
            this.scan();
        }
        let part = this.passed.min(out.remaining());
        out.put_slice(&this.buffer[..part]);
        this.buffer.advance(part);
        this.passed -= part;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityRewriter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives a few bytes at a time.
    struct Fragmented<'a>(&'a [u8], usize);

    impl AsyncRead for Fragmented<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let (part, rest) = self.0.split_at(self.1.min(self.0.len()).min(out.remaining()));
            out.put_slice(part);
            self.0 = rest;
            Poll::Ready(Ok(()))
        }
    }

    fn read(bytes: &[u8], torn: usize) -> Vec<u8> {
        let (mut stream, mut all) = (AuthorityRewriter::new(Fragmented(bytes, torn)), Vec::new());
        let mut cx = Context::from_waker(std::task::Waker::noop());
        loop {
            let mut part = [0; 50];
            let mut part = ReadBuf::new(&mut part);
            let polled = Pin::new(&mut stream).poll_read(&mut cx, &mut part);
            assert!(matches!(polled, Poll::Ready(Ok(()))));
            if part.filled().is_empty() {
                return all;
            }
            all.extend_from_slice(part.filled());
        }
    }

    fn frame(kind: u8, flags: u8, text: &[u8]) -> Vec<u8> {
        let length = (text.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], text].concat()
    }

    #[test]
    fn the_name_of_the_server_is_replaced_and_nothing_else() {
        let name = b"http://10.0.0.1:2379";
        let long = [b'/'; 300];
        // POST, a path of its own, a change of the table, then the name; packed or not.
        let headers = |length: &[u8], name: &[u8]| {
            let before = [&[0x83, 0x44, 2, b'/', b'a', 0x3f, 0xe1, 0x1f, 0x41], length].concat();
            [&before, name, &[0x40, 1, b'b', 1, b'c']].concat()
        };
        let stream = |parts: [&[u8]; 3]| {
            let padded = [&[2, 0, 0, 0, 0, 9], parts[2], &[0, 0]].concat();
            let frames = [
                frame(4, 0, &[0; 6]),
                frame(HEADERS, 4, parts[0]),
                frame(0, 1, &headers(&[20], name)),
                frame(HEADERS, 4, parts[1]),
                frame(HEADERS, 4 | PADDED | PRIORITY, &padded),
            ];
            [PREFACE, &frames.concat()].concat()
        };
        // Three hundred, as a length of seven bits and more.
        let (packed, plain) = ([0xff, 0xad, 0x01], [0x7f, 0xad, 0x01]);
        let buffer = [&headers(&[20], name)[..], &headers(&packed, &long), &headers(&[0x94], name)];
        let passed = [&[b'x'; 20][..], &[b'x'; 300]];
        let passed = [
            &headers(&[20], passed[0])[..],
            &headers(&plain, passed[1]),
            &headers(&[20], passed[0]),
        ];
        for torn in [1, 7, 100, 5000] {
            assert_eq!(read(&stream(buffer), torn), stream(passed), "{torn} bytes at a time");
        }
    }

    #[test]
    fn what_is_no_http_2_or_breaks_off_passes_as_it_is() {
        let cut = [PREFACE, &[0, 0, 9, HEADERS, 0, 0, 0, 0, 1, 0x41, 5]].concat();
        let nonsense = [PREFACE, &frame(HEADERS, 0xff, &[0xff; 40])].concat();
        for bytes in [&b"PRINT / HTTP/1.1\r\n"[..], b"", b"P", &cut, &nonsense] {
            assert_eq!(read(bytes, 3), bytes);
        }
    }
}
