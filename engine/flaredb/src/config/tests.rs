//! Tests of configuration parsing, precedence and validation.

use super::*;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/node.example.toml");
const REFERENCE: &str = include_str!("../../../docs/flaredb/CONFIGURATION.md");

fn parse(text: &str) -> Result<Partial, toml::de::Error> {
    toml::from_str(text)
}

/// Returns a copy of the example that names no secret, which is a file of a real node.
fn example() -> tempfile::NamedTempFile {
    let (copy, text) = (tempfile::NamedTempFile::new().unwrap(), std::fs::read_to_string(EXAMPLE));
    std::fs::write(&copy, text.unwrap().replace("\ncluster_secret_file", "\n#")).unwrap();
    copy
}

fn file() -> Partial {
    Partial::from_file(example().path()).unwrap()
}

#[test]
fn the_example_is_a_configuration() {
    let none = Partial::default();
    let config = Config::merge(&file(), &none, &none).unwrap();
    assert_eq!((config.node, config.nodes.len(), config.replicas), (1, 3, 3));
    assert_eq!(config.engine().groups.len(), config.groups);
}

#[test]
fn later_origins_win_and_are_told() {
    let variables = [("FLAREDB_CORES", "2"), ("FLAREDB_NODE", "2"), ("PATH", "/bin")];
    let variables = variables.map(|(k, v)| (k.into(), v.into()));
    let environment = Partial::from_environment(variables.into_iter()).unwrap();
    let flags = Partial { node: Some(3), ..Partial::default() };
    let config = Config::merge(&file(), &environment, &flags).unwrap();
    assert_eq!((config.node, config.cores, config.groups), (3, 2, 12));
    let told = config.describe();
    assert!(told.contains("node                 flag           3\n"), "{told}");
    assert!(told.contains("cores                environment    2\n"), "{told}");
    assert!(told.contains("replicas             file           3\n"), "{told}");
    assert!(told.contains("groups               default        12\n"), "{told}");
    assert!(told.contains("advertise_standalone default        (none)\n"), "{told}");
}

fn tuned(name: &str, value: i64) -> Option<BTreeMap<String, i64>> {
    Some(BTreeMap::from([(name.to_owned(), value)]))
}

#[test]
fn the_data_folder_remembers_the_number_of_cores() {
    let folder = tempfile::tempdir().unwrap();
    let node = "cluster 0\nnode 1\nshards 1000\nstore 0\nincarnation 1\n";
    std::fs::write(folder.path().join("NODE"), node).unwrap();
    let of = |cores: Option<&str>| {
        let (cores, data) = (cores.map(number_or_word), Some(folder.path().to_owned()));
        let flags = Partial { cores, data, groups: Some(12), ..Partial::default() };
        Config::merge(&file(), &Partial::default(), &flags).unwrap()
    };
    assert_eq!((of(None).cores, of(Some("auto")).cores), (1000, 1000));
    assert!(of(None).describe().contains("cores                data directory 1000\n"));
    // An explicit value is checked when the data directory is opened.
    assert_eq!(of(Some("3")).cores, 3);
}

#[test]
fn the_data_folder_remembers_the_number_of_groups() {
    let folder = tempfile::tempdir().unwrap();
    let none = Partial::default();
    let flags = Partial { data: Some(folder.path().to_owned()), ..none.clone() };
    let groups = |file: &Partial| Config::merge(file, &none, &flags).unwrap().groups;
    let few = Partial { groups: None, ..file() };
    let usual = groups(&few);
    std::fs::write(folder.path().join("NODE"), "").unwrap();
    let unknown = Config::merge(&few, &none, &flags).unwrap_err().to_string();
    assert!(unknown.contains("set it once"), "{unknown}");
    std::fs::write(folder.path().join("GROUPS"), "77\n").unwrap();
    assert_eq!((usual != 77, groups(&few)), (true, 77));
    assert_eq!(groups(&Partial { groups: Some(5), ..few }), 5, "the start refuses that");
}

#[test]
fn a_joining_node_does_not_use_the_default_number_of_groups() {
    let folder = tempfile::tempdir().unwrap();
    let (none, data) = (Partial::default(), Some(folder.path().to_owned()));
    let file = Partial { groups: None, join: Some(true), data, ..file() };
    let mut sources = Sources::default();
    file.apply(Origin::File, &mut sources);
    let config = Config::new(sources.clone()).unwrap();
    assert!(config.lacks_groups() && config.describe().contains("(from the cluster)"));
    let error = Config::merge(&file, &none, &none).unwrap_err();
    assert!(matches!(error, ConfigError::Needed { key: "groups", .. }), "{error}");
    std::fs::write(folder.path().join("GROUPS"), "77\n").unwrap();
    let config = Config::new(sources).unwrap();
    assert_eq!((config.lacks_groups(), config.groups), (false, 77));
}

