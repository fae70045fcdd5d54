//! Source layers: imports go only downward, and `Shard` and `Host` stay inside their directories.

use std::iter::Peekable;

use proc_macro2::token_stream::IntoIter;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{assert_none, files};

/// The layers of each layered crate, from top to bottom.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "engine/src/",
        &[
            "node",
            "procedure",
            "host",
            "transport",
            "io",
            "shard",
            "placement",
            "api",
            "telemetry",
            "plant",
            "plant_switch",
        ],
    ),
    (
        "engine/ranges/src/",
        &[
            "node",
            "remote",
            "placement",
            "kv",
            "client",
            "courier",
            "router",
            "health",
            "machine",
            "registry",
            "load",
            "agreement",
            "home",
            "service",
            "rows",
            "outbox",
            "view",
            "changes",
            "codec",
            "range_table",
            "wire",
            "keys",
            "storage",
            "bounds",
            "spans",
            "request_id",
            "error",
            "counters",
            "limits",
            "sync",
            "plant",
        ],
    ),
    (
        "engine/flaredb/src/",
        &[
            "cli",
            "server",
            "command",
            "autopilot",
            "placement",
            "state",
            "acl",
            "config",
            "kv",
            "register",
            "rdb",
            "database",
            "slots",
            "spec",
            "resp",
            "sync",
            "plant",
        ],
    ),
];

/// The directory that has layers of its own, and those from top to bottom.
const KV: (&str, &[&str]) =
    ("engine/flaredb/src/kv/", &["group", "partition", "storage", "format"]);

/// Types with private fields, and the directory that holds all of their `impl` blocks.
const OWNERS: &[(&str, &str)] = &[("Shard", PURE), ("Host", "engine/src/host/")];

/// The directory that the simulator runs. It must be deterministic.
const PURE: &str = "engine/src/shard/";

/// Path prefixes that give access to I/O, clocks, threads or random iteration order.
const IMPURE: &[&str] = &[
    "crossbeam_channel",
    "libc",
    "net",
    "rustix",
    "socket2",
    "std::collections::HashMap",
    "std::collections::HashSet",
    "std::env",
    "std::fs",
    "std::io",
    "std::net",
    "std::os",
    "std::process",
    "std::thread",
    "std::time::Instant",
    "std::time::SystemTime",
    "wal",
];

/// Plain data and pure code under those prefixes.
const PLAIN_DATA: &[&str] = &[
    "net::BUSY_GRACE_TIMEOUTS",
    "net::Hello",
    "net::Impairment",
    "net::Piece",
    "net::health",
    "net::identity::History",
    "net::identity::RunStatus",
    "std::net::SocketAddr",
    "wal::NOTES",
];

/// The facts about one source file that the rules need.
#[derive(Default)]
struct Source {
    /// Every path of two or more segments, with `super` resolved to start at `crate`.
    paths: Vec<String>,
    /// The types that have an `impl` block.
    implemented: Vec<String>,
    /// The structs that have a field with any `pub`.
    open_structs: Vec<String>,
}

impl Source {
    /// Works on tokens, so it also sees macro arguments, and skips comments and strings.
    fn scan(&mut self, tokens: TokenStream, module: &[String]) {
        let mut tokens = tokens.into_iter().peekable();
        // The words since the previous item, outside angle brackets.
        let (mut header, mut depth) = (Vec::new(), 0usize);
        while let Some(token) = tokens.next() {
            match token {
                TokenTree::Ident(word) => {
                    let last = self.path(vec![word.to_string()], &mut tokens, module);
                    header.extend(last.filter(|_| depth == 0));
                }
                TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                    self.block(&std::mem::take(&mut header), group.stream(), module);
                    depth = 0;
                }
                TokenTree::Group(group) => self.scan(group.stream(), module),
                TokenTree::Punct(punct) => match punct.as_char() {
                    '<' => depth += 1,
                    '>' => depth = depth.saturating_sub(1),
                    ';' => (header, depth) = (Vec::new(), 0),
                    _ => {}
                },
                TokenTree::Literal(_) => {}
            }
        }
    }

    fn block(&mut self, header: &[String], body: TokenStream, module: &[String]) {
        let words = header.iter().map(String::as_str).take_while(|word| *word != "where");
        let mut module = module.to_vec();
        match words.collect::<Vec<_>>()[..] {
            [.., "mod", name] => module.push(name.to_owned()),
            ["impl", .., name] => self.implemented.push(name.to_owned()),
            [.., "struct", name] if body.clone().into_iter().any(|t| t.to_string() == "pub") => {
                self.open_structs.push(name.to_owned());
            }
            _ => {}
        }
        self.scan(body, &module);
    }

    /// Reads the rest of a path, expanding `a::{b, c}`. Returns its last segment.
    fn path(
        &mut self,
        mut path: Vec<String>,
        tokens: &mut Peekable<IntoIter>,
        module: &[String],
    ) -> Option<String> {
        let colon = |token: &TokenTree| matches!(token, TokenTree::Punct(p) if p.as_char() == ':');
        while tokens.next_if(colon).is_some() && tokens.next_if(colon).is_some() {
            match tokens.next_if(|token| token.to_string() != "<") {
                Some(TokenTree::Group(group)) => {
                    let mut list = group.stream().into_iter().peekable();
                    while let Some(first) = list.next() {
                        self.path([&path[..], &[first.to_string()]].concat(), &mut list, module);
                        list.find(|token| token.to_string() == ",");
                    }
                    return None;
                }
                Some(segment) => path.push(segment.to_string()),
                None => break,
            }
        }
        let supers = path.iter().take_while(|segment| *segment == "super").count();
        if path.len() > 1 {
            let base = if supers > 0 { &module[..module.len() - supers] } else { &[] };
            self.paths.push([base, &path[supers..]].concat().join("::"));
        }
        path.pop()
    }
}

