//! The objects and requests of the workload, and their form as commands and replies.

use flaredb::resp::reply::Reply;

use crate::Nanos;
use crate::reshard::connection::{Words, words};
use crate::reshard::model::key_name;
use crate::rng::Rng;

/// About six elements fill a page.
const PADDING_BYTES: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    List,
    Set,
    SortedSet,
    Stream,
    /// Streams that a consumer group reads. An element leaves by becoming pending.
    Group,
}

/// A key of an object, 0 or 1, and the number of an element.
pub(super) type Placed = (usize, u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// Appends atomically.
    Add(Vec<Placed>),
    /// Creates the consumer group of both streams, unless they have it.
    CreateGroup,
    /// A read by the group that also names a missing stream, and so has no effect.
    FailedRead,
    /// Pops the oldest elements of the first of these keys that has any. A group takes from each.
    Take { keys: Vec<usize>, count: usize },
    /// Moves the oldest element, or this member of a set.
    Move(u64),
    /// Reads both streams after these elements.
    Follow([Option<u64>; 2]),
    /// Reads both keys at the end of the run.
    ReadAll,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) object: usize,
    pub(super) verb: Verb,
    /// The timeout of a blocking command. Zero is unlimited.
    pub(super) block_ms: Option<u64>,
}

/// A request that has or may have taken effect.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) request: Request,
    /// When its first and its last attempt were sent.
    pub(super) started: Nanos,
    pub(super) sent: Nanos,
    /// `None` if the outcome is unknown.
    pub(super) ended: Option<Nanos>,
    /// The elements of the reply, each with the key that it was in.
    pub(super) found: Vec<Placed>,
}

#[derive(Debug)]
pub(super) struct Object {
    pub(super) kind: Kind,
    pub(super) keys: [String; 2],
    /// Producers outrun consumers, so the keys have several pages. Otherwise consumers block.
    pub(super) has_backlog: bool,
    pub(super) requests: usize,
    has_group: bool,
    /// The elements that were generated for the first key.
    movable: Vec<u64>,
    /// The stream IDs of the elements that readers have seen, for each key.
    seen: [Vec<(u64, String)>; 2],
    pub(super) history: Vec<Operation>,
}

impl Verb {
    /// Whether it may be repeated without a session.
    pub(super) fn is_idempotent(&self) -> bool {
        matches!(self, Self::Follow(_) | Self::ReadAll | Self::CreateGroup | Self::FailedRead)
    }

    /// The keys in which the request looks for elements.
    pub(super) fn sources(&self) -> &[usize] {
        match self {
            Self::Add(_) | Self::ReadAll | Self::CreateGroup | Self::FailedRead => &[],
            Self::Take { keys, .. } => keys,
            Self::Move(_) => &[0],
            Self::Follow(_) => &[0, 1],
        }
    }
}

impl Object {
    pub(super) fn new(number: usize, kind: Kind, rng: &mut Rng) -> Self {
        let tags = [2 * number, 2 * number + usize::from(!rng.one_in(4))];
        Self {
            kind,
            keys: [0, 1].map(|key| key_name(tags[key], key)),
            has_backlog: kind == Kind::Set || rng.one_in(2),
            requests: 0,
            has_group: false,
            movable: Vec::new(),
            seen: Default::default(),
            history: Vec::new(),
        }
    }

    /// Adds to `key`, or to both keys. `last_id` numbers the elements in ascending order.
    pub(super) fn addition(
        &mut self,
        key: Option<usize>,
        last_id: &mut u64,
        rng: &mut Rng,
    ) -> Verb {
        let count = if self.has_backlog { rng.between(2, 14) } else { rng.between(1, 2) };
        let keys = (0..count as usize).map(|place| key.unwrap_or(place % 2));
        let elements = Vec::from_iter(keys.zip(*last_id + 1..));
        *last_id += count;
        self.movable.extend(elements.iter().filter(|(key, _)| *key == 0).map(|(_, id)| id));
        Verb::Add(elements)
    }

