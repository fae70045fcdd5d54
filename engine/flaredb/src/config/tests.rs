//! Tests of configuration parsing, precedence and validation.

use super::*;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/node.example.toml");
const REFERENCE: &str = include_str!("../../../docs/flaredb/CONFIGURATION.md");

fn parse(text: &str) -> Result<Values, ConfigError> {
    let mut sources = Sources::default();
    sources.read_toml("node.toml".as_ref(), text).map(|()| sources.values)
}

/// Returns a copy of the example that names no secret, which is a file of a real node.
fn example() -> tempfile::NamedTempFile {
    let (copy, text) = (tempfile::NamedTempFile::new().unwrap(), std::fs::read_to_string(EXAMPLE));
    std::fs::write(&copy, text.unwrap().replace("\ncluster_secret_file", "\n#")).unwrap();
    copy
}

fn file() -> Sources {
    Sources::from_file(example().path()).unwrap()
}

/// Returns the example's configuration, with these overrides.
fn with(text: &str) -> Result<Config, ConfigError> {
    Config::from_toml(&[&std::fs::read_to_string(example()).unwrap(), text])
}

#[test]
fn the_example_is_a_configuration() {
    let config = Config::new(file()).unwrap();
    assert_eq!((config.node, config.nodes.len(), config.values.replicas), (1, 3, 3));
    assert_eq!(config.engine().groups.len(), config.groups);
}

#[test]
fn later_origins_win_and_are_told() {
    let mut sources = file();
    for (name, value) in [("FLAREDB_CORES", "2"), ("FLAREDB_NODE", "2"), ("PATH", "/bin")] {
        sources.read_variable(name.as_ref(), value.as_ref()).unwrap();
    }
    let command = clap::Command::new("start").args(Sources::flags());
    sources.read_flags(&command.get_matches_from(["start", "--node", "3"])).unwrap();
    let config = Config::new(sources).unwrap();
    assert_eq!((config.node, config.cores, config.groups), (3, 2, 12));
    let told = config.describe();
    assert!(told.contains("node                 flag           3\n"), "{told}");
    assert!(told.contains("cores                environment    2\n"), "{told}");
    assert!(told.contains("replicas             file           3\n"), "{told}");
    assert!(told.contains("groups               default        12\n"), "{told}");
    assert!(told.contains("advertise_standalone default        (none)\n"), "{told}");
}

#[test]
fn the_data_folder_remembers_the_number_of_cores() {
    let folder = tempfile::tempdir().unwrap();
    let node = "cluster 0\nnode 1\nshards 1000\nstore 0\nincarnation 1\n";
    std::fs::write(folder.path().join("NODE"), node).unwrap();
    let of =
        |cores: &str| with(&format!("data = {:?}\ngroups = 12\n{cores}", folder.path())).unwrap();
    assert_eq!((of("").cores, of("cores = 'auto'").cores), (1000, 1000));
    assert!(of("").describe().contains("cores                data directory 1000\n"));
    // An explicit value is checked when the data directory is opened.
    assert_eq!(of("cores = 3").cores, 3);
}

#[test]
fn the_data_folder_remembers_the_number_of_groups() {
    let folder = tempfile::tempdir().unwrap();
    let groups = |line| with(&format!("data = {:?}\n{line}", folder.path())).map(|it| it.groups);
    assert_ne!(groups("").unwrap(), 77);
    std::fs::write(folder.path().join("NODE"), "").unwrap();
    let unknown = groups("").unwrap_err().to_string();
    assert!(unknown.contains("set it once"), "{unknown}");
    std::fs::write(folder.path().join("GROUPS"), "77\n").unwrap();
    assert_eq!(groups("").unwrap(), 77);
    assert_eq!(groups("groups = 5").unwrap(), 5, "the start refuses that");
}

#[test]
fn a_joining_node_does_not_use_the_default_number_of_groups() {
    let folder = tempfile::tempdir().unwrap();
    let joining = || with(&format!("join = true\ndata = {:?}", folder.path())).unwrap();
    assert!(joining().lacks_groups() && joining().describe().contains("(from the cluster)"));
    std::fs::write(folder.path().join("GROUPS"), "77\n").unwrap();
    assert_eq!((joining().lacks_groups(), joining().groups), (false, 77));
}

