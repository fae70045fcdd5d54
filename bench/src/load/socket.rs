//! Client sockets.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::error::{BenchError, Context};

/// Connects with `TCP_NODELAY`. The timeout also applies to each read.
pub(crate) fn connect(address: SocketAddr, timeout: Duration) -> Result<TcpStream, BenchError> {
    let stream = TcpStream::connect_timeout(&address, timeout)
        .context(format!("connecting to {address}"))?;
    stream.set_nodelay(true).context("setting TCP_NODELAY")?;
    stream.set_read_timeout(Some(timeout)).context("setting the read timeout")?;
    Ok(stream)
}

/// Waits for more bytes, and appends them to `input`.
pub(super) fn receive(stream: &mut TcpStream, input: &mut Vec<u8>) -> Result<(), BenchError> {
    // An incomplete reply is parsed again after each read, so reads grow with it.
    let filled = input.len();
    input.resize(filled + filled.max(16 << 10), 0);
    let read = stream.read(&mut input[filled..]).context("waiting for a reply")?;
    input.truncate(filled + read);
    if read == 0 {
        return Err(BenchError::Reply("the connection was closed".to_owned()));
    }
    Ok(())
}
