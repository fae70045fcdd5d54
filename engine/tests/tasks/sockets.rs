//! The timers and sockets that run on a shard's own ring.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use engine::{Engine, ShardHandle, ShardStream, glommio};
use futures_lite::future::or;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use test_support::connect;
use test_support::settings::{Rng, scaled};
use test_support::wait::wait_for;

use crate::support::metric;
use crate::{FOREVER, quiet_node, run};

const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

/// Starts a task on shard 0 for each connection to the returned address.
fn listen<F: Future + 'static>(
    engine: &Engine,
    serve: impl Fn(ShardHandle, ShardStream) -> F + Send + 'static,
) -> SocketAddr {
    run(engine, |shard| async move {
        let mut listener = shard.bind(ANY_PORT.into()).unwrap();
        let address = listener.local_addr();
        shard.clone().spawn(async move {
            while let Ok(stream) = listener.accept().await {
                shard.spawn(serve(shard.clone(), stream));
            }
        });
        address
    })
}

async fn echo(_: ShardHandle, stream: ShardStream) {
    let (reader, writer) = futures_lite::io::split(stream);
    // A client may reset its connection.
    let _ = futures_lite::io::copy(reader, writer).await;
}

fn read_all(mut stream: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    bytes
}

#[test]
fn many_connections_get_their_bytes_back_after_a_half_close() {
    let (_dir, engine) = quiet_node();
    let address = listen(&engine, echo);
    thread::scope(|scope| {
        for client in 0..24 {
            scope.spawn(move || {
                let mut rng = Rng::new(client);
                let words = if client < 3 { scaled(1 << 19) } else { rng.below(5000) };
                let sent = Vec::from_iter((0..words).flat_map(|_| rng.next_u64().to_le_bytes()));
                let mut stream = connect(address);
                let reader = stream.try_clone().unwrap();
                let received = thread::spawn(|| read_all(reader));
                stream.write_all(&sent).and_then(|()| stream.shutdown(Shutdown::Write)).unwrap();
                assert!(received.join().unwrap() == sent);
            });
        }
    });
    wait_for("the end of their tasks", || metric(&engine, "tasks_active") == 1);
}

#[test]
fn a_peer_that_does_not_read_stops_the_writes_and_its_reset_fails_them() {
    let ((_dir, engine), written) = (quiet_node(), Arc::<AtomicUsize>::default());
    let (counter, (failed, failure)) = (Arc::clone(&written), std::sync::mpsc::channel());
    let address = listen(&engine, move |_, mut stream| {
        let (counter, failed) = (Arc::clone(&counter), failed.clone());
        async move {
            while stream.write_all(&[7; 1 << 16]).await.is_ok() {
                counter.fetch_add(1 << 16, SeqCst);
            }
            failed.send(stream.read_to_end(&mut Vec::new()).await.map_err(|it| it.kind())).unwrap();
        }
    });
    let stream = connect(address);
    wait_for("the writes to stop", || {
        let before = written.load(SeqCst);
        thread::sleep(Duration::from_millis(100));
        before > 0 && written.load(SeqCst) == before
    });
    assert!(written.load(SeqCst) < 64 << 20);
    drop(stream);
    let failure = failure.recv().unwrap();
    assert!(
        matches!(failure, Err(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)),
        "{failure:?}"
    );
}

#[test]
fn a_task_that_does_not_read_stops_its_peer() {
    let (_dir, engine) = quiet_node();
    let address = listen(&engine, |shard, stream| async move {
        shard.sleep(FOREVER).await;
        drop(stream);
    });
    let mut stream = connect(address);
    stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    let accepted = (0..2000).take_while(|_| stream.write_all(&[7; 1 << 16]).is_ok()).count();
    assert!(accepted < 1000, "{accepted} writes");
}

