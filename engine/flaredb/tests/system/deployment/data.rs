//! Restores, and oversized values.

use test_support::resp::{command, text};

use super::*;
use crate::support::node::info_number;
use crate::support::site::restore;

/// Has every type, a consumer group, another database, a function library and a module's value.
const MIXED: &[u8] = include_bytes!("../../rdb/redis-8.8.rdb");

#[test]
fn restore_writes_nothing_unless_unsupported_data_may_be_skipped() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    for flags in [&[][..], &["--dry-run"]] {
        let (code, output) = restore(&site, "dump.rdb", MIXED, flags);
        assert_eq!(code, 1, "{output}");
        shows(&output, "1 keys of unsupported type array (first: `array`)");
        shows(&output, "the XNACK and IDMP records of 1 streams (first: `stream`)");
        shows(&output, "module types vectorset");
        shows(&output, "function libraries: library");
        shows(&output, "no keys were written; pass --skip-unsupported");
    }
    let (code, output) = restore(&site, "-", MIXED, &["--dry-run", "--skip-unsupported"]);
    shows(&output, "would restore 23 keys");
    assert_eq!((code, site.call("DBSIZE")), (0, Reply::Integer(0)));

    let (code, output) = restore(&site, "-", MIXED, &["--skip-unsupported"]);
    shows(&output, "skipping function libraries: library");
    assert_eq!((code, site.call("DBSIZE")), (0, Reply::Integer(22)));
    let last = "restored 23 keys, dropping 2 unsupported keys and records of 1 streams\n";
    assert!(output.ends_with(last), "{output}");
    shows(&output, "skipping the XNACK");
    assert_eq!(site.call("XPENDING stream readers").list()[..2], [Reply::Integer(1), text("1-3")]);
    assert_eq!(site.call("XLEN stream"), Reply::Integer(3));
    assert_eq!(site.call("GET text"), text("hello"));
    let (code, output) = restore(&site, "-", MIXED, &["--dry-run", "--skip-unsupported"]);
    assert!(code == 1 && output.contains("--replace"), "{output}");
}

#[test]
fn restore_names_and_counts_the_keys_that_it_drops() {
    let site = Site::new();
    let _node = site.start(flaredb(), "value_bytes_max = 1024");
    let mut writer = flaredb::rdb::Writer::new(Vec::new(), 0).unwrap();
    for n in 0..39 {
        writer.string(format!("key-{n}").as_bytes(), &vec![b'v'; 1024 + n], None).unwrap();
    }
    let (_, output) = restore(&site, "-", &writer.finish().unwrap(), &["--skip-unsupported"]);
    (1..39).for_each(|n| shows(&output, &format!("dropping key `key-{n}` in database 0")));
    assert!(output.ends_with("restored 1 keys, dropping 38 unsupported keys\n"), "{output}");
}

#[test]
fn restore_keeps_a_key_whose_replacement_is_rejected() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    let mut writer = flaredb::rdb::Writer::new(Vec::new(), 0).unwrap();
    writer.hash(b"hash", 1, [("field", "new")], None).unwrap();
    writer.list(b"list", 1, ["new".repeat(100_000)], None).unwrap();
    for line in ["SET hash old", "SET list old", "CONFIG SET maxmemory 1"] {
        assert_eq!(site.call(line), text("OK"));
    }
    wait_for("the memory is full", || site.call("SET hash old") != text("OK"));
    let flags = ["--replace", "--skip-memory-check"];
    let (_, output) = restore(&site, "-", &writer.finish().unwrap(), &flags);
    assert_eq!(["GET hash", "GET list"].map(|line| site.call(line)), ["old"; 2].map(text));
    shows(&output, "2 keys were not restored");
}

/// A count of keys, a count of elements in each, and the commands that add one. `K` stands for the
/// key, `N` for the element's number, and `V` and `W` for 100 and 1,500 bytes.
const SHAPES: &[(usize, usize, &str)] = &[
    (200, 1, "SET K N"),
    (100, 1, "SET KVV W EX 9000"),
    (50, 5, "HSET K fN N"),
    (1, 600, "HSET K fN V;HEXPIRE K 9000 FIELDS 1 fN"),
    (100, 3, "RPUSH K N"),
    (1, 400, "RPUSH K V"),
    (2, 20, "RPUSH K W WW"),
    (50, 10, "SADD K N00000"),
    (50, 10, "SADD K mN"),
    (1, 400, "SADD K NV"),
    (50, 10, "ZADD K N.5 N N mN"),
    (1, 400, "ZADD K N NV"),
    (50, 2, "XADD K * name N"),
    (1, 300, "XADD K * nameN V"),
    (1, 400, "XGROUP CREATE K g 0 MKSTREAM;XADD K * a N;XREADGROUP GROUP g c STREAMS K >"),
];

