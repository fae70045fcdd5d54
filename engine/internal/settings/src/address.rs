//! Addresses in settings: an IP address or a host name, with a port. Decides which address a node
//! binds and which it advertises. Functions that resolve a name block.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::str::FromStr;
use std::time::{Duration, Instant};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Stands for a host name in a field of type `SocketAddr`. It is in the discard prefix of RFC 6666,
/// and is never dialed.
pub const UNRESOLVED: SocketAddr =
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0)), 0);

/// Debian's `/etc/hosts` gives the machine's own name this address, which no peer can reach.
const DEBIAN_HOST_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const EXPECTED: &str = "expected IP:port or host:port, such as 10.0.0.1:7000 or [::1]:7000";
const NOT_RESOLVED: &str = "the host name does not resolve";
const NOT_LOCAL: &str = "the host name does not resolve to an address of this host";
/// How long a start waits for a name. It is bounded because systemd waits for the start.
const NAME_TIMEOUT: Duration = Duration::from_secs(60);
const NAME_RETRY_DELAY: Duration = Duration::from_millis(500);

/// An address as it is written in a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// An IP address, possibly a wildcard, and a port.
    Ip(SocketAddr),
    /// A host name in lower case, and a port.
    Name(String, u16),
}

impl Address {
    /// Returns the IP address and port, or [`UNRESOLVED`] for a name.
    #[must_use]
    pub fn literal(&self) -> SocketAddr {
        match self {
            Self::Ip(addr) => *addr,
            Self::Name(..) => UNRESOLVED,
        }
    }

    /// Returns the host name, unless this is an IP address.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Ip(_) => None,
            Self::Name(name, _) => Some(name),
        }
    }

    /// Returns the host name, or the IP address without brackets.
    #[must_use]
    pub fn host(&self) -> String {
        self.name().map_or_else(|| self.literal().ip().to_string(), str::to_owned)
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            Self::Ip(addr) => addr.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// Returns whether this is `0.0.0.0` or `[::]`.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.literal().ip().is_unspecified()
    }

    /// Returns this address or, if it is a wildcard, the host of `other` with this port.
    #[must_use]
    pub fn or_host_of(&self, other: &Self) -> Self {
        match other {
            _ if !self.is_wildcard() => self.clone(),
            Self::Ip(addr) => Self::Ip(SocketAddr::new(addr.ip(), self.port())),
            Self::Name(name, _) => Self::Name(name.clone(), self.port()),
        }
    }

    /// Returns the addresses to dial; none if the name does not resolve. A wildcard means loopback,
    /// as it does to the kernel.
    #[must_use]
    pub fn resolve(&self) -> Vec<SocketAddr> {
        let found = match self {
            Self::Ip(addr) => vec![*addr],
            Self::Name(name, port) => {
                (name.as_str(), *port).to_socket_addrs().into_iter().flatten().collect()
            }
        };
        let specific = |addr: SocketAddr| match addr.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, addr.port()).into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, addr.port()).into(),
            _ => addr,
        };
        found.into_iter().map(specific).collect()
    }

    /// Returns the address to bind for this address of the local node. For a name, that is its
    /// first address on this host, or the wildcard if it has none, as when DNS is not updated yet.
    #[must_use]
    pub fn listen_addr(&self) -> SocketAddr {
        if let Self::Ip(addr) = self {
            return *addr;
        }
        self.own_addrs().into_iter().find(is_local).unwrap_or_else(|| {
            // The IPv6 wildcard also accepts IPv4.
            let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, self.port()));
            if is_local(&any) { any } else { (Ipv4Addr::UNSPECIFIED, self.port()).into() }
        })
    }

    /// Returns the IP address to advertise for this address of the local node, which listens on
    /// `listen`. Returns `None` if neither tells it.
    #[must_use]
    pub fn advertised(&self, listen: SocketAddr) -> Option<SocketAddr> {
        let bound = SocketAddr::new(listen.ip(), self.port());
        let bound = Some(bound).filter(|addr| !addr.ip().is_unspecified());
        if self.is_wildcard() {
            return bound;
        }
        // Ties are broken by address, because DNS servers rotate their answers.
        let rank = |addr: &SocketAddr| {
            (Some(*addr) != bound, listen.is_ipv4() && addr.is_ipv6(), !is_local(addr), *addr)
        };
        self.own_addrs().into_iter().min_by_key(rank).or(bound)
    }

    /// Resolves this address of the local node, without the results that no peer can reach.
    #[must_use]
    pub fn own_addrs(&self) -> Vec<SocketAddr> {
        let mut addrs = self.resolve();
        addrs.retain(|addr| matches!(self, Self::Ip(_)) || addr.ip() != DEBIAN_HOST_IP);
        addrs
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        if let Ok(addr) = text.parse() {
            return Ok(Self::Ip(addr));
        }
        let (name, port) = text.split_once(':').ok_or(EXPECTED)?;
        let is_label = |label: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
        };
        // Digits and dots alone are a mistyped IP address.
        let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        if is_numeric || !name.strip_suffix('.').unwrap_or(name).split('.').all(is_label) {
            return Err(EXPECTED);
        }
        Ok(Self::Name(name.to_ascii_lowercase(), port.parse().map_err(|_| EXPECTED)?))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(addr) => addr.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