#[test]
fn mistakes_are_named() {
    assert!(parse("nodee = 1").unwrap_err().message().contains("unknown field `nodee`"));
    assert!(parse("node = \"x\"").is_err());
    let variable = ("FLAREDB_NODEE".into(), "1".into());
    let error = Partial::from_environment([variable].into_iter()).unwrap_err();
    assert!(error.to_string().contains("FLAREDB_NODEE"));
    let none = Partial::default();
    let error = Config::merge(&none, &none, &none).unwrap_err();
    assert!(error.to_string().contains("`node` is missing"));
    let with = |change: fn(&mut Partial)| {
        let mut flags = Partial::default();
        change(&mut flags);
        Config::merge(&file(), &none, &flags).unwrap_err().to_string()
    };
    assert!(with(|p| p.node = Some(9)).contains("invalid value `9` for `node`"));
    assert!(with(|p| p.groups = Some(20_000)).contains("invalid value `20000` for `groups`"));
    assert!(with(|p| p.cores = Some(number_or_word("many"))).contains("`cores`"));
    assert!(with(|p| p.segment_bytes = Some(5)).contains("`segment_bytes`"));
    assert!(with(|p| p.log_sync = Some("never".into())).contains("auto, dsync, flush or blocking"));
    assert!(with(|p| p.snapshot_log_bytes = Some(5)).contains("`snapshot_log_bytes`"));
    assert!(with(|p| p.password = Some(String::new())).contains("`password`"));
    assert!(with(|p| p.tuning = tuned("timeout", -1)).contains("out of range"));
    assert!(with(|p| p.tuning = tuned("save", 1)).contains("no such setting"));
    assert!(with(|p| p.tuning = tuned("maxmemory", 1)).contains("memory_bytes_max"));
}

#[test]
fn the_standalone_address_comes_from_any_source() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    let read = |line: &str| {
        let example = std::fs::read_to_string(example()).unwrap();
        std::fs::write(&path, format!("\n{line}\n{example}")).unwrap();
        Sources::from_file(&path).map_err(|error| error.to_string())
    };
    let file = read("standalone = '127.0.0.1:1'").unwrap();
    let variable = |value: &str| {
        let mut sources = file.clone();
        let read = sources.read_variable("FLAREDB_STANDALONE".as_ref(), value.as_ref(), |_| true);
        read.map(|()| sources)
    };
    for (sources, expected) in [
        (file.clone(), "standalone           file           127.0.0.1:1\n"),
        (variable("127.0.0.1:2").unwrap(), "standalone           environment    127.0.0.1:2\n"),
    ] {
        let lines = Config::new(sources).unwrap().describe();
        assert!(lines.contains(expected), "{lines}");
    }
    for (line, expected) in [
        ("standalone = '6379'", "line 2: expected IP:port"),
        ("standalon = '127.0.0.1:1'", "line 2: unknown field `standalon`"),
    ] {
        let error = read(line).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(variable("6379").unwrap_err().to_string().contains("for `standalone`"));
}

#[test]
fn the_standalone_port_differs_from_the_other_ports_of_the_node() {
    let error = |addr: &str| {
        let mut sources = Sources::from_file(example().path()).unwrap();
        parse("cores = 2\nclient_endpoint = 'core'").unwrap().apply(Origin::Flag, &mut sources);
        sources.values.standalone = addr.parse().ok();
        Config::new(sources).err().map(|error| error.to_string())
    };
    for (addr, port) in [
        ("10.0.0.1:7000", "client port"),
        ("0.0.0.0:7001", "client port"),
        ("10.0.0.1:7100", "peer port"),
        ("127.0.0.1:9700", "HTTP port"),
    ] {
        assert!(error(addr).unwrap().contains(port), "{addr}");
    }
    for addr in ["10.0.0.1:7002", "127.0.0.1:7000", "0.0.0.0:0"] {
        assert_eq!(error(addr), None);
    }
}

#[test]
fn a_password_without_quotes_is_not_shown() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.toml");
    for secret in ["73502", "73502.5", "73502x", "x73502", "[73502]", "{ a = 73502 }", "\"73502"] {
        std::fs::write(&path, format!("node = 1\npassword = {secret}\ncores = 1\n")).unwrap();
        let error = Partial::from_file(&path).unwrap_err().to_string();
        assert!(error.contains("line 2: ") && !error.contains("73502"), "{error}");
    }
}

