//! A thread that, once a second, disconnects clients that have been idle for longer than `timeout`,
//! have not authenticated in time, or are denied by protected mode.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use crate::config::tuning::Tunable;
use crate::server::periodic::Periodic;
use crate::state::{ClientEntry, Server};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client may take to log in.
const LOGIN_SECONDS: u64 = 5;

/// Starts the thread.
pub(crate) fn start(server: Arc<Server>) -> std::io::Result<Periodic> {
    Periodic::start("idle", CHECK_INTERVAL, move || {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        idle(&server, now.as_secs()).into_iter().for_each(|id| server.disconnect(id));
    })
}

/// Returns the clients to disconnect at `now`, in Unix seconds.
fn idle(server: &Server, now: u64) -> Vec<u64> {
    let limit = server.tuning().get(Tunable::IdleSeconds).unsigned_abs();
    let timed_out = |id: u64, entry: &ClientEntry| {
        let is_exempt = || {
            server.pubsub().is_subscriber(id)
                || server.pubsub().is_monitor(id)
                || server.waiters().is_blocked(id)
        };
        limit > 0 && entry.idle(now) > limit && !is_exempt()
            || !entry.known && entry.since.elapsed().as_secs() > LOGIN_SECONDS
    };
    let clients = server.clients();
    clients.iter().filter(|(id, entry)| timed_out(**id, entry)).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use engine::ConnectionInfo;

    use super::*;
    use crate::command::session::Session;
    use crate::config::settings::Settings;

    /// Returns which of these clients are evicted if they send nothing for some seconds after
    /// connecting.
    fn cut_off(password: Option<&str>, peers: &[&str]) -> Vec<u64> {
        let server = Server::new(Settings {
            password: password.map(str::to_owned),
            ..Settings::for_tests()
        });
        let connect = |(peer, id): (&&str, u64)| {
            let info = ConnectionInfo { id, peer: peer.parse().unwrap(), shard: 0 };
            let session = Session::new(info, Arc::clone(&server));
            let long_ago = Instant::now().checked_sub(Duration::from_secs(LOGIN_SECONDS + 1));
            session.note(|entry| entry.since = long_ago.unwrap());
            session
        };
        let _sessions: Vec<Session> = peers.iter().zip(1..).map(connect).collect();
        idle(&server, 0)
    }

    #[test]
    fn who_cannot_be_served_is_not_kept() {
        let peers = ["127.0.0.1:1", "10.0.0.7:1", "[::1]:1", "[fd00::7]:1"];
        assert_eq!(cut_off(None, &peers), [2, 4]);
        assert_eq!(cut_off(Some("secret"), &peers), [1, 2, 3, 4]);
    }
}
