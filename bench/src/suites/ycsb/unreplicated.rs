//! The child process that serves the database without replication. One thread serves the clients
//! and reads, and another commits the writes that have arrived since its last commit.

use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::{future, io, iter, thread};

use engine::glommio::net::TcpListener;
use engine::glommio::{self, LocalExecutorBuilder};
use ranges::storage::Pair;

use super::database::Database;
use super::server::{PendingReply, ServerArgs, encode, serve};
use crate::error::{BenchError, Context};
use crate::load::{Request, decode_request};

/// glommio's minimum. It counts as locked memory, and sockets do not use it.
const IO_MEMORY_BYTES: usize = 64 << 10;

/// A write, and the channel for its acknowledgement.
type Write = (Pair, oneshot::Sender<()>);

/// Runs until the process is killed.
pub(crate) fn run(args: &ServerArgs) -> Result<(), BenchError> {
    let database = Arc::new(Database::create(&args.dir, args.cache_bytes)?);
    let (writes, queue) = mpsc::channel::<Write>();
    let (address, reader) = (args.listen, Arc::clone(&database));
    let front_end = thread::spawn(move || -> io::Result<()> {
        LocalExecutorBuilder::default().io_memory(IO_MEMORY_BYTES).make()?.run(async {
            let listener = TcpListener::bind(address)?;
            loop {
                let (reader, writes) = (Arc::clone(&reader), writes.clone());
                let submit =
                    move |command| Some(submit(&reader, &writes, decode_request(command)?));
                let stream = listener.accept().await?;
                stream.set_nodelay(true)?;
                glommio::spawn_local(serve(stream, submit)).detach();
            }
        })
    });
    for first in &queue {
        let (batch, waiters): (_, Vec<_>) = iter::once(first).chain(queue.try_iter()).unzip();
        database.commit(batch).context("committing writes")?;
        // A client may have disconnected.
        waiters.into_iter().for_each(|waiter| _ = waiter.send(()));
    }
    let result = front_end.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    result.context("serving clients")
}

fn submit(database: &Database, writes: &Sender<Write>, request: Request) -> PendingReply {
    if let Request::Put { key, value } = request {
        let (waiter, committed) = oneshot::channel();
        // A failure drops `waiter`, which fails the request.
        _ = writes.send(((key, value), waiter));
        return Box::pin(async { committed.await.map(|()| encode([])).map_err(io::Error::other) });
    }
    let records = database.read(&request);
    let reply = records.map(|it| encode(it.iter().map(|(key, value)| [&key[..], value])));
    Box::pin(future::ready(reply))
}