fn is_under(path: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| format!("{path}::").starts_with(&format!("{prefix}::")))
}

fn violations(file: &str, text: &str) -> Vec<String> {
    let Some((root, layers)) = LAYERS.iter().find(|(root, _)| file.starts_with(root)) else {
        return Vec::new();
    };
    let relative = file[root.len()..].trim_end_matches(".rs").trim_end_matches("/mod");
    if matches!(relative, "lib" | "main") {
        return Vec::new();
    }
    let module: Vec<_> = ["crate"].into_iter().chain(relative.split('/')).map(From::from).collect();
    let Some(level) = layers.iter().position(|layer| *layer == module[1]) else {
        return vec![format!("{file} is in none of the layers {layers:?}")];
    };
    let mut source = Source::default();
    source.scan(text.parse().unwrap(), &module);

    let mut found = Vec::new();
    if let Some(layer) = module.get(2).filter(|_| file.starts_with(KV.0)) {
        let Some(level) = KV.1.iter().position(|it| it == layer) else {
            return vec![format!("{file} is in none of the layers {:?}", KV.1)];
        };
        let (inner, allowed) = (source.paths.iter(), &KV.1[level..]);
        for path in inner.filter_map(|path| path.strip_prefix("crate::kv::")) {
            if !is_under(path, allowed) {
                found.push(format!("{file} uses kv::{path}; allowed are {allowed:?}"));
            }
        }
    }
    for path in &source.paths {
        // A re-export of the crate root would hide the layer, so it is refused too.
        if path.strip_prefix("crate::").is_some_and(|rest| !is_under(rest, &layers[level..])) {
            found.push(format!("{file} uses {path}; allowed are {:?}", &layers[level..]));
        }
        if file.starts_with(PURE) && is_under(path, IMPURE) && !is_under(path, PLAIN_DATA) {
            found.push(format!("{file} uses {path}; {PURE} must stay pure"));
        }
    }
    for (name, directory) in OWNERS.iter().filter(|(_, directory)| directory.starts_with(root)) {
        if !file.starts_with(directory) && source.implemented.iter().any(|n| n == name) {
            found.push(format!("{file} has an impl of {name}; move it to {directory}"));
        }
        if source.open_structs.iter().any(|n| n == name) {
            found.push(format!("{file}: the fields of {name} must be private"));
        }
    }
    found
}

#[test]
fn layers_import_only_downward() {
    let sources = files(".rs");
    for (root, layers) in LAYERS {
        for layer in layers.iter().map(|layer| format!("{root}{layer}")) {
            assert!(sources.keys().any(|file| file.starts_with(&layer)), "{layer} does not exist");
        }
    }
    assert_none(&sources.iter().flat_map(|(f, text)| violations(f, text)).collect::<Vec<_>>());
}

#[test]
fn each_layer_rule_detects_a_violation() {
    for (file, text, expected) in [
        ("io/log.rs", "use crate::{api::A as B, io::C}; // crate::host::D", 0),
        ("io/log.rs", "use crate::{api::{A, B}, host::C};", 1),
        ("io/log.rs", "fn f() { assert!(crate::node::g()); }", 1),
        ("io/log.rs", "use crate::Engine;", 1),
        ("io/log.rs", "use super::super::host::Host;", 1),
        ("io/mod.rs", "use super::*;", 1),
        ("io/mod.rs", "mod tests { use super::*; }", 0),
        ("stray.rs", "", 1),
        ("shard/apply.rs", "use std::time::Duration; use net::Piece;", 0),
        ("shard/apply.rs", "use std::time::{Duration, Instant}; use wal::Wal;", 2),
        ("shard/apply.rs", "impl<S: Storage> Shard<S> {}", 0),
        ("host/time.rs", "impl<S> Debug for Shard<S> where S: Storage {}", 1),
        ("node/engine.rs", "/// Doc.\nimpl crate::host::Host {}", 1),
        ("shard/mod.rs", "pub(crate) struct Shard<S> { pub(crate) raft: S }", 1),
    ] {
        let found = violations(&format!("engine/src/{file}"), text);
        assert_eq!(found.len(), expected, "{file}: {text}: {found:?}");
    }
}

#[test]
fn the_layers_of_kv_import_only_downward() {
    for (file, text, expected) in [
        ("mod.rs", "pub use group::Kv;", 0),
        ("stray.rs", "", 1),
        ("group/mod.rs", "use super::format::Write; pub(in crate::kv) use self::a::B;", 0),
        ("group/batch.rs", "use crate::kv::Write;", 1),
        ("partition/apply.rs", "use crate::kv::{group::Kv, storage::table::Table};", 1),
        ("storage/mod.rs", "use super::partition::Partition;", 1),
        ("format/codec.rs", "use crate::{kv::storage::time, state::Server};", 2),
    ] {
        let found = violations(&format!("{}{file}", KV.0), text);
        assert_eq!(found.len(), expected, "{file}: {text}: {found:?}");
    }
}