#[test]
fn restore_predicts_the_memory_of_every_type_to_within_five_percent() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    let (mut connection, at) = (site.connect(), site.client.to_string());
    let used = || info_number(site.client, "used_memory_dataset");
    for (keys, elements, commands) in SHAPES {
        let mut lines = Vec::new();
        for (key, n) in (0..*keys).flat_map(|key| (0..*elements).map(move |n| (key, n))) {
            let expand = |word: &str| match word {
                "EX" | "FIELDS" | "CREATE" | "MKSTREAM" | "GROUP" | "STREAMS" => word.to_owned(),
                _ => word
                    .replace('K', &format!("key{key}"))
                    .replace('N', &n.to_string())
                    .replace('V', &"v".repeat(100))
                    .replace('W', &"w".repeat(1500)),
            };
            for (name, rest) in commands.split(';').filter_map(|line| line.split_once(' ')) {
                let words = Vec::from_iter(rest.split(' ').map(expand));
                lines.push(format!("{name} {}", words.join(" ")));
            }
        }
        connection.pipeline(&lines);
        let (code, output) =
            run(flaredb_in(site.dir.path()).args(["backup", "--replace", "--at", &at, "b.rdb"]));
        assert_eq!(code, 0, "{output}");
        let (dump, bytes) = (fs::read(site.path("b.rdb")).unwrap(), used());
        assert_eq!(site.call("FLUSHALL"), text("OK"));
        for (limit, expected) in [(bytes, 0), (bytes * 95 / 100, 1)] {
            assert_eq!(site.call(&format!("CONFIG SET maxmemory {limit}")), text("OK"));
            let (code, output) = restore(&site, "-", &dump, &["--dry-run"]);
            assert_eq!(code, expected, "{commands} takes {bytes} bytes: {output}");
        }
        assert_eq!(site.call("CONFIG SET maxmemory 0"), text("OK"));
        wait_for("the keys are freed", || used() < 1000);
    }
}

#[test]
fn restore_of_a_damaged_file_writes_nothing() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    // More than the first batch of a restore.
    let mut writer = flaredb::rdb::Writer::new(Vec::new(), 0).unwrap();
    (0..30).for_each(|n| writer.string(&[n], &[b'v'; 100_000], None).unwrap());
    let whole = writer.finish().unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() - 100] ^= 1;
    for source in ["dump.rdb", "-", "/dev/stdin"] {
        for (dump, error) in [(&whole[..2_500_000], "truncated"), (&flipped, "checksum mismatch")] {
            let (code, output) = restore(&site, source, dump, &[]);
            shows(&output, error);
            assert_eq!((code, site.call("DBSIZE")), (1, Reply::Integer(0)), "{source}");
        }
    }
    assert_eq!(restore(&site, "/dev/stdin", &whole, &[]).0, 0);
    assert_eq!(site.call("DBSIZE"), Reply::Integer(30));
    let mut names = fs::read_dir(site.dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.all(|name| !name.to_string_lossy().starts_with("flaredb-restore")));
}

#[test]
fn restore_reads_old_versions_and_one_database_on_request() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    let dump = b"REDIS0003\xfe\0\0\x01a\x011\xfe\x10\0\x01b\x012\xff";
    let (code, output) = restore(&site, "dump.rdb", dump, &[]);
    shows(&output, "1 keys in database 16; raise `databases`");
    assert_eq!(code, 1);
    let (code, output) = restore(&site, "dump.rdb", dump, &["--database", "16"]);
    shows(&output, "restored 1 keys");
    assert_eq!((code, site.call("GET a"), site.call("GET b")), (0, Reply::Nil, text("2")));
}

#[test]
fn a_value_over_the_limit_gets_an_error_and_keeps_its_connection() {
    let site = Site::new();
    let _node = site.start(flaredb(), "value_bytes_max = 1048576");
    let (mut client, fits) = (site.connect(), "v".repeat(1 << 20));
    // The second is larger than a connection's input buffer may grow.
    for over in [format!("{fits}v"), fits.repeat(20)] {
        let pipeline = [&["SET", "k", &fits][..], &["SET", "k", &over, "GET"], &["STRLEN", "k"]];
        client.send(&pipeline.map(command).concat()).unwrap();
        assert_eq!(client.receive().unwrap(), text("OK"));
        shows(&format!("{:?}", client.receive().unwrap()), "value_bytes_max is 1048576");
        assert_eq!(client.receive().unwrap(), Reply::Integer(1 << 20));

        let transaction = [&["MULTI"][..], &["DEL", "k"], &["SET", "k", &over], &["EXEC"]];
        let replies = transaction.map(|words| client.call(words).unwrap());
        shows(&format!("{:?}", replies[3]), "EXECABORT");
        assert_eq!(client.call(&["EXISTS", "k"]).unwrap(), Reply::Integer(1));
    }
}
