//! The front end that the replicated and the unreplicated server share: a task per connection.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use futures_lite::future::BoxedLocal;
use futures_lite::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::load::{Reply, command, parse};

const READ_BYTES: usize = 32 << 10;

/// The encoded reply to a request that is already running.
pub(super) type PendingReply = BoxedLocal<io::Result<Vec<u8>>>;

/// Arguments of both servers.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// Address on which to accept clients.
    #[arg(long)]
    pub(super) listen: SocketAddr,
    /// Data directory.
    #[arg(long)]
    pub(super) dir: PathBuf,
    /// Size of the database's cache, in bytes.
    #[arg(long)]
    pub(super) cache_bytes: u64,
}

/// Serves one connection. The requests of a pipeline run concurrently, as gRPC calls do.
/// `submit` returns `None` for an invalid command, which closes the connection.
pub(super) async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    submit: impl Fn(Reply) -> Option<PendingReply>,
) -> io::Result<()> {
    let (mut chunk, mut input, mut replies) = (vec![0; READ_BYTES], Vec::new(), Vec::new());
    while let read @ 1.. = stream.read(&mut chunk).await? {
        input.extend_from_slice(&chunk[..read]);
        while let Some((command, length)) = parse(&input, 0).map_err(io::Error::other)? {
            input.drain(..length);
            replies.push(submit(command).ok_or(io::ErrorKind::InvalidData)?);
        }
        for reply in replies.drain(..) {
            let reply = reply.await.unwrap_or_else(|error| format!("-{error}\r\n").into());
            stream.write_all(&reply).await?;
        }
    }
    Ok(())
}

/// Returns the reply to a request, whose result `encode` encodes.
pub(super) fn reply<T, E: ToString>(
    pending: impl Future<Output = Result<T, E>> + 'static,
    encode: impl FnOnce(T) -> Vec<u8> + 'static,
) -> PendingReply {
    Box::pin(async { pending.await.map(encode).map_err(|it| io::Error::other(it.to_string())) })
}

/// Encodes keys and their values as a reply.
pub(super) fn encode<'a>(records: impl IntoIterator<Item = [&'a [u8]; 2]>) -> Vec<u8> {
    const FRAMING_BYTES: usize = 16;
    let words = Vec::from_iter(records.into_iter().flatten());
    let mut reply = Vec::with_capacity(words.iter().map(|it| it.len() + FRAMING_BYTES).sum());
    command(&words, &mut reply);
    reply
}
