//! Copies the source's ACL users, which replication does not carry.
//!
//! They are copied only at the cut-over, so a user that the source revokes before it never exists
//! in the target. If the cut-over fails, it or the next run deletes them. No other user is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use super::commands::quote;
use super::error::{ImportError, Result};
use super::permissions::{CommandTable, Narrowed, Rules, narrow};
use super::source::Source;
use super::state_dir::StateDir;
use crate::acl::DEFAULT;
use crate::cli::admin::remote::{AskError, Remote};
use crate::cli::backup::{Destination, is_retryable};
use crate::resp::reply::Reply;

/// Shorter than `--timeout`, because the application cannot write meanwhile.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Rules that describe every user of FlareDB.
const IMPLIED: [&[u8]; 3] = [b"sanitize-payload", b"skip-sanitize-payload", b"alldbs"];
const INITIAL_DEFAULT: &[u8] = b"on nopass ~* &* +@all";
const NO_TABLE: &str = "the source refuses COMMAND INFO, so the user might gain commands; allow \
                        +command|info there";

/// The rules of each user, or why it is not imported.
type Users = BTreeMap<Vec<u8>, Result<Narrowed, &'static str>>;

/// Prints what the cut-over will do with each user.
pub(super) fn announce(source: &Source, database: Option<u64>) {
    match read(source, database) {
        Ok(users) => users.iter().flatten().for_each(|(name, user)| match user {
            Ok(Narrowed { removed, .. }) => {
                let loss = describe(removed).map(|it| format!(", which will remove {it}"));
                eprintln!(
                    "user {} is left for the cut-over{}",
                    quote(name),
                    loss.unwrap_or_default()
                );
            }
            Err(why) => eprintln!("user {} will be skipped: {why}", quote(name)),
        }),
        Err(error) => eprintln!("cannot list the users yet: {error}"),
    }
}

/// Lists the commands that a user is denied in addition, if there are any.
fn describe(removed: &BTreeSet<String>) -> Option<String> {
    let names = Vec::from_iter(removed.iter().map(String::as_str)).join(" ");
    (!removed.is_empty()).then(|| format!("{names} (its rules allow these only in FlareDB)"))
}

/// Creates the users that the target lacks, and names each. Returns how many it has skipped, or
/// `None` if the source refuses to list them.
pub(super) fn copy(
    source: &Source,
    database: Option<u64>,
    destination: &Destination,
    dir: &StateDir,
) -> Result<Option<u64>> {
    let Some(users) = read(source, database)? else { return Ok(None) };
    let mut skipped = 0;
    for (name, user) in users {
        let (outcome, removed) = match user {
            Ok(Narrowed { rules, removed, dropped }) => {
                (create(destination, dir, &name, &rules)?.map(|()| dropped), describe(&removed))
            }
            Err(why) => (Err(why.to_owned()), None),
        };
        skipped += u64::from(outcome.is_err());
        let removed = removed.filter(|_| outcome.is_ok());
        match outcome {
            Ok(dropped) if dropped.is_empty() => println!("imported user {}", quote(&name)),
            Ok(dropped) => println!(
                "imported user {} without {}, which FlareDB lacks",
                quote(&name),
                dropped.join(&b' ').escape_ascii()
            ),
            Err(why) => println!("skipped user {}: {why}", quote(&name)),
        }
        removed.iter().for_each(|it| println!("removed from user {}: {it}", quote(&name)));
    }
    Ok(Some(skipped))
}

/// Deletes the users of a failed cut-over, which the source may have revoked or changed since.
pub(super) fn roll_back(destination: &Destination, dir: &StateDir) -> Result<()> {
    let names = dir.users()?;
    if names.is_empty() {
        return Ok(());
    }
    let mut words = vec![&b"ACL"[..], b"DELUSER"];
    words.extend(names.iter().map(Vec::as_slice));
    let mut why = String::new();
    for addr in destination.nodes() {
        let mut node = Remote::new(*addr, destination.dialer().clone());
        let own = node.command(&[b"ACL", b"WHOAMI"]);
        if matches!(own, Ok(Reply::Bulk(name)) if names.contains(&name)) {
            why = "the import must log in as another user".into();
        } else if let Err(error) = node.command(&words) {
            why = error.to_string();
        } else {
            names
                .iter()
                .for_each(|it| eprintln!("deleted user {} of a failed cut-over", quote(it)));
            return dir.set_users(&[]);
        }
    }
    Err(ImportError::LeftoverUsers(why, dir.users_path()))
}