#[test]
fn connections_wait_in_the_kernel_until_the_task_accepts_them() {
    const CLIENTS: usize = 100;
    let (_dir, engine) = quiet_node();
    let (start, started) = oneshot::channel::<()>();
    let address = run(&engine, |shard| async move {
        let mut listener = shard.bind(ANY_PORT.into()).unwrap();
        let address = listener.local_addr();
        shard.spawn(async move {
            started.await.unwrap();
            while let Ok(mut stream) = listener.accept().await {
                stream.write_all(b"hello").await.unwrap();
            }
        });
        address
    });
    let streams = Vec::from_iter((0..CLIENTS).map(|_| connect(address)));
    run(&engine, |shard| shard.sleep(Duration::from_millis(50)));
    // For a listener, which has state 0A, the kernel's table shows the length of its queue.
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let listener = format!("0100007F:{:04X} 00000000:0000 0A 00000000:", address.port());
    let queued = usize::from_str_radix(&table.split_once(&listener).unwrap().1[..8], 16).unwrap();
    assert!(queued >= CLIENTS - 10, "{queued} queued");
    start.send(()).unwrap();
    streams.into_iter().for_each(|stream| assert_eq!(read_all(stream), b"hello"));
}

#[test]
fn close_ends_only_the_output_and_a_drop_sends_the_rest() {
    let (_dir, engine) = quiet_node();
    let (heard, hearing) = std::sync::mpsc::channel();
    let closing = listen(&engine, move |_, mut stream| {
        let heard = heard.clone();
        async move {
            stream.write_all(b"hello").await.unwrap();
            stream.close().await.unwrap();
            assert_eq!(stream.write(b"late").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
            let mut reply = Vec::new();
            stream.read_to_end(&mut reply).await.unwrap();
            heard.send((stream.peer_addr(), reply)).unwrap();
        }
    });
    let mut stream = connect(closing);
    assert_eq!(read_all(stream.try_clone().unwrap()), b"hello");
    stream.write_all(b"bye").and_then(|()| stream.shutdown(Shutdown::Write)).unwrap();
    assert_eq!(hearing.recv().unwrap(), (stream.local_addr().unwrap(), b"bye".to_vec()));

    let dropping =
        listen(&engine, |_, mut stream| async move { stream.write_all(&vec![7; 9 << 20]).await });
    assert_eq!(read_all(connect(dropping)).len(), 9 << 20);
}

#[test]
fn a_dropped_listener_and_a_shutdown_free_the_port() {
    let (_dir, engine) = quiet_node();
    let address = run(&engine, |shard| async move {
        let listener = shard.bind(ANY_PORT.into()).unwrap();
        shard.sleep(Duration::from_millis(1)).await;
        listener.local_addr()
    });
    wait_for("the port to close", || TcpStream::connect(address).is_err());
    let address = listen(&engine, echo);
    let mut stream = connect(address);
    stream.write_all(b"a").and_then(|()| stream.read_exact(&mut [0])).unwrap();
    engine.shutdown();
    assert_eq!(read_all(stream), b"");
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn timers_fire_in_order_and_never_early() {
    let (_dir, engine) = quiet_node();
    run(&engine, |shard| async move {
        for micros in (0..300).map(|round| round * 7 % 400) {
            let (started, duration) = (Instant::now(), Duration::from_micros(micros));
            let after = |duration| shard.sleep(duration);
            let (short, endless) = (after(duration), after(Duration::MAX));
            assert!(
                or(
                    async {
                        endless.await;
                        false
                    },
                    async {
                        short.await;
                        true
                    }
                )
                .await
            );
            assert!(started.elapsed() >= duration);
        }
        // The loop is parked while a task of glommio's own sets this one.
        let own = shard.clone();
        glommio::spawn_local(async move {
            glommio::timer::sleep(Duration::from_millis(20)).await;
            own.sleep(Duration::from_millis(1)).await;
        })
        .await;
    });
}

/// A pause for glommio costs about ten system calls.
#[test]
fn requests_on_such_sockets_need_no_pause_for_glommio() {
    const REQUESTS: u64 = 500;
    let (_dir, engine) = quiet_node();
    let mut stream = connect(listen(&engine, echo));
    stream.set_nodelay(true).unwrap();
    wait_for("few pauses", || {
        let before = metric(&engine, "task_pauses");
        for _ in 0..REQUESTS {
            stream.write_all(b"a").and_then(|()| stream.read_exact(&mut [0])).unwrap();
        }
        let pauses = metric(&engine, "task_pauses") - before;
        if pauses < REQUESTS / 4 { Ok(()) } else { Err(pauses) }
    });
}