/// An entry of the `nodes` setting.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct NodeAddresses {
    /// The node ID.
    #[serde(deserialize_with = "crate::values::number")]
    pub id: u64,
    /// The address for peers.
    pub peer: Address,
    /// The address for clients.
    pub client: Address,
}

impl NodeAddresses {
    /// Returns an entry in which each [`UNRESOLVED`] is replaced with its name from `named`.
    #[must_use]
    pub fn with_names(id: u64, peer: SocketAddr, client: SocketAddr, named: &[Self]) -> Self {
        let named = named.iter().find(|node| node.id == id);
        let pick = |addr, name: Option<&Address>| {
            name.filter(|_| addr == UNRESOLVED).cloned().unwrap_or(Address::Ip(addr))
        };
        let peer = pick(peer, named.map(|node| &node.peer));
        Self { id, peer, client: pick(client, named.map(|node| &node.client)) }
    }

    /// Returns the peer and client addresses to advertise for the local node, which listens on
    /// `listen`. They are never wildcards. `peers` are addresses of the other nodes.
    #[must_use]
    pub fn advertised(
        &self,
        listen: (SocketAddr, SocketAddr),
        peers: &[SocketAddr],
    ) -> (SocketAddr, SocketAddr) {
        let peer = self.peer.advertised(listen.0).unwrap_or_else(|| {
            let ip = peers.iter().find_map(source_ip).unwrap_or_else(host_ip);
            SocketAddr::new(ip, self.peer.port())
        });
        let client = self.client.advertised(listen.1).unwrap_or_else(|| {
            let ip = if peer.ip().is_loopback() { host_ip() } else { peer.ip() };
            SocketAddr::new(ip, self.client.port())
        });
        (peer, client)
    }

    /// Returns warnings about the local node's addresses that are not what the settings say.
    /// `given` holds the `listen_peer` and `listen_client` settings.
    #[must_use]
    pub fn warnings(
        &self,
        given: [Option<SocketAddr>; 2],
        listen: (SocketAddr, SocketAddr),
        advertised: (SocketAddr, SocketAddr),
    ) -> Vec<String> {
        let both = [
            ("peer", &self.peer, given[0], listen.0, advertised.0),
            ("client", &self.client, given[1], listen.1, advertised.1),
        ];
        let warning = |(key, address, given, listen, advertised): (
            _,
            &Address,
            Option<_>,
            _,
            _,
        )| {
            if address.is_wildcard() {
                return Some(format!(
                    "`{key}` is the wildcard {address}, so {advertised} is advertised; to choose \
                     the address, put it in `{key}` and the wildcard in `listen_{key}`"
                ));
            }
            (given.is_none() && Address::Ip(listen).is_wildcard()).then(|| {
                format!(
                    "{address} does not resolve to an address of this host, so the node listens \
                     on {listen}; set `listen_{key}` to choose the address"
                )
            })
        };
        both.into_iter().filter_map(warning).collect()
    }
}

