use proptest::prelude::*;

use super::*;

const EXAMPLE: &str = include_str!("../../example.toml");

fn parse(text: &str) -> Result<String, String> {
    Settings::parse(text, Choice::Own(Some(2))).map(|settings| format!("{settings:?}"))
}

#[test]
fn one_file_serves_all_nodes() {
    let [first, second] = [1, 2].map(|it| Settings::parse(EXAMPLE, Choice::Own(Some(it))).unwrap());
    assert_eq!(second.client_tls().unwrap().cert, Path::new("/etc/shop/node-2.pem"));
    assert_eq!(first.backups().interval, Duration::from_secs(6 * 3600));
    assert!(first.backups().takes_turns && second.backups().takes_turns);
    assert!(Settings::parse(EXAMPLE, Choice::Own(None)).unwrap_err().contains("--node"));
    assert_eq!(Settings::parse(EXAMPLE, Choice::Any(None)).unwrap().config.node, 1);
}

#[test]
fn the_server_trims_its_heap_unless_the_file_says_otherwise() {
    let trims = |text: &str| Settings::parse(text, Choice::Any(None)).unwrap().config.trim_heap;
    assert!(trims(EXAMPLE) && Settings::new(Config::new(1, "data", [])).config.trim_heap);
    assert!(!trims(&format!("trim_heap = false\n{EXAMPLE}")));
}

#[test]
fn without_tokens_only_the_peer_port_leaves_loopback() {
    let text = "node = 1\ndata = 'd'\nnodes.1 = '192.0.2.1:7800'\ninsecure_peers = true\n";
    let listen = |more: &str| {
        let settings = Settings::parse(&format!("{text}{more}"), Choice::Own(None)).unwrap();
        (settings.listen().map(|it| it.to_string()), settings.check_ports("shop").unwrap().len())
    };
    assert_eq!(
        listen(""),
        (["192.0.2.1:7800", "127.0.0.1:7700", "127.0.0.1:7900"].map(Into::into), 1)
    );
    let (addresses, warnings) = listen("client_token_file = 'a'\noperator_token_file = ['b', 'c']");
    assert_eq!((&*addresses[1], &*addresses[2], warnings), ("192.0.2.1:7700", "192.0.2.1:7900", 3));
    let (addresses, warnings) = listen("insecure_clients = true");
    assert_eq!((&*addresses[1], &*addresses[2], warnings), ("192.0.2.1:7700", "192.0.2.1:7900", 3));
    let (addresses, warnings) = listen("listen_http = '0.0.0.0:80'");
    assert_eq!((&*addresses[2], warnings), ("0.0.0.0:80", 2));
}

#[test]
fn the_habits_of_editors_and_templates_change_nothing() {
    for text in [
        format!("\u{feff}{EXAMPLE}"),
        EXAMPLE.replace('\n', "\r\n"),
        EXAMPLE.replace('\n', " \t\n\t"),
        EXAMPLE.trim_end().replace(" = ", "="),
        EXAMPLE.replace('"', "'"),
        EXAMPLE.replace("= 7", "= \"7\"").replace("256MiB", "256 mb").replace("6h", "360m"),
        EXAMPLE.replace("db-1.example", "DB-1.Example"),
    ] {
        assert_eq!(parse(&text).unwrap(), parse(EXAMPLE).unwrap(), "{text}");
    }
}

#[test]
fn a_mistake_gets_its_cause() {
    let replace = |old, new| EXAMPLE.replacen(old, new, 1);
    for (text, cause) in [
        (replace("\"shop\"", "“shop”"), "line 3: column 11 has a typographic quote"),
        (replace("cluster =", "cluster\u{a0}="), "no-break space"),
        (replace("\"256MiB\"", "256MiB"), "line 5: "),
        (replace("256MiB", "1.5GiB"), "`cache_bytes`"),
        (replace("backup_keep", "Backup-Keep"), "must be written `backup_keep`"),
        (replace("backup_keep", "backups"), "unknown setting `backups`"),
        (replace("backup_keep", "split_bytes"), "put it below [placement]"),
        (replace("\"6h\"", "3600"), "`3600`: expected a time with a unit"),
        (replace("\"6h\"", "\"3600\""), "`backup_interval`"),
        (replace("6h", "6ms"), "expected at least 1s"),
        (replace("[nodes]\n", "[nodes]\ncores = 2\n"), "`cores` is misplaced"),
        (format!("{EXAMPLE}cores = 2"), "`cores` is misplaced"),
        (replace("example:7800", "example"), "host:port"),
        (format!("```toml\n{EXAMPLE}```"), "line 1: this is a code fence"),
        (replace("2 = ", "1 = "), "duplicate key"),
        (replace("operator_token_file", "#"), "needs `operator_token_file`"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

proptest! {
    #[test]
    fn a_damaged_file_is_refused_with_a_message_or_is_valid(
        edits in prop::collection::vec((0..EXAMPLE.len(), 0..6_usize, any::<char>()), 1..4),
    ) {
        let mut text = Vec::from_iter(EXAMPLE.chars());
        for (at, removed, inserted) in edits {
            let end = text.len().min(at + removed);
            text.splice(at.min(end)..end, [inserted]);
        }
        match Settings::parse(&String::from_iter(text), Choice::Own(Some(2))) {
            Ok(settings) => prop_assert!(settings.config.validate().is_ok()),
            Err(cause) => prop_assert!(!cause.is_empty()),
        }
    }
}
