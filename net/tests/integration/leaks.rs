//! Closed sockets leak nothing under random operations.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use net::{SocketEvent, SocketId, SocketLimits};
use test_support::settings::{Rng, seeds};

use crate::common::{Driver, descriptors};

/// The sockets whose close or release is not yet reported, some with their remote ends.
#[derive(Default)]
struct World {
    open: BTreeMap<SocketId, Option<TcpStream>>,
    ended: usize,
}

impl World {
    fn pick(&self, rng: &mut Rng) -> Option<SocketId> {
        let at = rng.below(self.open.len().max(1) as u64) as usize;
        self.open.keys().nth(at).copied()
    }

    fn handle_events(&mut self, driver: &mut Driver, wait: Duration) {
        for event in driver.turn(wait) {
            match event {
                SocketEvent::Accepted { fd, .. } => {
                    self.open.insert(driver.sockets.adopt(fd), None);
                }
                SocketEvent::Closed { id, .. } => self.forget(id),
                SocketEvent::Released { id, fd, .. } => {
                    self.forget(id);
                    drop(fd);
                }
                SocketEvent::Received { id } => {
                    if let Some(input) = driver.sockets.input(id) {
                        input.clear();
                    }
                }
                SocketEvent::Connected { .. } | SocketEvent::Sent { .. } => {}
            }
        }
    }

    fn forget(&mut self, id: SocketId) {
        assert!(self.open.remove(&id).is_some(), "a close was reported twice");
        self.ended += 1;
    }
}

fn act(world: &mut World, driver: &mut Driver, rng: &mut Rng, addrs: [SocketAddr; 2]) {
    let action = rng.below(11);
    if action < 3 {
        let (id, there) = driver.pair();
        world.open.insert(id, Some(there));
        return;
    }
    if action == 3 {
        let [addr, refused] = addrs;
        let target = if rng.one_in(4) { refused } else { addr };
        world.open.insert(driver.sockets.connect(target), None);
        return;
    }
    let Some(id) = world.pick(rng) else { return };
    match action {
        4 => {
            if let Some(output) = driver.sockets.output(id) {
                output.extend_from_slice(&vec![7; 1 << rng.below(23)]);
            }
        }
        5 => driver.sockets.close(id, false),
        6 => {
            driver.sockets.close(id, true);
            // Drop the remote end: it never reads, so the flush would not finish.
            world.open.insert(id, None);
        }
        7 => {
            driver.sockets.release(id);
        }
        8 => driver.sockets.pause(id, rng.one_in(2)),
        9 => {
            if let Some(Some(there)) = world.open.insert(id, None)
                && rng.one_in(2)
            {
                socket2::SockRef::from(&there).set_linger(Some(Duration::ZERO)).unwrap();
            }
        }
        _ => {
            if let Some(Some(there)) = world.open.get_mut(&id) {
                there.set_nonblocking(true).unwrap();
                let _ = there.write(&vec![7; 1 << rng.below(18)]);
            }
        }
    }
}

fn run_seed(seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let mut driver = Driver::with(SocketLimits::default(), 16);
    let (listener, addr) = driver.listen();
    // A port that is bound but does not listen refuses connections.
    let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let refused = closed.local_addr().unwrap().as_socket().unwrap();
    let mut world = World::default();
    for _ in 0..1500 {
        act(&mut world, &mut driver, &mut rng, [addr, refused]);
        if rng.one_in(3) {
            let wait = Duration::from_micros(rng.below(200));
            world.handle_events(&mut driver, wait);
        }
    }
    world.open.insert(listener, None);
    while !driver.sockets.is_empty() {
        let ids = driver.sockets.ids();
        assert_eq!(ids.len(), world.open.len());
        for id in ids {
            assert!(world.open.contains_key(&id), "an unknown socket is open");
            driver.sockets.close(id, false);
        }
        world.handle_events(&mut driver, Duration::from_millis(10));
    }
    assert!(world.open.is_empty(), "a close was not reported");
    assert_eq!((driver.sockets.in_flight(), driver.sockets.len()), (0, 0));
    world.ended
}

#[test]
fn random_operations_leak_nothing() {
    if test_support::ran_in_own_process() {
        return;
    }
    run_seed(0);
    let before = descriptors();
    let mut ended = 0;
    for seed in seeds(20) {
        ended += run_seed(seed + 1);
    }
    assert!(ended > 5000, "only {ended} sockets were closed");
    assert_eq!(descriptors(), before);
}