#[test]
fn what_the_engine_refuses_is_refused_here() {
    let none = Partial::default();
    let with = |text: &str| Config::merge(&file(), &none, &parse(text).unwrap());
    for limits in ["door_bytes_max = 5", "door_requests_max = 0"] {
        let error = with(&format!("[limits]\n{limits}")).unwrap_err().to_string();
        assert!(error.contains("limits on"), "{error}");
    }
    assert!(with("[limits]\ndoor_bytes_max = 4096").is_ok());
}

#[test]
fn nodes_fit_on_a_line() {
    let all = nodes("2=10.0.0.2:7100/10.0.0.2:7000, 1=[::1]:7100/[::1]:7000").unwrap();
    assert_eq!((all[0].id, all[1].client.port()), (2, 7000));
    assert!(nodes("1=here/there").is_err());
}

#[test]
fn certificates_are_named_after_the_cluster_unless_told_otherwise() {
    let none = Partial::default();
    let of = |text: &str| {
        let mut file = file();
        file.tls = parse(text).unwrap().tls;
        Config::merge(&file, &none, &none).unwrap()
    };
    let files = "[tls]\ncert = \"c.pem\"\nkey = \"k.pem\"\nca = \"a.pem\"\n";
    let config = of(files);
    let tls = config.engine().tls.unwrap();
    assert_eq!((tls.domain.as_str(), tls.key.to_str()), (config.cluster.as_str(), Some("k.pem")));
    assert!(config.describe().contains("tls                  file           c.pem\n"));
    let tls = of(&format!("{files}domain = \"example.org\"")).engine().tls.unwrap();
    assert_eq!(tls.domain, "example.org");
    assert_eq!(Config::merge(&file(), &none, &none).unwrap().engine().tls, None);
    assert!(parse("[tls]\ncert = \"c.pem\"").is_err(), "all three belong together");
}