#[test]
fn mistakes_are_named() {
    let error = file().read_variable("FLAREDB_NODEE".as_ref(), "1".as_ref()).unwrap_err();
    assert!(error.to_string().contains("FLAREDB_NODEE"));
    assert!(Config::from_toml(&[]).unwrap_err().to_string().contains("`node` is missing"));
    for (line, expected) in [
        ("nodee = 1", "unknown field `nodee`"),
        ("node = 'x'", "line 1"),
        ("node = 9", "invalid value `9` for `node`"),
        ("groups = 20000", "invalid value `20000` for `groups`"),
        ("cores = 'many'", "`cores`"),
        ("segment_bytes = 5", "`segment_bytes`"),
        ("log_sync = 'never'", "auto, dsync, flush or blocking"),
        ("snapshot_log_bytes = 5", "`snapshot_log_bytes`"),
        ("password = ''", "`password`"),
        ("tuning.timeout = -1", "out of range"),
        ("tuning.save = 1", "no such setting"),
        ("tuning.maxmemory = 1", "memory_bytes_max"),
    ] {
        let error = with(line).unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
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
        let read = sources.read_variable("FLAREDB_STANDALONE".as_ref(), value.as_ref());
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
        let config = with(&format!("cores = 2\nclient_endpoint = 'core'\nstandalone = '{addr}'"));
        config.err().map(|error| error.to_string())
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
        let error = Sources::from_file(&path).unwrap_err().to_string();
        assert!(error.contains("line 2: ") && !error.contains("73502"), "{error}");
    }
}

#[test]
fn what_the_engine_refuses_is_refused_here() {
    for limits in ["core_client_bytes_max = 5", "core_client_requests_max = 0"] {
        let error = with(&format!("[limits]\n{limits}")).unwrap_err().to_string();
        assert!(error.contains("limits on"), "{error}");
    }
    assert!(with("[limits]\ncore_client_bytes_max = 4096").is_ok());
}

#[test]
fn certificates_are_named_after_the_cluster_unless_told_otherwise() {
    let of = |text: &str| with(text).unwrap();
    let files = "[tls]\ncert = \"c.pem\"\nkey = \"k.pem\"\nca = \"a.pem\"\n";
    let config = of(files);
    let tls = config.engine().tls.unwrap();
    assert_eq!((tls.domain.as_str(), tls.key.to_str()), (config.cluster.as_str(), Some("k.pem")));
    assert!(config.describe().contains("tls                  file           c.pem\n"));
    let tls = of(&format!("{files}domain = \"example.org\"")).engine().tls.unwrap();
    assert_eq!(tls.domain, "example.org");
    assert_eq!(of("").engine().tls, None);
    assert!(parse("[tls]\ncert = \"c.pem\"").is_err(), "all three belong together");
}

#[test]
fn the_example_and_the_reference_show_the_default_limits_and_tuning() {
    let example = std::fs::read_to_string(EXAMPLE).unwrap();
    let tables = example.lines().skip_while(|line| *line != "# [limits]");
    let tables = tables.filter(|line| line.starts_with("# [") || line.contains(" = "));
    let lines: Vec<&str> = tables.map(|line| line.split('#').nth(1).unwrap().trim()).collect();
    let shown = parse(&lines.join("\n")).unwrap();
    assert_eq!(shown.limits.limits(), engine::Limits::default());
    let values = |given| tuning::Tuning::new(None, &given).each().collect::<Vec<_>>();
    assert_eq!(values(shown.tuning), values(BTreeMap::new()));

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
        let Some(row) = rows.iter().position(|row| row.starts_with(&start)) else {
            panic!("CONFIGURATION.md lacks this row:\n{start}|{}. |", setting.help);
        };
        rows.remove(row);
    }
    assert!(rows.is_empty(), "CONFIGURATION.md has rows without a setting: {rows:#?}");
}

#[test]
fn repair_is_recognised_in_any_case() {
    assert!(with("on_wal_corruption = ' Repair'").unwrap().auto_repair);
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
        let error = Sources::from_file(file.path()).unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains(cause), "{error}");
        assert!(!error.contains("hidden"), "{error}");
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
