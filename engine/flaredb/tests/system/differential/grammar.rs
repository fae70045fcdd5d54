//! Generates random commands. `data_types/differential/grammar.txt` describes the notation.

use std::collections::BTreeMap;

use crate::support::chaos::Rng;

pub(crate) type Command = Vec<String>;

pub(crate) struct Grammar {
    rules: BTreeMap<&'static str, Vec<&'static str>>,
    rng: Rng,
    /// The hash tag of all keys; empty for keys in many slots.
    tag: &'static str,
    /// The number of distinct elements.
    scale: u64,
    /// The latest time for stream IDs.
    time: u64,
}

impl Grammar {
    pub(crate) fn new(seed: u64, tag: &'static str, scale: u64) -> Self {
        Self { rules: BTreeMap::new(), rng: Rng::new(seed, 0), tag, scale, time: 0 }
    }

    /// Includes the rules marked with `+` if Redis `is_newer` than version 7.
    pub(crate) fn add_rules(&mut self, text: &'static str, is_newer: bool) {
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (name, text) = line.split_once(": ").unwrap();
            if is_newer || !name.starts_with('+') {
                self.rules.entry(name.trim_start_matches('+')).or_default().push(text);
            }
        }
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.rng.below(end)
    }

    /// Expands a pattern to the words of a command.
    pub(crate) fn command(&mut self, pattern: &str) -> Command {
        let mut text = String::new();
        self.expand(pattern, &mut text);
        let mut words: Command = text.split_whitespace().map(unescape).collect();
        if let Some(at) =
            words.iter().position(|word| word == "#").filter(|at| words[at - 1] != "GET")
        {
            let count = words[at + 1..].iter().take_while(|word| self.is_key(word)).count();
            words[at] = count.to_string();
        }
        words
    }

    /// Picks a template, and expands each word that is the name of a rule. Other words are literal.
    pub(crate) fn fill(&mut self, templates: &[&str]) -> Command {
        let words = self.rng.pick(templates).split(' ');
        let expand = |word: &str| match self.rules.contains_key(word) {
            true => self.command(&format!("<{word}>")).remove(0),
            false => word.to_owned(),
        };
        words.map(expand).collect()
    }

    /// Removes, repeats, replaces or adds one argument, or changes the case of all options.
    pub(crate) fn mutate(&mut self, words: &mut Command) {
        let at = 1 + self.below(words.len() as u64 - 1) as usize;
        let junk = self.command("<junk>").remove(0);
        match self.below(6) {
            0 => drop(words.remove(at)),
            1 => words.insert(at, words[at].clone()),
            2 => words.push(junk),
            3 => words[1..].iter_mut().for_each(|word| word.make_ascii_lowercase()),
            _ => words[at] = junk,
        }
    }

    pub(crate) fn is_key(&self, word: &str) -> bool {
        word.strip_prefix(self.tag).is_some_and(|name| name.starts_with("key:"))
    }

    fn expand(&mut self, mut pattern: &str, out: &mut String) {
        while let Some(start) = pattern.find(['(', '[', '{', '<']) {
            out.push_str(&pattern[..start]);
            let (choices, rest) = split_group(&pattern[start..]);
            let times = match pattern.as_bytes()[start] {
                b'<' => {
                    self.expand_name(choices[0], out);
                    0
                }
                b'(' => 1,
                b'[' => self.below(2),
                _ if rest.starts_with('*') => 1 + self.below(self.scale / 2),
                _ => 1 + self.below(3),
            };
            for _ in 0..times {
                let choice = *self.rng.pick(&choices);
                self.expand(choice, out);
                if pattern[start..].starts_with('{') {
                    out.push(' ');
                }
            }
            let is_many = pattern[start..].starts_with('{') && rest.starts_with('*');
            pattern = &rest[usize::from(is_many)..];
        }
        out.push_str(pattern);
    }

    fn expand_name(&mut self, name: &str, out: &mut String) {
        let text = match name {
            "tag" => self.tag.to_owned(),
            "empty-tag" => "{}".to_owned(),
            "n" => self.below(self.scale).to_string(),
            "past" => self.below(self.time + 2).to_string(),
            "now" => {
                self.time += self.below(2);
                self.time.to_string()
            }
            "long" => "long".repeat(*self.rng.pick(&[16, 70, 300, 1100, 5000])),
            "open" => "(".to_owned(),
            "new" => ">".to_owned(),
            "closed" => "[".to_owned(),
            _ => {
                let pattern = *self.rng.pick(&self.rules[name]);
                return self.expand(pattern, out);
            }
        };
        out.push_str(&text);
    }
}

/// Splits the bracketed group that `pattern` starts with into its choices, and returns the rest.
fn split_group(pattern: &str) -> (Vec<&str>, &str) {
    let (mut choices, mut start, mut depth) = (Vec::new(), 1, 0);
    for (at, byte) in pattern.bytes().enumerate() {
        match byte {
            b'(' | b'[' | b'{' | b'<' => depth += 1,
            b')' | b']' | b'}' | b'>' => depth -= 1,
            _ => {}
        }
        if depth == 0 || depth == 1 && byte == b'|' {
            choices.push(&pattern[start..at]);
            start = at + 1;
        }
        if depth == 0 {
            return (choices, &pattern[start..]);
        }
    }
    panic!("unbalanced brackets in {pattern}");
}

fn unescape(word: &str) -> String {
    if !word.contains('\\') {
        return word.to_owned();
    }
    word.replace("\\e", "").replace("\\s", " ").replace("\\0", "\0").replace("\\n", "\r\n")
}