/// `database` is the only one that is imported, if any.
fn read(source: &Source, database: Option<u64>) -> Result<Option<Users>> {
    let mut tables = Vec::new();
    let (shards, mut copies) = (source.shards()?, BTreeMap::<_, Vec<Rules>>::new());
    for slots in &shards {
        let addr = source.primary(slots)?;
        let Reply::Array(lines) = source.request(addr, &[b"ACL", b"LIST"])? else {
            eprintln!("no users are imported: {addr} refuses ACL LIST; allow +acl|list there");
            return Ok(None);
        };
        tables.push(CommandTable::read(source, addr)?);
        for line in lines.iter().filter_map(Reply::as_bytes) {
            let mut words = line.split(|byte| *byte == b' ').skip(1);
            let name = words.next().unwrap_or_default().to_vec();
            let rules = words.filter(|rule| !IMPLIED.contains(rule)).map(<[u8]>::to_vec);
            copies.entry(name).or_default().push(rules.collect());
        }
    }
    copies.retain(|name, all| {
        name != DEFAULT || all.iter().any(|it| it.join(&b' ') != INITIAL_DEFAULT)
    });
    let tables = Option::<Vec<_>>::from_iter(tables);
    let decide = |(name, all): (Vec<u8>, Vec<Rules>)| {
        let has = |flag: &[u8]| all[0].iter().any(|rule| rule == flag);
        let rules = if name == DEFAULT {
            Err("FlareDB keeps its own default user; change it with ACL SETUSER")
        } else if all.len() < shards.len() || all.iter().any(|rules| *rules != all[0]) {
            Err("it differs between the source's primaries, so it may have been revoked")
        } else if has(b"on") && has(b"nopass") {
            Err("it has no password, so anyone could log in; create it with ACL SETUSER")
        } else {
            tables
                .as_deref()
                .ok_or(NO_TABLE)
                .and_then(|it| narrow(&all[0], it, database.unwrap_or(0)))
        };
        (name, rules)
    };
    Ok(Some(copies.into_iter().map(decide).collect()))
}

/// The inner error says why the user was not created.
fn create(
    destination: &Destination,
    dir: &StateDir,
    name: &[u8],
    rules: &[Vec<u8>],
) -> Result<Result<(), String>> {
    let (nodes, started) = (destination.nodes(), Instant::now());
    let (mut failures, mut is_uncertain) = (0, false);
    let earlier = dir.users()?;
    let why = loop {
        let mut node = Remote::new(nodes[failures % nodes.len()], destination.dialer().clone());
        let found = node.command(&[b"ACL", b"GETUSER", name]);
        let is_sent = found.is_ok();
        let result = match found {
            Ok(Reply::Nil) => {
                dir.set_users(&[&earlier[..], &[name.to_vec()]].concat())?;
                let head = [&b"ACL"[..], b"SETUSER", name, b"reset"].into_iter();
                node.command(&Vec::from_iter(head.chain(rules.iter().map(Vec::as_slice))))
            }
            Ok(_) if !is_uncertain => break "FlareDB keeps its user of that name".into(),
            other => other,
        };
        match result {
            Ok(_) => return Ok(Ok(())),
            Err(AskError::Refused(why)) if !is_retryable(why.as_bytes()) => break why,
            Err(error) if started.elapsed() > destination.timeout().min(RETRY_TIMEOUT) => {
                return Err(ImportError::CutOver(format!(
                    "cannot create user {}: {error}; run it again, or pass --skip-users",
                    quote(name)
                )));
            }
            Err(error) => {
                is_uncertain |= is_sent
                    && !matches!(error, AskError::Refused(why) if !why.starts_with("UNCERTAIN"));
                failures += 1;
                thread::sleep(RETRY_DELAY);
            }
        }
    };
    if !is_uncertain {
        dir.set_users(&earlier)?;
    }
    Ok(Err(why))
}
