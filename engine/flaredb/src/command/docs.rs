//! COMMAND DOCS and HELP, generated from the syntax strings.

use super::lookup::{SPECS, find, find_sub};
use super::{Action, Call, CommandResult, Spec};
use crate::resp::Writer;

/// The first release. It is reported for every command, also for those that were added later.
const SINCE: &str = "0.1.0";
const INTEGERS: [&str; 20] = [
    "seconds",
    "milliseconds",
    "increment",
    "decrement",
    "count",
    "offset",
    "start",
    "end",
    "cursor",
    "slot",
    "number",
    "session",
    "first",
    "database",
    "replicas",
    "local",
    "timeout",
    "group",
    "node",
    "epoch",
];

/// An argument in a command's syntax.
#[derive(Debug, PartialEq, Eq)]
struct Argument<'s> {
    /// The keyword that precedes the argument, or that is the whole argument.
    token: Option<&'s str>,
    kind: Kind<'s>,
    optional: bool,
    multiple: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Kind<'s> {
    /// A named value that the client supplies.
    Value(&'s str),
    /// The token alone.
    Token,
    /// One of these.
    OneOf(Vec<Argument<'s>>),
    /// All of these.
    Block(Vec<Argument<'s>>),
}

impl<'s> Argument<'s> {
    fn new(token: Option<&'s str>, kind: Kind<'s>) -> Self {
        Self { token, kind, optional: false, multiple: false }
    }

    /// Combines a sequence of arguments into one.
    fn of(mut row: Vec<Self>) -> Self {
        match row.pop() {
            Some(only) if row.is_empty() => only,
            last => {
                row.extend(last);
                Self::new(None, Kind::Block(row))
            }
        }
    }

    fn name(&self) -> String {
        match (&self.kind, self.token) {
            (Kind::Value(name), _) => (*name).to_owned(),
            (_, Some(token)) => token.to_ascii_lowercase(),
            (Kind::OneOf(_), _) => "choice".to_owned(),
            _ => "block".to_owned(),
        }
    }

    fn kind(&self) -> &'static str {
        match self.kind {
            Kind::Value("key" | "newkey" | "otherkey") => "key",
            Kind::Value("pattern") => "pattern",
            Kind::Value("unix-time") => "unix-time",
            Kind::Value("float") => "double",
            Kind::Value(name) if INTEGERS.contains(&name) => "integer",
            Kind::Value(_) => "string",
            Kind::Token => "pure-token",
            Kind::OneOf(_) => "oneof",
            Kind::Block(_) => "block",
        }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        let inner = match &self.kind {
            Kind::OneOf(inner) | Kind::Block(inner) => Some(inner),
            _ => None,
        };
        let flags = [(self.optional, "optional"), (self.multiple, "multiple")];
        let flags: Vec<&str> =
            flags.iter().filter(|(has, _)| *has).map(|(_, name)| *name).collect();
        let optional = [self.token.is_some(), !flags.is_empty(), inner.is_some()];
        writer.map(2 + optional.iter().filter(|has| **has).count());
        field(writer, "name", &self.name());
        field(writer, "type", self.kind());
        if let Some(token) = self.token {
            field(writer, "token", token);
        }
        if !flags.is_empty() {
            writer.bulk(b"flags");
            writer.set(flags.len());
            flags.iter().for_each(|flag| writer.status(flag));
        }
        if let Some(inner) = inner {
            writer.bulk(b"arguments");
            write_all(inner, writer);
        }
    }
}

fn write_all(arguments: &[Argument<'_>], writer: &mut Writer<'_>) {
    writer.array(arguments.len());
    arguments.iter().for_each(|argument| argument.write(writer));
}

fn field(writer: &mut Writer<'_>, name: &str, value: &str) {
    writer.bulk(name.as_bytes());
    writer.bulk(value.as_bytes());
}

/// Reads a syntax, up to the end of the bracket that it begins in.
fn parse<'s>(text: &mut &'s str) -> Vec<Argument<'s>> {
    let (mut choices, mut row) = (Vec::new(), Vec::new());
    loop {
        *text = text.trim_start();
        let Some(first) = text.chars().next() else { break };
        let rest = &text[first.len_utf8()..];
        match first {
            '[' | '{' => {
                *text = rest;
                let optional = first == '[';
                row.push(Argument { optional, ..Argument::of(parse(text)) });
            }
            ']' | '}' => {
                *text = rest;
                break;
            }
            '|' => {
                *text = rest;
                choices.push(Argument::of(std::mem::take(&mut row)));
            }
            '.' => {
                *text = text.trim_start_matches('.');
                if let Some(last) = row.last_mut() {
                    last.multiple = true;
                }
            }
            _ => row.push(word(text)),
        }
    }
    if choices.is_empty() {
        return row;
    }
    choices.push(Argument::of(row));
    vec![Argument::new(None, Kind::OneOf(choices))]
}

/// A value, a token, or a token and its value.
fn word<'s>(text: &mut &'s str) -> Argument<'s> {
    let first = take_word(text);
    if !first.starts_with(|c: char| c.is_ascii_uppercase()) {
        return Argument::new(None, Kind::Value(first));
    }
    *text = text.trim_start();
    match text.starts_with(|c: char| c.is_ascii_lowercase()) {
        true => Argument::new(Some(first), Kind::Value(take_word(text))),
        false => Argument::new(Some(first), Kind::Token),
    }
}

