//! The client port. Each core has a listener, and a task for each of its connections.

use std::io::{self, BufRead};
use std::net::SocketAddr;

use bytes::Bytes;
use engine::{ShardHandle, ShardStream};
use futures_lite::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, io::BufReader};
use ranges::{Client, KeyRange};

use super::Result;
use super::service::{Command, Get, Store};

const LINE_BYTES_MAX: u64 = 4 << 20;
const SCAN_KEYS_MAX: usize = 1000;
const USAGE: &str = "expected `get KEY...`, `put KEY VALUE...`, `append KEY SUFFIX...`, \
                     `swap KEY OLD NEW...`, `delete KEY...` or `scan START END LIMIT`";

/// Each key of a request, with its reply.
type Replies = Vec<(Bytes, Option<Bytes>)>;

/// Opens this core's listener. All cores share the port, and the kernel spreads the connections.
pub(super) async fn listen(
    shard: ShardHandle,
    address: SocketAddr,
    client: Client<Store>,
) -> io::Result<()> {
    let mut listener = shard.bind(address)?;
    shard.clone().spawn(async move {
        while let Ok(stream) = listener.accept().await {
            shard.spawn(serve(stream, client.clone()));
        }
    });
    Ok(())
}

/// Serves one connection, until it ends or sends a line that is too long.
async fn serve(stream: ShardStream, client: Client<Store>) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(64 << 10, stream);
    loop {
        let mut line = Vec::new();
        (&mut stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        let Some(line) = line.strip_suffix(b"\n") else { return Ok(()) };
        let words = BufRead::split(line.strip_suffix(b"\r").unwrap_or(line), b' ').flatten();
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()).map(Bytes::from));
        stream.write_all(&render(execute(&client, &words).await)).await?;
    }
}

async fn execute(client: &Client<Store>, words: &[Bytes]) -> Result<Replies> {
    let (name, args) = words.split_first().ok_or(USAGE)?;
    match (&name[..], args) {
        (_, []) => Err(USAGE.into()),
        (b"get", keys) => {
            let values = client.read_many(keys.iter().map(|key| (key, Get))).await?;
            Ok(keys.iter().cloned().zip(values).collect())
        }
        (b"put", _) => write(client, args, |[value]| Command::Put(value)).await,
        (b"append", _) => write(client, args, |[suffix]| Command::Append(suffix)).await,
        (b"swap", _) => write(client, args, |[old, new]| Command::Swap { old, new }).await,
        (b"delete", _) => write(client, args, |[]| Command::Delete).await,
        (b"scan", [start, end, limit]) => match String::from_utf8_lossy(limit).parse() {
            Ok(limit @ 1..=SCAN_KEYS_MAX) => scan(client, (start..end).into(), limit).await,
            _ => Err(format!("the limit of a scan must be from 1 to {SCAN_KEYS_MAX}").into()),
        },
        _ => Err(USAGE.into()),
    }
}

/// Runs a command on several keys atomically. In `args`, `N` operands follow each key.
async fn write<const N: usize>(
    client: &Client<Store>,
    args: &[Bytes],
    command: fn([Bytes; N]) -> Command,
) -> Result<Replies> {
    let mut commands = Vec::new();
    for words in args.chunks(1 + N) {
        let operands = words[1..].to_vec().try_into().map_err(|_| USAGE)?;
        commands.push((&words[0], command(operands)));
    }
    let replies = client.write_many(commands).await?;
    Ok(args.iter().step_by(1 + N).cloned().zip(replies).collect())
}

/// A page may end before the limit, so this continues with the rest.
async fn scan(client: &Client<Store>, range: KeyRange, limit: usize) -> Result<Replies> {
    let (mut found, mut rest) = (Vec::new(), Some(range));
    while let Some(range) = rest.filter(|_| found.len() < limit) {
        let page = client.scan(range, Get, limit - found.len()).await?;
        found.extend(page.items.into_iter().map(|(key, value)| (key.into(), value)));
        rest = page.rest;
    }
    Ok(found)
}

fn render(result: Result<Replies>) -> Vec<u8> {
    match result {
        Ok(replies) => {
            let mut words = vec![&b"ok"[..]];
            for (key, value) in &replies {
                if let Some(value) = value {
                    words.extend([&key[..], value]);
                }
            }
            let mut line = words.join(&b' ');
            line.push(b'\n');
            line
        }
        Err(error) => match error.downcast_ref::<ranges::Error<String>>() {
            Some(error) if error.may_have_been_applied() => format!("uncertain {error}\n").into(),
            _ => format!("error {error}\n").into(),
        },
    }
}
