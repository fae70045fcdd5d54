//! The bulk frames of flow control. `PROTOCOL.md` has the layout.

use bytes::{Buf, Bytes, BytesMut};

use crate::bulk::{put, put_frame, tag};
use crate::error::{FrameError, RecordError};
use crate::frame::{self, FrameHeader, FrameKind};

/// The number of windows on a connection.
pub(super) const WINDOWS: usize = 2;
/// The number of frames that can be in fragments at the same time.
pub(super) const STREAMS: usize = 4;

pub(super) fn seal_fragment(stream: usize, data: &[u8], out: &mut Vec<u8>) {
    put_frame(out, |out| {
        put(out, &[tag::FRAGMENT, stream as u64]);
        out.extend_from_slice(data);
    });
}

pub(super) fn seal_probe(window: usize, offset: u64, out: &mut Vec<u8>) {
    put_frame(out, |out| put(out, &[tag::PROBE, window as u64, offset]));
}

pub(super) fn seal_acknowledgement(window: usize, offset: u64, out: &mut Vec<u8>) {
    put_frame(out, |out| put(out, &[tag::ACKNOWLEDGEMENT, window as u64, offset]));
}

/// The offsets of the latest probe and acknowledgement of each window.
#[derive(Debug, Default)]
pub(super) struct Signals {
    pub(super) probes: [Option<u64>; WINDOWS],
    pub(super) acknowledgements: [Option<u64>; WINDOWS],
}

/// The flow control frames that an inbox has received.
#[derive(Debug, Default)]
pub(crate) struct FlowInput {
    signals: Option<Signals>,
    /// The received part of each stream's frame.
    partial: [BytesMut; STREAMS],
}

impl FlowInput {
    /// Whether a frame belongs to flow control.
    #[inline]
    pub(crate) fn accepts(header: &FrameHeader, mut body: &[u8]) -> bool {
        (header.kind, header.records) == (FrameKind::Bulk, 1)
            && matches!(body.try_get_u64_le(), Ok(tag::FRAGMENT..=tag::ACKNOWLEDGEMENT))
    }

    /// Takes the body of such a frame. Returns the frame that a fragment completes.
    pub(crate) fn receive(
        &mut self,
        mut body: &[u8],
    ) -> Result<Option<(FrameHeader, Bytes)>, FrameError> {
        let malformed = RecordError::Length { kind: FrameKind::Bulk as u8 };
        let (kind, number) = (body.get_u64_le(), body.try_get_u64_le().or(Err(malformed))?);
        let number = usize::try_from(number).or(Err(malformed))?;
        if kind == tag::FRAGMENT {
            let partial = self.partial.get_mut(number).ok_or(malformed)?;
            partial.extend_from_slice(body);
            let Some(whole) = frame::take(partial)? else {
                let missing =
                    FrameHeader::read(partial)?.map(|it| it.frame_bytes() - partial.len());
                partial.reserve(missing.unwrap_or(0));
                return Ok(None);
            };
            let has_ended = std::mem::take(partial).is_empty();
            return if has_ended { Ok(Some(whole)) } else { Err(malformed.into()) };
        }
        let Signals { probes, acknowledgements } = self.signals.get_or_insert_default();
        let latest = if kind == tag::PROBE { probes } else { acknowledgements };
        let offset = u64::from_le_bytes(body.try_into().or(Err(malformed))?);
        *latest.get_mut(number).ok_or(malformed)? = Some(offset);
        Ok(None)
    }

    #[inline]
    pub(super) fn take_signals(&mut self) -> Option<Signals> {
        self.signals.take()
    }
}