fn take_word<'s>(text: &mut &'s str) -> &'s str {
    let end = text.find([' ', ']', '}']).unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    *text = rest;
    word
}

/// Returns the subcommands in the order of their names.
fn subcommands(spec: &Spec) -> Vec<&'static Spec> {
    let mut subs = Vec::from_iter(spec.subs);
    subs.sort_unstable_by_key(|sub| sub.name);
    subs
}

/// Writes the name and documentation of a command, or of one of its subcommands.
fn explain(spec: &Spec, sub: Option<&Spec>, writer: &mut Writer<'_>) {
    writer.bulk(spec.full_name(sub).as_bytes());
    let row = sub.unwrap_or(spec);
    let (arguments, subs) = (parse(&mut &*row.syntax), subcommands(row));
    writer.map(3 + usize::from(!arguments.is_empty()) + usize::from(!subs.is_empty()));
    field(writer, "summary", row.summary);
    field(writer, "since", SINCE);
    field(writer, "group", spec.category.names().0);
    if !arguments.is_empty() {
        writer.bulk(b"arguments");
        write_all(&arguments, writer);
    }
    if !subs.is_empty() {
        writer.bulk(b"subcommands");
        writer.map(subs.len());
        subs.into_iter().for_each(|sub| explain(spec, Some(sub), writer));
    }
}

/// Returns a command, with its subcommand if the name is like `config|get`.
fn named(name: &[u8]) -> Option<(&'static Spec, Option<&'static Spec>)> {
    if let Some(spec) = find(name) {
        return Some((spec, None));
    }
    let (spec, sub) = find_sub(name).filter(|(_, sub)| !sub.summary.is_empty())?;
    Some((spec, Some(sub)))
}

/// COMMAND DOCS [command ...]
pub(super) fn docs(call: &mut Call<'_>) -> CommandResult {
    let args = call.args;
    let found: Vec<_> = if args.len() == 2 {
        SPECS.iter().map(|spec| (spec, None)).collect()
    } else {
        args.from(2).filter_map(named).collect()
    };
    let mut writer = call.writer();
    writer.map(found.len());
    found.into_iter().for_each(|(spec, sub)| explain(spec, sub, &mut writer));
    Ok(Action::Replied)
}

/// Lists a command's subcommands, for `CLIENT HELP` and similar commands.
pub(super) fn help(call: &mut Call<'_>) -> CommandResult {
    let name = call.spec.name;
    let mut lines = vec![format!("{} <subcommand> ...", name.to_ascii_uppercase())];
    for sub in subcommands(call.spec) {
        let usage = format!("{} {}", sub.name.to_ascii_uppercase(), sub.syntax);
        lines.push(usage.trim_end().to_owned());
        lines.push(format!("    {}", sub.summary));
    }
    let mut writer = call.writer();
    writer.array(lines.len());
    lines.iter().for_each(|line| writer.status(line));
    Ok(Action::Replied)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many words there are at least, and whether there may be more.
    fn words(arguments: &[Argument<'_>]) -> (usize, bool) {
        let each = arguments.iter().map(|argument| {
            let (inner, open) = match &argument.kind {
                Kind::Value(_) => (1, false),
                Kind::Token => (0, false),
                Kind::Block(inner) => words(inner),
                Kind::OneOf(inner) => {
                    let all: Vec<_> =
                        inner.iter().map(|one| words(std::slice::from_ref(one))).collect();
                    let least = all.iter().map(|(least, _)| *least).min().unwrap_or(0);
                    (least, all.iter().any(|(count, open)| *open || *count != least))
                }
            };
            let count = inner + usize::from(argument.token.is_some());
            let open = open || argument.optional || argument.multiple;
            (if argument.optional { 0 } else { count }, open)
        });
        each.fold((0, false), |(sum, any), (count, open)| (sum + count, any || open))
    }

    #[test]
    fn every_command_is_explained_and_its_arity_agrees() {
        for spec in &SPECS {
            assert!(!spec.summary.is_empty(), "{}", spec.name);
            for sub in spec.subs {
                let least = i8::try_from(words(&parse(&mut &*sub.syntax)).0 + 2).unwrap();
                assert!(!sub.summary.is_empty() && sub.arity.abs() >= least, "{}", sub.name);
            }
            if !spec.subs.is_empty() {
                continue;
            }
            let (least, open) = words(&parse(&mut &*spec.syntax));
            let least = i8::try_from(least + 1).unwrap();
            assert_eq!(spec.arity.abs(), least, "{}", spec.name);
            assert!(open == (spec.arity < 0) || spec.name == "quit", "{}", spec.name);
        }
    }

    #[test]
    fn brackets_tokens_and_choices_are_understood() {
        let value = |name| Argument::new(None, Kind::Value(name));
        let token = |token| Argument::new(Some(token), Kind::Token);
        let parsed = parse(&mut "key [NX | EX seconds] {field value} ...");
        let seconds = Argument::new(Some("EX"), Kind::Value("seconds"));
        let choice = Argument::new(None, Kind::OneOf(vec![token("NX"), seconds]));
        let pair = Argument::new(None, Kind::Block(vec![value("field"), value("value")]));
        let expected = [
            value("key"),
            Argument { optional: true, ..choice },
            Argument { multiple: true, ..pair },
        ];
        assert_eq!(parsed, expected);
    }
}
