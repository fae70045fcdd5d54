//! The client port. Each core has a listener, and a task for each of its connections.

use std::io::{self, BufRead};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use engine::{ShardHandle, ShardStream};
use futures_lite::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, io::BufReader};
use ranges::{Client, Error, KeyRange, Transaction};

use super::Result;
use super::service::{Command, Get, Store};

const LINE_BYTES_MAX: u64 = 4 << 20;
const SCAN_KEYS_MAX: usize = 1000;
const SUM_TIME_MAX: Duration = Duration::from_secs(600);
const AWAIT_TIME_MAX: Duration = Duration::from_secs(10);
const USAGE: &str = "expected `get KEY...`, `put KEY VALUE...`, `append KEY SUFFIX...`, \
                     `swap KEY OLD NEW...`, `delete KEY...`, `scan START END LIMIT`, \
                     `transfer FROM TO AMOUNT`, `sum START END`, `expire KEY MILLISECONDS` or \
                     `await KEY OLD NEW`";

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
        (b"transfer", [from, to, amount]) => {
            let amount = number(amount).ok_or("the amount must be a whole number from 0 on")?;
            let transfer = async |tx| {
                let from = add(&tx, from, -i128::from(amount)).await?;
                Ok(vec![from, add(&tx, to, amount.into()).await?])
            };
            Ok(client.transact(transfer).await?)
        }
        (b"expire", [key, ms]) => {
            let ms = number(ms).and_then(|ms| ms.try_into().ok()).ok_or(USAGE)?;
            Ok(client.write(key, Command::Expire(ms)).await.map(|_| Vec::new())?)
        }
        (b"await", [key, old, new]) => {
            let swap = Command::Swap { old: old.clone(), new: new.clone() };
            Ok(client.write_when_ready(key, swap, AWAIT_TIME_MAX).await.map(|_| Vec::new())?)
        }
        (b"sum", [start, end]) => sum(client, (start..end).into()).await,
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

fn number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// Changes the number under a key, and returns the key with its new value.
async fn add(
    tx: &Transaction<Store>,
    key: &Bytes,
    change: i128,
) -> std::result::Result<(Bytes, Option<Bytes>), Error<String>> {
    let old = tx.read(key, Get).await?.map_or(Some(0), |value| number(&value));
    let Some(new) = old.and_then(|old| u64::try_from(i128::from(old) + change).ok()) else {
        return Err(Error::rejected(format!("cannot add {change} to {}", key.escape_ascii())));
    };
    let value = Bytes::from(new.to_string());
    tx.write(key, Command::Put(value.clone()));
    Ok((key.clone(), Some(value)))
}

/// Counts the keys of one snapshot, and adds the values that are numbers.
async fn sum(client: &Client<Store>, range: KeyRange) -> Result<Replies> {
    let mut scan = client.snapshot(SUM_TIME_MAX).await?.scan_all(range, Get);
    let (mut keys, mut sum) = (0, 0);
    while let Some((_, value)) = scan.next().await.transpose()? {
        keys += 1;
        sum += value.and_then(|value| number(&value)).map_or(0, u128::from);
    }
    let pair = |(name, count): (&'static str, u128)| (name.into(), Some(count.to_string().into()));
    Ok([("keys", keys), ("sum", sum)].map(pair).into())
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
