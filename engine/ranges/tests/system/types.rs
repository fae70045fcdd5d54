//! Stored values and requests survive the ordinary changes of their types.

#[path = "../fixtures/generated.rs"]
mod generated;

use std::collections::HashMap;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use ranges::remote::{ConnectError, ConnectOptions, ServeOptions, connect};
use ranges::{Client, Config, Error, Failure, Node, RequestId, Rows, Service, TestCluster};
use serde::de::{DeserializeOwned, DeserializeSeed};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;
use test_support::ports::addresses;
use test_support::settings::seeds;
use test_support::temp_dir;
use test_support::wait::wait_for;

use self::generated::{Case, Value};

mod first {
    use super::*;

    pub(super) struct Bank;

    #[derive(Serialize, Deserialize)]
    pub(super) enum Command {
        Deposit(u64),
        DepositLater(u64),
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Account {
        balance: u64,
        deposits: u64,
    }

    impl Service for Bank {
        type Command = Command;
        type Query = ();
        type Reply = u64;
        type Error = ();

        fn apply(&self, _: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, ()> {
            let Account { mut balance, deposits } = rows.load("account").unwrap_or_default();
            match command {
                Command::Deposit(amount) => balance += amount,
                Command::DepositLater(amount) => {
                    rows.schedule("", rows.now() + HOUR, &Command::Deposit(amount));
                }
            }
            rows.store("account", &Account { balance, deposits: deposits + 1 });
            Ok(balance)
        }

        fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, ()> {
            Ok(rows.load::<Account>("account").unwrap_or_default().balance)
        }
    }
}

/// It has a new first variant, and its row has reordered, signed and new fields.
mod second {
    use super::*;

    pub(super) struct Bank;

    #[derive(Serialize, Deserialize)]
    pub(super) enum Command {
        Charge(u64),
        Deposit(u64),
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Account {
        #[serde(default)]
        is_frozen: bool,
        deposits: u32,
        balance: i64,
    }

    impl Service for Bank {
        type Command = Command;
        type Query = ();
        type Reply = i64;
        type Error = ();