    pub(super) fn consumption(&self, rng: &mut Rng) -> Verb {
        let keys = [&[0][..], &[1], &[0, 1], &[1, 0]][rng.index(4)].to_vec();
        let count = [1, 1, 3][rng.index(3)];
        match self.kind {
            Kind::Stream => Verb::Follow([0, 1].map(|key| self.seen[key].last().map(|s| s.0))),
            Kind::List if rng.one_in(2) => Verb::Move(0),
            Kind::Set if rng.one_in(2) => {
                Verb::Move(self.movable.get(rng.index(self.movable.len())).copied().unwrap_or(0))
            }
            Kind::Set => Verb::Take { keys: keys[..1].to_vec(), count },
            Kind::Group if !self.has_group => Verb::CreateGroup,
            Kind::Group if rng.one_in(6) => Verb::FailedRead,
            Kind::List | Kind::SortedSet | Kind::Group => Verb::Take { keys, count },
        }
    }

    pub(super) fn commands(&self, request: &Request) -> Vec<Words> {
        let [first, second] = &self.keys;
        let seconds = request.block_ms.map(|ms| ms as f64 / 1000.0);
        let mut commands = match (&request.verb, seconds) {
            (Verb::Add(elements), _) => self.add_commands(elements),
            (Verb::CreateGroup, _) => {
                [first, second].map(|key| format!("XGROUP CREATE {key} g 0 MKSTREAM")).into()
            }
            (Verb::FailedRead, _) => vec![format!("XREADGROUP GROUP g c STREAMS {first} none > >")],
            (Verb::Take { keys, count }, _) => vec![self.take_command(keys, *count, seconds)],
            (Verb::Move(id), _) if self.kind == Kind::Set => {
                vec![format!("SMOVE {first} {second} {}", element(*id))]
            }
            (Verb::Move(_), None) => vec![format!("LMOVE {first} {second} LEFT RIGHT")],
            (Verb::Move(_), Some(s)) => vec![format!("BLMOVE {first} {second} LEFT RIGHT {s}")],
            (Verb::Follow(after), _) => {
                let block = request.block_ms.map(|ms| format!(" BLOCK {ms}")).unwrap_or_default();
                let [one, other] = [0, 1].map(|key| {
                    let seen = self.seen[key].iter().find(|seen| Some(seen.0) == after[key]);
                    seen.map_or("0", |seen| &seen.1)
                });
                vec![format!("XREAD{block} STREAMS {first} {second} {one} {other}")]
            }
            (Verb::ReadAll, _) => Vec::from_iter(self.keys.iter().map(|key| match self.kind {
                Kind::List => format!("LRANGE {key} 0 -1"),
                Kind::Set => format!("SMEMBERS {key}"),
                Kind::SortedSet => format!("ZRANGE {key} 0 -1"),
                Kind::Stream | Kind::Group => format!("XRANGE {key} - +"),
            })),
        };
        if (self.kind, &request.verb) == (Kind::Group, &Verb::ReadAll) {
            commands.extend([first, second].map(|key| format!("XPENDING {key} g - + 10000")));
        }
        if commands.len() > 1 {
            commands.insert(0, "MULTI".into());
            commands.push("EXEC".into());
        }
        commands.iter().map(|command| words(command)).collect()
    }

    fn add_commands(&self, elements: &[Placed]) -> Vec<String> {
        let is_stream = matches!(self.kind, Kind::Stream | Kind::Group);
        let runs = elements.chunk_by(|a, b| a.0 == b.0 && !is_stream);
        let command = |run: &[Placed]| {
            let key = &self.keys[run[0].0];
            let start = match self.kind {
                Kind::List => format!("RPUSH {key}"),
                Kind::Set => format!("SADD {key}"),
                Kind::SortedSet => format!("ZADD {key}"),
                Kind::Stream | Kind::Group => format!("XADD {key} * field"),
            };
            run.iter().fold(start, |command, (_, id)| match self.kind {
                Kind::SortedSet => format!("{command} {id} {}", element(*id)),
                _ => format!("{command} {}", element(*id)),
            })
        };
        runs.map(command).collect()
    }