/// Returns a host name and port that `nodes` lists twice.
#[must_use]
pub fn duplicate_name(nodes: &[NodeAddresses]) -> Option<&Address> {
    let all = || nodes.iter().flat_map(|node| [&node.peer, &node.client]);
    let mut names = all().filter(|address| matches!(address, Address::Name(..)));
    names.find(|name| all().filter(|other| other == name).count() > 1)
}

fn is_local(addr: &SocketAddr) -> bool {
    let mut any_port = *addr;
    any_port.set_port(0);
    UdpSocket::bind(any_port).is_ok()
}

/// Returns the local address of the route to `peer`. No packet is sent.
fn source_ip(peer: &SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|addr| addr.ip())
}

/// Returns the lowest local address of the machine's host name, or else loopback.
fn host_ip() -> IpAddr {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let addrs = Address::Name(name.trim().to_owned(), 0).own_addrs();
    addrs.into_iter().filter(is_local).min().map_or(Ipv4Addr::LOCALHOST.into(), |addr| addr.ip())
}

/// Parses an address that is only bound. A name is resolved now, to an address of this host.
///
/// # Errors
/// The expected format, or that the name has no such address.
pub fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    match text.parse()? {
        Address::Ip(addr) => Ok(addr),
        name => name.resolve().into_iter().find(is_local).ok_or(NOT_LOCAL),
    }
}

/// Returns whether [`parse_listen`] caused this error by finding no address for a name. Serde keeps
/// only the text of an error.
pub fn is_unresolved(error: &impl fmt::Display) -> bool {
    error.to_string().contains(NOT_LOCAL)
}

/// Repeats `read` for up to a minute while a name to bind does not resolve, as early in a boot.
/// Says so once on standard error, because the logger depends on the settings.
///
/// # Errors
/// The last error of `read`.
pub fn wait_for_names<T, E: fmt::Display>(
    program: &str,
    mut read: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let (deadline, mut has_warned) = (Instant::now() + NAME_TIMEOUT, false);
    loop {
        match read() {
            Err(error) if is_unresolved(&error) && Instant::now() < deadline => {
                if !std::mem::replace(&mut has_warned, true) {
                    eprintln!("{program}: warning: retrying for up to {NAME_TIMEOUT:?}: {error}");
                }
                std::thread::sleep(NAME_RETRY_DELAY);
            }
            result => return result,
        }
    }
}

/// Deserializes a value for [`parse_listen`].
///
/// # Errors
/// As for that function.
pub fn optional_listen<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    text.map(|text| parse_listen(&text).map_err(D::Error::custom)).transpose()
}

/// Parses the address of a server for a command-line tool. Of several addresses of a name, returns
/// the first that accepts a connection.
///
/// # Errors
/// The expected format, or that the name does not resolve.
pub fn parse_server(text: &str) -> Result<SocketAddr, &'static str> {
    let addrs = text.parse::<Address>()?.resolve();
    let accepts = |addr: &&SocketAddr| {
        addrs.len() > 1 && TcpStream::connect_timeout(addr, PROBE_TIMEOUT).is_ok()
    };
    addrs.iter().find(accepts).or(addrs.first()).copied().ok_or(NOT_RESOLVED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_parse_and_typos_do_not() {
        for text in ["db-1.example.:7", "my_db:7", "10.0.0.1:7", "[::1]:7"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        for text in ["7", ":7", "db", "db:", "db:70000", "10.0.0:7", "::1:7", "a..b:7", "a/b:7"] {
            assert_eq!(text.parse::<Address>(), Err(EXPECTED), "{text}");
        }
    }

    #[test]
    fn a_wildcard_is_replaced_with_the_bound_or_the_routed_address() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let node = NodeAddresses::with_names(1, addr("0.0.0.0:1"), addr("0.0.0.0:2"), &[]);
        let listen = (addr("0.0.0.0:1"), addr("127.0.0.9:3"));
        let advertised = node.advertised(listen, &[addr("127.0.0.1:4")]);
        assert_eq!(advertised, (addr("127.0.0.1:1"), addr("127.0.0.9:2")));
    }
}