        fn apply(&self, _: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<i64, ()> {
            let mut account: Account = rows.load("account").unwrap_or_default();
            match command {
                Command::Charge(amount) => account.balance -= amount as i64,
                Command::Deposit(amount) => account.balance += amount as i64,
            }
            rows.store("account", &account);
            Ok(account.balance)
        }

        fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<i64, ()> {
            Ok(rows.load::<Account>("account").unwrap_or_default().balance)
        }
    }
}

const HOUR: Duration = Duration::from_secs(3600);

/// Starts a single node that accepts remote clients.
fn serve<S: Service>(dir: &Path, service: S) -> (Node<S>, SocketAddr) {
    let (addresses, data) = (addresses(2), dir.join("served"));
    let mut config = Config::new(1, data, [(1, addresses[0])]);
    config.cores = 1;
    let node = Node::builder(config, service).serve(ServeOptions::new(addresses[1]));
    (node.start().unwrap(), addresses[1])
}

fn remote<S: Service>(address: SocketAddr) -> Result<Client<S>, ConnectError> {
    connect(&address.to_string(), ConnectOptions::new()).wait()
}

#[test]
fn timers_and_rows_keep_their_meaning_after_their_types_have_changed() {
    let dir = temp_dir();
    let old = TestCluster::new(dir.path(), 1, first::Bank).unwrap();
    for (key, amount) in [("timer", 100), ("row", 1001), ("huge", u64::MAX)] {
        old.client(1).write(key, first::Command::Deposit(amount)).wait().unwrap();
    }
    old.client(1).write("timer", first::Command::DepositLater(30)).wait().unwrap();
    drop(old);

    let new = TestCluster::new(dir.path(), 1, second::Bank).unwrap();
    new.advance_time(2 * HOUR).unwrap();
    assert_eq!(new.client(1).read_many([("timer", ()), ("row", ())]).wait(), Ok(vec![130, 1001]));
    let Err(Error::Failed(Failure::Malformed(cause))) = new.client(1).read("huge", ()).wait()
    else {
        panic!("it does not fit");
    };
    assert!(cause.contains("field `balance`"), "{cause}");
    assert!(cause.contains(r#"key "huge", row "account""#), "{cause}");
}

#[test]
fn an_older_client_keeps_the_meaning_of_its_commands() {
    let dir = temp_dir();
    let (node, address) = serve(dir.path(), second::Bank);
    let old = remote::<first::Bank>(address).unwrap();
    assert_eq!(old.write("a", first::Command::Deposit(30)).wait(), Ok(30));
    assert_eq!(node.client().read("a", ()).wait(), Ok(30));
}

#[test]
fn a_variant_that_a_node_lacks_is_too_new() {
    let dir = temp_dir();
    let (_node, address) = serve(dir.path(), first::Bank);
    let result =
        remote::<second::Bank>(address).unwrap().write("a", second::Command::Charge(1)).wait();
    assert!(
        matches!(&result, Err(Error::Failed(Failure::TooNew(it))) if it.contains("`Charge`")),
        "{result:?}"
    );
}

/// Stores its commands, and replies with the stored one.
struct Echo<T>(PhantomData<fn(T)>);

impl<T: Serialize + DeserializeOwned + 'static> Service for Echo<T> {
    type Command = T;
    type Query = ();
    type Reply = Option<T>;
    type Error = ();

    fn apply(&self, key: &[u8], command: T, rows: &mut Rows<'_>) -> Result<Option<T>, ()> {
        rows.store("", &command);
        self.read(key, (), rows)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Option<T>, ()> {
        Ok(rows.load(""))
    }
}

#[test]
fn the_attributes_of_serde_work_in_commands_and_rows() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Line {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
        quantity: u8,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Id {
        Number(u64),
        Name(String),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Order {
        Open {
            id: Id,
            #[serde(flatten)]
            line: Line,
            extra: serde_json::Value,
        },
    }
    let (dir, line) = (temp_dir(), Line { tags: Vec::new(), quantity: 1 });
    let order =
        Order::Open { id: Id::Name("a".into()), line: line.clone(), extra: json!({"a": [1.5]}) };
    let cluster = TestCluster::new(dir.path(), 1, Echo(PhantomData)).unwrap();
    let value = (line, order);
    assert_eq!(cluster.client(1).write("a", value.clone()).wait(), Ok(Some(value.clone())));
    assert_eq!(cluster.client(1).read("a", ()).wait(), Ok(Some(value)));
}

#[test]
fn the_client_and_the_backup_of_another_service_are_refused() {
    let dir = temp_dir();
    let (node, address) = serve(dir.path(), first::Bank);
    let names_both = |cause: &str| cause.contains("\"Bank\"") && cause.contains("\"Echo\"");
    let refusal = remote::<Echo<u8>>(address).unwrap_err();
    assert!(matches!(&refusal, ConnectError::Refused(cause) if names_both(cause)), "{refusal}");

    let backup = dir.path().join("backup");
    wait_for("a backup", || node.admin().backup(&backup, drop));
    let other = TestCluster::new(dir.path().join("other"), 1, Echo::<u8>(PhantomData)).unwrap();
    let refusal = other.admin(1).restore(&backup, drop).unwrap_err().to_string();
    assert!(names_both(&refusal), "{refusal}");
}

#[test]
fn a_request_id_is_refused_with_other_commands() {
    type Command = (u64, HashMap<u64, u64>);
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Echo::<Command>(PhantomData)).unwrap();
    cluster.split_at("m").unwrap();
    let command = |amount| (amount, HashMap::from_iter((0..20).map(|it| (it, it))));
    for (keys, id) in [(&["a"][..], RequestId::random()), (&["a", "z"], RequestId::from_key("a"))] {
        let write = |first| {
            let commands = keys.iter().zip([first, 1]).map(|(key, amount)| (key, command(amount)));
            cluster.client(1).write_many_with_id(id, commands).wait()
        };
        let replies = write(10).unwrap();
        assert!(matches!(write(999), Err(Error::Failed(Failure::InvalidId(_)))));
        cluster.client(1).write("a", command(5)).wait().unwrap();
        assert_eq!(write(10), Ok(replies));
        assert_eq!(cluster.client(1).read("a", ()).wait(), Ok(Some(command(5))));
    }
}

/// No two replies to its query are equal.
struct Restless(Arc<AtomicU64>);

impl Service for Restless {
    type Command = u64;
    type Query = ();
    type Reply = (u64, u64, HashMap<u64, u64>);
    type Error = ();

    fn apply(&self, key: &[u8], value: u64, rows: &mut Rows<'_>) -> Result<Self::Reply, ()> {
        rows.store("", &value);
        self.read(key, (), rows)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Self::Reply, ()> {
        let map = (0..20).map(|it| (it, it)).collect();
        Ok((rows.load("").unwrap_or(0), self.0.fetch_add(1, SeqCst), map))
    }
}

#[test]
fn only_a_write_wakes_a_watch() {
    let dir = temp_dir();
    let (node, address) = serve(dir.path(), Restless(Arc::default()));
    for (key, client) in [("local", node.client()), ("remote", remote(address).unwrap())] {
        let mut watch = client.watch(key, ());
        assert_eq!(watch.next().wait().unwrap().0, 0);
        for value in 1..=3 {
            let mut next = watch.next();
            for other in 0..10 {
                assert_eq!(block_on(poll_once(&mut next)), None, "the key is idle");
                client.write("other", other).wait().unwrap();
            }
            client.write(key, value).wait().unwrap();
            assert_eq!(next.wait().unwrap().0, value);
        }
    }
}

/// A command puts its bytes, or else a copy of a stored row.
struct Copier;

impl Service for Copier {
    type Command = Option<Vec<u8>>;
    type Query = ();
    type Reply = (Vec<u8>, Option<u64>);
    type Error = ();

    fn apply(
        &self,
        _: &[u8],
        bytes: Option<Vec<u8>>,
        rows: &mut Rows<'_>,
    ) -> Result<Self::Reply, ()> {
        let is_copy = bytes.is_none();
        rows.store("stored", &7_u64);
        rows.put("put", bytes.or_else(|| rows.get("stored")).unwrap());
        Ok((rows.get("put").unwrap(), is_copy.then(|| rows.load("put").unwrap())))
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Self::Reply, ()> {
        Ok((rows.scan(..).next().unwrap().1, None))
    }
}

#[test]
fn bytes_stay_bytes_also_if_they_look_like_a_stored_value() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Copier).unwrap();
    let client = cluster.client(1);
    let (copy, loaded) = client.write("a", None).wait().unwrap();
    assert_eq!(loaded, Some(7));
    let escaped = [&copy[..10], &[0], &copy].concat();
    for bytes in [copy, escaped] {
        assert_eq!(client.write("a", Some(bytes.clone())).wait(), Ok((bytes.clone(), None)));
        assert_eq!(client.read("a", ()).wait(), Ok((bytes, None)));
        assert_eq!(cluster.admin(1).status().unwrap().ranges[0].unnamed_rows, 1);
    }
}

static CASE: Mutex<Option<Case>> = Mutex::new(None);

/// It is written as the value of the current case, and read as its new type.
#[derive(Debug, Default)]
struct Edited(Option<Value>);

impl Serialize for Edited {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        CASE.lock().unwrap().as_ref().unwrap().value.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Edited {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        CASE.lock().unwrap().as_ref().unwrap().new.deserialize(from).map(|it| Self(Some(it)))
    }
}

#[derive(Serialize, Deserialize)]
enum Carry {
    Input(Edited),
    Reply,
    Error,
    Row,
    Timer,
    Message,
}

/// It notes each value that arrives in it.
struct Carrier(Arc<Mutex<Option<Value>>>);

impl Service for Carrier {
    type Command = Carry;
    type Query = Edited;
    type Reply = Vec<Edited>;
    type Error = Edited;

    fn apply(&self, key: &[u8], carry: Carry, rows: &mut Rows<'_>) -> Result<Vec<Edited>, Edited> {
        match carry {
            Carry::Input(input) => return self.read(key, input, rows),
            Carry::Reply => return Ok(vec![Edited(None)]),
            Carry::Error => return Err(Edited(None)),
            Carry::Row => {
                rows.store("", &Edited(None));
                return self.read(key, rows.load("").unwrap(), rows);
            }
            Carry::Timer => rows.schedule("", rows.now(), &Carry::Input(Edited(None))),
            Carry::Message => rows.send(key, &Carry::Input(Edited(None))),
        }
        Ok(Vec::new())
    }

    fn read(&self, _: &[u8], input: Edited, _: &Rows<'_>) -> Result<Vec<Edited>, Edited> {
        *self.0.lock().unwrap() = input.0;
        Ok(Vec::new())
    }
}

#[test]
fn every_kind_of_value_arrives_in_an_edited_type_as_in_json() {
    let (dir, arrived) = (temp_dir(), Arc::<Mutex<Option<Value>>>::default());
    let cluster = TestCluster::new(dir.path(), 1, Carrier(Arc::clone(&arrived))).unwrap();
    let (client, take) = (cluster.client(1), || arrived.lock().unwrap().take());
    for (seed, case) in seeds(60).map(|seed| (seed, Case::new(seed))) {
        let Some(expected) = case.by_json() else { continue };
        *CASE.lock().unwrap() = Some(case.clone());
        let write = |carry| client.write(seed.to_string(), carry).wait();
        let mut found = vec![
            write(Carry::Input(Edited(None))).ok().and_then(|_| take()),
            client.read("", Edited(None)).wait().ok().and_then(|_| take()),
            write(Carry::Row).ok().and_then(|_| take()),
            write(Carry::Reply).ok().and_then(|mut replies| replies.remove(0).0),
            match write(Carry::Error) {
                Err(Error::Rejected { error, .. }) => error.0,
                _ => None,
            },
        ];
        for carry in [Carry::Timer, Carry::Message] {
            write(carry).unwrap();
            found.push(wait_for("the command to run", || {
                let failed = client.failed_commands(..).wait().unwrap().pop();
                let failed = failed.map(|failed| client.discard(&failed).wait().unwrap());
                failed.map(|()| None).or_else(|| take().map(Some))
            }));
            // The command could otherwise run again with the next case.
            client.write("", Carry::Reply).wait().ok();
        }
        assert_eq!(found, vec![expected; 7], "{case:?}");
    }
}