    fn take_command(&self, keys: &[usize], count: usize, seconds: Option<f64>) -> String {
        let names = Vec::from_iter(keys.iter().map(|key| &*self.keys[*key])).join(" ");
        let (letter, end) = if self.kind == Kind::List { ('L', "LEFT") } else { ('Z', "MIN") };
        let counted = format!("{} {names} {end} COUNT {count}", keys.len());
        match (self.kind, seconds) {
            (Kind::Set, _) => format!("SPOP {names} {count}"),
            (Kind::Group, _) => {
                let block =
                    seconds.map(|s| format!(" BLOCK {:.0}", s * 1000.0)).unwrap_or_default();
                let ids = " >".repeat(keys.len());
                format!("XREADGROUP GROUP g c{count} COUNT {count}{block} STREAMS {names}{ids}")
            }
            (Kind::List, Some(seconds)) if count == 1 => format!("BLPOP {names} {seconds}"),
            (_, Some(seconds)) if count == 1 => format!("BZPOPMIN {names} {seconds}"),
            (_, Some(seconds)) => format!("B{letter}MPOP {seconds} {counted}"),
            (_, None) => format!("{letter}MPOP {counted}"),
        }
    }

    /// Returns the elements in the reply to a request, and remembers their stream IDs.
    pub(super) fn parse(&mut self, verb: &Verb, reply: &Reply) -> Vec<Placed> {
        let mut found = Vec::new();
        match (verb, reply) {
            (Verb::Move(id), Reply::Integer(1)) => found.push((0, *id)),
            (Verb::CreateGroup, _) => self.has_group = true,
            (Verb::ReadAll, Reply::Array(all)) => {
                for (mut key, reply) in all.iter().take(2).enumerate() {
                    self.collect(reply, &mut key, &mut String::new(), &mut found);
                }
                found.retain(|&(key, number)| !self.is_pending(key, number, all.get(2 + key)));
            }
            _ => {
                let mut key = verb.sources().first().copied().unwrap_or(0);
                self.collect(reply, &mut key, &mut String::new(), &mut found);
            }
        }
        found
    }

    /// Whether an element is in the reply to XPENDING for its key.
    fn is_pending(&self, key: usize, number: u64, reply: Option<&Reply>) -> bool {
        let Some(Reply::Array(pending)) = reply else { return false };
        let id = self.seen[key].iter().find(|seen| seen.0 == number).map(|seen| seen.1.as_bytes());
        pending.iter().any(|entry| matches!(entry, Reply::Array(it) if it[0].as_bytes() == id))
    }

    /// An element belongs to the last key, and to the last stream ID, that precede it.
    fn collect(&mut self, reply: &Reply, key: &mut usize, id: &mut String, out: &mut Vec<Placed>) {
        if let Reply::Array(items) = reply {
            return items.iter().for_each(|item| self.collect(item, key, id, out));
        }
        let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
        if let Some(named) = self.keys.iter().position(|name| *name == text) {
            *key = named;
        } else if let Some(number) = text.strip_prefix('e') {
            // A corrupt element gets a number that was never added.
            let number = number.trim_end_matches('.').parse().ok().filter(|n| element(*n) == text);
            out.push((*key, number.unwrap_or(0)));
            self.seen[*key].extend(number.filter(|_| !id.is_empty()).map(|n| (n, id.clone())));
        } else if text.contains('-') {
            *id = text.into_owned();
        }
    }
}

fn element(id: u64) -> String {
    format!("e{id}{}", ".".repeat(PADDING_BYTES))
}