#[test]
fn both_spellings_of_a_limit_set_the_same_field() {
    type Field = fn(engine::Limits) -> usize;
    let cases: [(&str, &str, Field); 7] = [
        ("core_client_requests_max", "door_requests_max", |l| l.door_requests),
        ("core_client_bytes_max", "door_bytes_max", |l| l.door_bytes),
        ("core_client_input_bytes_max", "door_input_bytes_max", |l| l.door_input_bytes),
        ("core_client_output_bytes_max", "door_output_bytes_max", |l| l.door_output_bytes),
        ("read_reply_bytes_max", "answer_bytes_max", |l| l.read_reply_bytes()),
        ("wal_pending_bytes_max", "log_fill_bytes_max", |l| l.wal_pending_bytes()),
        ("throttle_bytes_per_second", "flood_bytes_per_second", |l| {
            l.flood_bytes_per_second as usize
        }),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |keys: String| {
        std::fs::write(&file, format!("[limits]\n{keys}")).unwrap();
        Partial::from_file(file.path())
    };
    for (name, alias, field) in cases {
        for key in [name, alias] {
            let entry = read(format!("{key} = 7")).unwrap().limits.unwrap();
            assert_eq!(field(entry.limits()), 7, "{key}");
            assert_eq!(entry.describe(), format!("{name}=7"));
        }
        let error = read(format!("{alias} = 7\n{name} = 7")).unwrap_err().to_string();
        assert!(error.contains(&format!("`{name}` and its alias `{alias}` are both")), "{error}");
    }
}

#[test]
fn the_example_and_the_reference_show_the_default_limits_and_tuning() {
    let example = std::fs::read_to_string(EXAMPLE).unwrap();
    let tables = example.lines().skip_while(|line| *line != "# [limits]");
    let tables = tables.filter(|line| line.starts_with("# [") || line.contains(" = "));
    let lines: Vec<&str> = tables.map(|line| line.split('#').nth(1).unwrap().trim()).collect();
    let shown = parse(&lines.join("\n")).unwrap();
    assert_eq!(shown.limits.unwrap().limits(), engine::Limits::default());
    let values = |given| tuning::Tuning::new(None, &given).each().collect::<Vec<_>>();
    assert_eq!(values(shown.tuning.unwrap()), values(BTreeMap::new()));

    for (key, value) in lines.iter().filter_map(|line| line.split_once(" = ")) {
        assert!(REFERENCE.contains(&format!("| `{key}` | `{value}`")), "{key}");
    }
}

#[test]
fn the_reference_has_a_row_for_each_setting() {
    let lines = REFERENCE.lines().skip_while(|line| *line != "## Cluster");
    let lines = lines.take_while(|line| *line != "## TLS");
    let mut rows: Vec<&str> = lines.filter(|line| line.starts_with("| `")).collect();
    // TOML tables have sections of their own.
    for setting in SETTINGS.iter().filter(|s| (s.read_text)(&mut Values::default(), "").is_some()) {
        let default = (setting.show)(&Values::default());
        let default = default.map_or(setting.unset.to_owned(), |value| format!("`{value}`"));
        let start = format!("| `{}` | {default} ", setting.key);
        let end = setting.alias.map_or(String::new(), |alias| format!(" `{alias}` |"));
        let Some(row) = rows.iter().position(|row| row.starts_with(&start) && row.ends_with(&end))
        else {
            panic!("CONFIGURATION.md lacks this row:\n{start}|{}. |{end}", setting.help);
        };
        rows.remove(row);
    }
    assert!(rows.is_empty(), "CONFIGURATION.md has rows without a setting: {rows:#?}");
}

#[test]
fn the_public_types_are_views_of_the_table() {
    let environment = |name: &str, value: &str| {
        Partial::from_environment([(name.into(), value.into())].into_iter())
    };
    let none = Partial::default();
    let expected = Partial { on_log_damage: Some("fail".into()), ..none.clone() };
    assert_eq!(environment("FLAREDB_ON_LOG_DAMAGE", "fail").unwrap(), expected);
    assert!(matches!(environment("FLAREDB_ZONE", "a"), Err(ConfigError::UnknownVariable(_))));
    assert!(environment("FLAREDB_NODES", "1=db-1.test:1/db-1.test:2").is_err());

    let mut config = Config::merge(&file(), &none, &none).unwrap();
    assert_eq!(Config::new(Sources::from_file(example().path()).unwrap()).unwrap(), config);
    config.zone = Some("a".into());
    assert!(config.describe().contains("zone                 default        a\n"));
}

#[test]
fn repair_is_recognised_in_any_case() {
    let flags = Partial { on_log_damage: Some(" Repair".into()), ..Partial::default() };
    assert!(Config::merge(&file(), &Partial::default(), &flags).unwrap().auto_repair);
}

#[test]
fn a_mistake_in_the_file_is_named_by_its_cause() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let cases: [(&[u8], &str); 8] = [
        (b"\nnode\xc2\xa0= 1", "column 5 has a no-break space"),
        (b"\nnode\xa0= 1", "is not UTF-8"),
        (b"[[nodes]]\ngroups = 4", "put it above the first [[nodes]]"),
        (b"[[nodes]]\ncert = 'a'", "put it below a header such as [tls]"),
        (b"[tuning]\npassword = 'hidden'", "`password` is misplaced"),
        (b"[tuning]\nscript_time_limit = 5", "written `script-time-limit`, below [tuning]"),
        (b"\nscript_time_limit = 5", "written `script-time-limit`, below [tuning]"),
        (b"\nconnections_max = 5", "put it below [limits]"),
    ];
    for (text, cause) in cases {
        std::fs::write(&file, text).unwrap();
        for error in [Sources::from_file(file.path()).err(), Partial::from_file(file.path()).err()]
        {
            let error = error.unwrap().to_string();
            assert!(error.contains("line 2") && error.contains(cause), "{error}");
            assert!(!error.contains("hidden"), "{error}");
        }
    }
}

#[test]
fn an_advertised_standalone_address_must_be_one_that_clients_can_dial() {
    let dir = tempfile::tempdir().unwrap();
    let (path, data) = (dir.path().join("node.toml"), dir.path().join("data"));
    let read = |address: &str, standalone: &str| {
        let text = format!(
            "node = 1\ncluster = 'a'\ndata = {data:?}\nadvertise_standalone = '{address}'\n\
             nodes = [{{ id = 1, peer = '127.0.0.1:7100', client = '127.0.0.1:7000' }}]\n\
             {standalone}"
        );
        std::fs::write(&path, text).unwrap();
        Sources::from_file(&path).and_then(Config::new).map_err(|error| error.to_string())
    };
    let standalone = "standalone = '127.0.0.1:6379'";
    read("db.test:16379", standalone).unwrap();
    for (address, cause) in [
        ("0.0.0.0:6379", "clients can dial"),
        ("[::]:6379", "clients can dial"),
        ("db.test:0", "clients can dial"),
        ("db.test", "line 4"),
        ("db.test:65536", "line 4"),
        ("two words:6379", "line 4"),
    ] {
        let error = read(address, standalone).unwrap_err();
        assert!(error.contains(cause), "{address}: {error}");
    }
    assert!(read("db.test:16379", "").unwrap_err().contains("set `standalone` too"));
}
